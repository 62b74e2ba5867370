public import RoostClient

/// The reason why a queue set an element aside.
@nonexhaustive
public enum DeadLetterReason: Sendable, Hashable {
  /// A consumer couldn't decode the element.
  case unreadable
  /// The job threw an error on its last permitted attempt.
  case failed
  /// The worker crashed or lost its session during the job's last permitted attempt.
  case workerLost
}

/// The elements that a queue has set aside because they are unreadable or keep failing.
///
///     for letter in try await mails.deadLetters.all() {
///       try await mails.deadLetters.retry(letter)
///     }
///
/// **Guarantee:** An element moves between its queue and the dead letters atomically. A dead letter
/// is kept, with its original bytes, until it is retried or removed.
public struct DeadLetters<Element: Storable>: Sendable {
  /// An element that was set aside.
  public struct Letter: Sendable {
    /// The element as it is stored.
    public let bytes: [UInt8]
    /// The reason why the element was set aside.
    public let reason: DeadLetterReason
    /// The number of times that a worker started the job, or 0 if the queue isn't a ``WorkQueue``.
    public let attempts: Int
    /// The first 256 bytes of the last error's description, or empty if storage was full.
    public let message: String
    let key: Key

    /// The decoded element, or `nil` if it is unreadable.
    public var element: Element? { try? Element(decoding: bytes) }
  }

  let store: QueueStore

  /// Returns the number of dead letters.
  public func count() async throws -> Int { try await store.space.count(.prefix(store.deadPrefix)) }

  /// Returns dead letters in the order that they had in the queue.
  ///
  /// - Parameter limit: The maximum number of letters to return.
  /// - Returns: The first `limit` letters.
  /// - Throws: `RoostError` if a request fails.
  public func all(limit: Int = .max) async throws -> [Letter] {
    var letters: [Letter] = []
    for try await entry in store.space.entries(.prefix(store.deadPrefix), as: [UInt8].self) {
      guard letters.count < limit else { break }
      let name = name(of: entry.key)
      letters.append(
        Letter(
          bytes: entry.value,
          reason: name.reason ?? .unreadable,
          attempts: name.attempts,
          message: name.message,
          key: entry.key
        )
      )
    }
    return letters
  }

  /// Returns a dead letter to its place in the queue and resets its number of attempts.
  ///
  /// This method ignores the capacity of a ``WorkQueue``.
  ///
  /// - Parameter letter: A letter of this queue.
  /// - Returns: `false` if the letter has already been retried or removed.
  /// - Throws: `RoostError` if the request fails.
  @discardableResult
  public func retry(_ letter: Letter) async throws -> Bool {
    let name = ElementName(base: name(of: letter.key).base)
    var request = TransactionRequest()
    request.require(.exists(letter.key))
    request.put("\(store.livePrefix)\(name.key)", letter.bytes)
    request.remove(letter.key)
    return try await store.space.perform(request).succeeded
  }

  /// Deletes a dead letter.
  ///
  /// - Parameter letter: A letter of this queue.
  /// - Returns: `false` if the letter has already been retried or removed.
  /// - Throws: `RoostError` if the request fails.
  @discardableResult
  public func remove(_ letter: Letter) async throws -> Bool {
    try await store.space.remove(letter.key)
  }

  private func name(of key: Key) -> ElementName {
    ElementName(key.dropping(store.deadPrefix) ?? key)
  }
}
