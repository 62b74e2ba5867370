import RoostClient
import RoostWire

/// The storage that all queues share.
///
/// Each element is a key under `live/`, which consumers claim in key order. An element that is set
/// aside moves to `dead/`. Neither claiming nor moving an element needs more space, so a queue can
/// be drained while the cluster is at its storage quota.
struct QueueStore: Sendable {
  /// An element that this client has claimed.
  struct ClaimedElement: Sendable {
    let grant: Grant
    /// The key, relative to ``QueueStore/space``.
    let key: Key
    let name: ElementName
    let entry: Entry<[UInt8]>

    /// The attempts before the element was last queued, plus the deliveries since.
    var attempt: Int { name.attempts + Int(entry.version) }
  }

  /// The keyspace that contains the queue, in which a job's own writes take place.
  let space: any Keyspace
  /// The queue's path in `space`.
  let path: Key

  init(_ kind: Key, _ name: Key, in space: any Keyspace) {
    self.space = space
    path = .recipe(kind, name)
  }

  var livePrefix: Key { path / "live/" }
  var deadPrefix: Key { path / "dead/" }

  func count() async throws -> Int { try await space.count(.prefix(livePrefix)) }

  /// Returns a request that adds an element.
  ///
  /// Elements are ordered by `rank`, which must have the same length throughout a queue.
  func addition(
    of element: some Storable,
    rank: Key = "",
    after delay: Duration = .zero,
    name: ElementName = ElementName(base: [])
  ) -> TransactionRequest {
    var request = TransactionRequest()
    let prefix: Key = "\(space.prefix)\(livePrefix)\(rank)"
    request.enqueue(element, prefix: prefix, suffix: name.key, after: delay)
    return request
  }

  // MARK: Claiming

  /// Claims the first available element, or returns `nil` if there is none and `waits` is `false`.
  ///
  /// If `countsDelivery` is set, the key's version is incremented, which records the delivery even
  /// if this client crashes.
  func claim(waits: Bool, countsDelivery: Bool) async throws -> ClaimedElement? {
    while let grant = try await space.claimFirst(under: livePrefix, waits: waits) {
      let element: ClaimedElement?
      if countsDelivery {
        element = try await space.withoutCancellation {
          try await read(under: grant, countsDelivery: true)
        } undo: { element in
          if let element { try await requeue(element, attempts: element.attempt - 1) }
        }
      } else {
        element = try await read(under: grant, countsDelivery: false)
      }
      if let element { return element }
    }
    return nil
  }

  /// Reads the element that a grant claims, and releases the grant unless that succeeds.
  private func read(under grant: Grant, countsDelivery: Bool) async throws -> ClaimedElement? {
    let key = grant.locks[0].dropping(space.prefix) ?? grant.locks[0]
    let entry = try await space.releasingOnError(grant) { () -> Entry<[UInt8]>? in
      guard countsDelivery else { return try await space.get(key, as: [UInt8].self) }
      do {
        return try await space.touch(key, under: grant)
      } catch let error as RoostError where error.code == .fenced {
        return nil
      }
    }
    guard let entry else {
      // The claim has expired, or someone has removed the key.
      await space.releaseEventually(grant)
      return nil
    }
    let name = ElementName(key.dropping(livePrefix) ?? key)
    return ClaimedElement(grant: grant, key: key, name: name, entry: entry)
  }

  /// Moves an element to the end of the queue, with a backoff that doubles with each failure.
  func requeue(
    _ element: ClaimedElement,
    attempts: Int,
    skips: Int = 0,
    failureCount: Int = 0
  ) async throws {
    let replacement = addition(
      of: element.entry.value,
      after: failureCount == 0 ? .zero : .milliseconds(100 << min(failureCount - 1, 9)),
      name: ElementName(base: [], attempts: attempts, skips: skips)
    )
    do {
      try await remove(element, replacingWith: replacement)
    } catch let failure as RoostError where failure.code == .fenced {
      // The job was lost, or completed although its commit reported an error.
    }
  }

  /// Returns a request that removes a claimed element and ends the claim.
  ///
  /// `replacement` runs first, so that a waiter doesn't see an empty queue in between.
  func removal(
    of element: ClaimedElement,
    replacingWith replacement: TransactionRequest? = nil
  ) -> TransactionRequest {
    var request = TransactionRequest()
    if var replacement {
      // Don't bring back an element that an operator has removed.
      replacement.require(.exists(element.key))
      request.perform(replacement)
    }
    request.remove(element.key, under: element.grant)
    request.release(element.grant)
    return request
  }

  /// Removes a claimed element, or makes it available again if that fails.
  func remove(
    _ element: ClaimedElement,
    replacingWith replacement: TransactionRequest? = nil,
    undo: (@Sendable (TransactionResult) async throws -> Void)? = nil
  ) async throws {
    let request = removal(of: element, replacingWith: replacement)
    _ = try await space.withoutCancellation(
      { try await space.releasingOnError(element.grant) { try await space.perform(request) } },
      undo: undo
    )
  }

