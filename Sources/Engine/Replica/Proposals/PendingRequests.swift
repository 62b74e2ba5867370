import RoostBase
import RoostWire

/// The leader's table of requests that have waited so long that their clients may retry them.
///
/// A retry waits for the reply to the pending attempt, instead of adding a copy to the log. On a
/// slow link, those copies would delay other requests, which would then be retried too.
///
/// The state machine still recognizes every duplicate that it applies. A retry that waits here
/// isn't applied, so it doesn't extend the time for which the reply is stored.
struct PendingRequests: Sendable {
  /// The fields that must be equal for the state machine to give two requests the same reply.
  struct Key: Hashable, Sendable {
    private let identity: RequestIdentity
    private let credential: Credential
    private let kind: CommandKind

    /// Creates a request's key, or returns `nil` if a retry may deserve a different reply.
    ///
    /// `credential` is the sender's, unless the request already contains one.
    init?(_ request: borrowing Span<UInt8>, of credential: Credential = .none) {
      let header = RequestHeader(request)
      var input = request.extracting(...)
      // An earlier renewal's reply would overstate the TTL. A lock request repeats its acquire to
      // learn of a missed grant, and the opening of its session to keep its idempotency key.
      guard let kind = header.kind, !header.traits.isRenewal, kind != .acquire,
        kind != .openSession,
        let identity = try? RequestIdentity(decoding: &input)
      else { return nil }
      switch identity {
      case .session(_, .zero, _): return nil
      case .session(let session, let sequence, _):
        self.identity = .session(session, sequence, firstIncomplete: .zero)
      case .oneShot(let id, let expiry):
        // Without a fingerprint, a reply is kept only until the latest expiry in the log.
        let isKeptPastExpiry = id.isStandalone && id.fingerprint != 0
        self.identity = .oneShot(id, expiry: isKeptPastExpiry ? .zero : expiry)
      }
      self.credential = Request.credential(in: request) ?? credential
      self.kind = kind
    }
  }

  /// The maximum number of attempts that wait for one request.
  static let maxWaiterCount = 8

  /// The waiters of each request, oldest first.
  private var waiters: [Key: [Waiter]] = [:]

  var isEmpty: Bool { waiters.isEmpty }

  func contains(_ key: Key) -> Bool { waiters[key] != nil }

  /// Adds a batch's unlisted requests, and replaces their waiters with references to the table.
  mutating func list(_ batch: inout some RequestGroup, _ budget: inout WorkBudget) {
    let bytes = batch.bytes
    var input = bytes.span.extracting(droppingFirst: batch.listed.byteCount)
    while let length = try? input.read(UInt32.self) {
      budget.charge(requests: 1)
      let index = batch.listed.count
      if let key = Key(input.extracting(first: Int(length))), !contains(key) {
        waiters[key] = [batch.waiters[index]]
        batch.waiters[index] = .pending(key)
      }
      input = input.extracting(droppingFirst: Int(length))
      batch.listed = (index + 1, bytes.count - input.count)
    }
  }

  /// Adds a retry's waiter to a listed request, and returns the waiter that it displaces, if any.
  ///
  /// That is the oldest one, whose client has most likely given up on its attempt.
  mutating func attach(_ waiter: Waiter, to key: Key) -> Waiter? {
    waiters[key]?.append(waiter)
    return waiters[key]?.count ?? 0 > Self.maxWaiterCount ? waiters[key]?.removeFirst() : nil
  }

  mutating func takeWaiters(of key: Key) -> [Waiter] {
    // Release the capacity that a backlog needed.
    defer { if waiters.isEmpty { waiters = [:] } }
    return waiters.removeValue(forKey: key) ?? []
  }
}

/// The requests of one log entry, before or after it is proposed.
protocol RequestGroup {
  associatedtype Waiters: MutableCollection<Waiter> where Waiters.Index == Int

  /// The entry's payload.
  var bytes: [UInt8] { get }
  /// The waiter of each request, indexed by its position in the payload.
  var waiters: Waiters { get set }
  /// The number and size of the leading requests that ``PendingRequests`` has already seen.
  var listed: (count: Int, byteCount: Int) { get set }
}
