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
    attempts: Int = 0
  ) -> TransactionRequest {
    var request = TransactionRequest()
    let suffix = ElementName(base: [], attempts: attempts).key
    request.enqueue(element, prefix: "\(livePrefix)\(rank)", suffix: suffix, after: delay)
    return request
  }

  // MARK: Claiming

  /// Claims the first available element, or returns `nil` if there is none and `waits` is `false`.
  ///
  /// If `countsDelivery` is set, the key's version is incremented, which records the delivery even
  /// if this client crashes.
  func claim(waits: Bool, countsDelivery: Bool) async throws -> ClaimedElement? {
    while let grant = try await space.claimFirst(under: livePrefix, waits: waits) {
      let key = grant.locks[0].dropping(space.prefix) ?? grant.locks[0]
      let entry = try await space.releasingOnError(grant) { () -> Entry<[UInt8]>? in
        guard countsDelivery else { return try await space.get(key, as: [UInt8].self) }
        do {
          return try await withoutCancellation { try await space.touch(key, under: grant) }
        } catch let error as ClientError where error.code == .fenced {
          return nil
        }
      }
      if let entry {
        let name = ElementName(key.dropping(livePrefix) ?? key)
        return ClaimedElement(grant: grant, key: key, name: name, entry: entry)
      }
      // The claim has expired, or someone has removed the key.
      await space.releaseEventually(grant)
    }
    return nil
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
    replacingWith replacement: TransactionRequest? = nil
  ) async throws {
    try await space.releasingOnError(element.grant) {
      try await perform(removal(of: element, replacingWith: replacement))
    }
  }

  /// Moves a claimed element to the dead letters, or makes it available again if that fails.
  func setAside(
    _ element: ClaimedElement,
    _ reason: DeadLetterReason,
    attempts: Int,
    message: String
  ) async throws {
    func move(message: String) async throws {
      var name = element.name
      (name.reason, name.attempts, name.message) = (reason, attempts, message)
      var letter = TransactionRequest()
      letter.put("\(deadPrefix)\(name.key)", element.entry.value)
      try await perform(removal(of: element, replacingWith: letter))
    }
    try await space.releasingOnError(element.grant) {
      do {
        try await move(message: message)
      } catch let error as ClientError where error.code == .storageFull {
        try await move(message: "")
      }
    }
  }

  private func perform(_ request: TransactionRequest) async throws {
    try await withoutCancellation { _ = try await space.perform(request) }
  }

  // MARK: At-most-once delivery

  /// Removes and returns the first element, waiting if there is none.
  func next<Element: Storable>(as type: Element.Type) async throws -> Element {
    // Report a cluster that can't be reached at all, instead of waiting for it.
    _ = try await space.cluster.openSession()
    while true {
      let claimed = try await space.outlastingOutages {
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
        try await remove(claimed)
        return element
      case .failure(let error):
        try await setAside(claimed, .unreadable, attempts: 0, message: "\(error)")
        return nil
      }
    } catch let error as ClientError where error.code == .fenced {
      return nil
    }
  }
}

/// The name of a queue element's key.
///
/// A name consists of an optional rank, the stamp that the cluster generates, a character for the
/// element's state, the number of earlier attempts as 8 hexadecimal digits, and an optional
/// message.
struct ElementName: Sendable {
  private static let maxMessageByteCount = 256
  private static let attemptDigitCount = 8
  private static let states: [(code: Character, reason: DeadLetterReason?)] = [
    ("-", nil), ("u", .unreadable), ("f", .failed), ("l", .workerLost),
  ]

  /// The rank and the stamp.
  var base: [UInt8]
  var attempts = 0
  /// The reason why the element was set aside, or `nil` if it is live.
  var reason: DeadLetterReason?
  var message = ""

  var key: Key {
    let code = Self.states.first { $0.reason == reason }?.code ?? "-"
    let digits = String(UInt32(clamping: attempts), radix: 16)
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
    attempts = Int(UInt32(digits, radix: 16) ?? 0)
    message = String(decoding: key.bytes[end...], as: UTF8.self)
  }
}
