import RoostBase
import RoostWire

/// A client session, which tracks a deadline, cached replies, and lock requests.
struct Session: SlotElement {
  let id: SessionID
  /// The time to live, in nanoseconds.
  let ttl: UInt64
  let label: [UInt8]
  /// The ID of the user that opened and owns the session, or 0 if there is none.
  let user: UserID
  var deadline: ClusterTime
  /// Whether a node owns the session, in which case it can't hold locks or keys.
  var isNodeOwned = false
  /// The lowest sequence number whose reply the client hasn't acknowledged.
  var firstIncomplete: UInt64 = 1
  /// The highest sequence number that has received a reply.
  var highestSequence: UInt64 = 0
  var replies = StoredReplies()
  /// Whether the session has closed or expired and is being cleaned up incrementally.
  var isTerminating = false
  /// Whether the session expired instead of being closed, in which case lock delays apply.
  var didExpire = false
  /// The head of the session's list of granted and waiting lock requests.
  var firstLockRequest = UInt32.max
  /// The number of lock requests, which isn't stored in snapshots.
  var lockRequestCount: UInt32 = 0

  /// What to do with a request, given the session's deduplication state and limits.
  enum Disposition: Equatable {
    case execute
    case duplicate
    case rejected(ErrorCode)
  }

  /// Decides whether to execute a request, replay its cached reply, or reject it.
  mutating func classify(
    _ sequence: UInt64,
    firstIncomplete clientFirstIncomplete: UInt64,
    limits: StateLimits
  ) -> Disposition {
    guard sequence >= firstIncomplete else { return .rejected(.alreadyAcknowledged) }
    if sequence <= highestSequence, replies.contains(sequence) {
      return .duplicate
    }
    acknowledge(below: clientFirstIncomplete)
    guard sequence - firstIncomplete < limits.requestWindow else {
      return .rejected(.windowExceeded)
    }
    // A node's session is shared by many connections.
    let byteLimit = limits.storedReplyBytes * (isNodeOwned ? 8 : 1)
    return replies.byteCount < byteLimit ? .execute : .rejected(.storedReplyLimit)
  }

  /// Records that the client has received every reply below `sequence`, and discards those replies.
  mutating func acknowledge(below sequence: UInt64) {
    guard sequence > firstIncomplete else { return }
    firstIncomplete = sequence
    replies.acknowledge(below: sequence)
  }

  /// Caches a reply so that retries of the request receive the same result.
  mutating func store(_ reply: borrowing Span<UInt8>, for sequence: UInt64) {
    highestSequence = max(highestSequence, sequence)
    guard sequence >= firstIncomplete else { return }
    replies.append(reply, for: sequence)
  }

  /// Keeps a request from executing when it arrives.
  ///
  /// A request below the window needs no record, because it is rejected anyway.
  mutating func abortUnlessExecuted(_ sequence: UInt64) {
    guard !replies.contains(sequence) else { return }
    store(Failure(.requestAborted).encoded().span, for: sequence)
  }
}

extension SlotTable<Session> {
  /// Returns the session's slot, or `nil` if it is unknown.
  func slot(of id: SessionID) -> UInt32? { slot(of: id.rawValue) }

  /// Returns the session's slot, or `nil` if it is unknown, closed, or expired as of `time`.
  func liveSlot(of id: SessionID, at time: ClusterTime, isNodeOwned: Bool = false) -> UInt32? {
    guard let slot = slot(of: id) else { return nil }
    let isLive = withElement(slot) {
      !$0.isTerminating && $0.deadline > time && $0.isNodeOwned == isNodeOwned
    }
    return isLive ? slot : nil
  }
}

/// The store's resource limits, which tests can lower.
package struct StateLimits: Hashable, Sendable {
  /// The maximum span of a session's unacknowledged sequence numbers.
  package var requestWindow: UInt64 = 512
  /// The limit on the size of one session's cached replies, in bytes.
  ///
  /// At the limit, the session's new requests are rejected until the client acknowledges some
  /// replies.
  package var storedReplyBytes = 1 << 20
  package var sessions = 100_000
  package var leases = 4_000_000
  /// The maximum number of lock holders and waiters, counting a request once per lock.
  package var lockRequests = 1_000_000
  package var bindings = 10_000
  package var oneShots = 2_000_000
  /// The maximum total size of the cached one-shot replies that exceed ``smallReplyBytes``.
  package var oneShotBytes = 64 << 20
  /// The maximum total size of cached replies across all sessions, in bytes.
  package var totalStoredReplyBytes = 1 << 30
  /// The maximum time by which a one-shot request's expiry may exceed cluster time, in nanoseconds.
  package var maxOneShotTTL: UInt64 = 60_000_000_000
  /// The maximum size of the reply to a mutating request, in bytes.
  package var replyBytes = CommandLimits.valueByteCount + 64 << 10
  /// The maximum number of keys that one range read may scan.
  ///
  /// A read blocks all other work, so the default is chosen to keep it under 1 ms.
  package var scanKeys = 512
  /// The maximum number of keys that one transaction may visit, including those in its ranges.
  ///
  /// A large transaction yields to reads, but it delays all other writes.
  package var transactionKeys: Int { scanKeys * scanKeys }
  /// The maximum number of keys that a transaction may visit if it runs as a query.
  package var queryKeys: Int { 24 * scanKeys }
  /// The reply size at which a complete transaction starts to defer its results, in bytes.
  ///
  /// This leaves room for a deferred result for every operation.
  package var inlineResultBytes: Int { replyBytes / 3 }
  /// The step budget for cleaning up keys, lock requests, and timers in one entry.
  package var cleanupSteps = 192
  /// The byte budget for compacting history that an entry gets regardless of what it writes.
  ///
  /// Compaction has a byte budget because returning memory to the system takes time.
  package var minCompactionBytes = 1 << 20
  /// The growth of the history from which a revision is held for watchers.
  package var largeRevisionBytes: UInt64 = 2 << 20
  /// The number of revisions to retain regardless of age, unless a retention time is configured.
  package var historyRevisions: UInt64 = 10_000
  /// The default time to retain revisions, in nanoseconds.
  package var historyAge: UInt64 = 300_000_000_000
  /// The maximum size of the history in bytes, until the cluster has a storage quota.
  package var historyBytes: UInt64 = 64 << 20
  /// The default size limit of a small store's history, unless its quota is too low for that.
  package var minHistoryBytes: UInt64 = 128 << 20
  /// The default and maximum number of keys per page.
  package var pageKeys = 512
  package var pageBytes = 1 << 20
  /// The maximum number of sessions, leases, locks, or keys in one listing.
  package var maxListItems = 250
  /// The maximum number of keys among which a claim looks for an available one.
  package var claimKeys = CommandLimits.maxKeysPerClaim
  /// The number of timers, beyond two for each object, from which stale ones are removed early.
  package var spareTimers = 256

  package init() {}

  /// The time for which a write's deferred results stay readable despite compaction, in seconds.
  package static let historyHoldSeconds: UInt64 = 60
  package static let minTTL: UInt64 = 100
  package static let maxTTL: UInt64 = 366 * 86_400_000
}