  /// Moves a claimed element to the dead letters, or makes it available again if that fails.
  func setAside(
    _ element: ClaimedElement,
    _ reason: DeadLetterReason,
    attempts: Int,
    message: String
  ) async throws {
    @Sendable func move(message: String) async throws {
      var name = element.name
      name.reason = reason
      name.attempts = attempts
      name.message = message
      var letter = TransactionRequest()
      letter.put("\(deadPrefix)\(name.key)", element.entry.value)
      try await space.perform(removal(of: element, replacingWith: letter))
    }
    try await space.withoutCancellation {
      try await space.releasingOnError(element.grant) {
        do {
          try await move(message: message)
        } catch let error as RoostError where error.code == .storageFull {
          try await move(message: "")
        }
      }
    }
  }

  // MARK: At-most-once delivery

  /// Removes and returns the first element, waiting if there is none.
  func next<Element: Storable>(as type: Element.Type) async throws -> Element {
    // Report a cluster that can't be reached at all, instead of waiting for it.
    _ = try await space.cluster.openSession()
    while true {
      let claimed = try await space.retrying(while: \.isOutage) {
        try await claim(waits: true, countsDelivery: false)
      }
      if let claimed, let element = try await take(claimed, as: type) { return element }
    }
  }

  /// Removes and returns the first element, or returns `nil` if there is none.
  func nextIfAny<Element: Storable>(as type: Element.Type) async throws -> Element? {
    while let claimed = try await claim(waits: false, countsDelivery: false) {
      if let element = try await take(claimed, as: type) { return element }
    }
    return nil
  }

  /// Removes and returns a claimed element, or returns `nil` if it is unreadable or was lost.
  private func take<Element: Storable>(
    _ claimed: ClaimedElement,
    as type: Element.Type
  ) async throws -> Element? {
    do {
      switch Result(catching: { try Element(decoding: claimed.entry.value) }) {
      case .success(let element):
        // If the caller gives up on a slow removal, nobody gets the element.
        try await remove(claimed) { _ in try await space.put(claimed.key, claimed.entry.value) }
        return element
      case .failure(let error):
        let message = "cannot decode '\(claimed.key)': \(error)"
        space.cluster.report(RoostError(.unreadable, message), during: "queue delivery")
        try await setAside(claimed, .unreadable, attempts: 0, message: "\(error)")
        return nil
      }
    } catch let error as RoostError where error.code == .fenced {
      return nil
    }
  }
}

/// The name of a queue element's key.
///
/// A name consists of an optional rank, the stamp that the cluster generates, a character for the
/// element's state, the number of skips as 2 hexadecimal digits, the number of earlier attempts as
/// 6, and an optional message.
struct ElementName: Sendable {
  private static let maxMessageByteCount = 256
  private static let attemptDigitCount = 8
  private static let states: [(code: Character, reason: DeadLetterReason?)] = [
    ("-", nil), ("u", .unreadable), ("f", .failed), ("l", .workerLost),
  ]

  /// The rank and the stamp.
  var base: [UInt8]
  var attempts = 0
  /// The number of consecutive times that a worker couldn't decode the element.
  var skips = 0
  /// The reason why the element was set aside, or `nil` if it is live.
  var reason: DeadLetterReason?
  var message = ""

  var key: Key {
    let code = Self.states.first { $0.reason == reason }?.code ?? "-"
    let digits = String(min(skips, 0xFF) << 24 | min(attempts, 0xFF_FFFF), radix: 16)
    let padding = String(repeating: "0", count: Self.attemptDigitCount - digits.count)
    let text = message.utf8.prefix(Self.maxMessageByteCount)
    return Key(bytes: base + Array("\(code)\(padding)\(digits)".utf8) + text)
  }
}

extension ElementName {
  /// Parses a name, treating one that has no stamp as a base without attempts.
  init(_ key: Key) {
    self.init(base: key.bytes)
    guard let marker = key.bytes.firstIndex(of: KeyStamp.marker) else { return }
    let state = marker + KeyStamp.byteCount
    let end = state + 1 + Self.attemptDigitCount
    guard end <= key.bytes.count else { return }
    base = Array(key.bytes[..<state])
    reason = Self.states.first { $0.code.asciiValue == key.bytes[state] }?.reason
    let digits = String(decoding: key.bytes[(state + 1)..<end], as: UTF8.self)
    (skips, attempts) = Int(UInt32(digits, radix: 16) ?? 0).quotientAndRemainder(
      dividingBy: 1 << 24
    )
    message = String(decoding: key.bytes[end...], as: UTF8.self)
  }
}
