import RoostBase
import RoostWire

/// The state of a call that hasn't completed.
struct PendingCall: Sendable {
  /// The reason for a call, which determines whether its result is reported or handled internally.
  enum Purpose: Equatable, Sendable {
    case application
    case openSession
    case renewal
    case renewLeases([UInt64])
    /// Gives up on an acquire or repeats a release, until it succeeds or the session ends.
    case lockCleanup
  }

  /// The queue that a call is in.
  enum Location: Equatable, Sendable {
    case none
    /// Waiting to be sent to the preferred endpoint.
    case waiting
    /// Waiting to be sent to the endpoint at the given index.
    case pinned(Int)
    /// Waiting for a session sequence number.
    case awaitingSequence
    /// Waiting for the retry delay to elapse.
    case awaitingRetry
    case sent(Int)
    /// Executed by the cluster and waiting in a lock's queue.
    case parked
    /// Granted, and waiting for the session to be renewed.
    case withheld
  }

  /// The size in bytes above which a request counts as large.
  ///
  /// Sending this many bytes takes half a second at 1 Mbit/s.
  static let largeByteCount = 64 << 10

  let kind: CallKind
  let purpose: Purpose
  let deadline: Instant
  /// The value of `ClientMachine.completedRounds` when the call was created.
  let rounds: Int
  var location = Location.none
  /// The request ID that the cluster uses to deduplicate retries, assigned on the first attempt.
  var identity: RequestIdentity?
  /// The time of the first attempt.
  var sentAt: Instant?
  var sendCount = 0
  var isLarge = false
  /// The index of the endpoint that received the latest attempt.
  var lastEndpoint: Int?
  /// The error with which a node last asked the client to try again.
  var rejection: ErrorCode?
  /// Whether an earlier attempt has an unknown outcome.
  var hasUnknownOutcome = false
  var retryAt = Instant(nanoseconds: 0)
  /// The time at which nodes started reporting that there is no leader.
  var noQuorumSince: Instant?
  /// The index of the endpoint that last reported this acquire as queued.
  var queuedEndpoint: Int?
  var withheldGrant: WithheldGrant?

  var pinnedEndpoint: Int? {
    switch kind {
    case .status(let endpoint), .cluster(let endpoint), .backup(let endpoint, _),
      .initialize(let endpoint, _):
      endpoint
    case .command, .query, .recent, .admin: nil
    }
  }

  var isCommand: Bool {
    if case .command = kind { true } else { false }
  }

  /// Whether an earlier attempt may have been appended to the Raft log.
  var mayBeInLog: Bool { (hasUnknownOutcome || queuedEndpoint != nil) && isMutation }

  var isMutation: Bool {
    switch kind {
    case .command, .admin: true
    case .query, .recent, .status, .cluster, .backup, .initialize: false
    }
  }

  /// Whether the command is safe to execute twice and therefore needs no sequence number.
  var isIdempotent: Bool {
    switch kind {
    case .command(.keepAlive), .command(.keepAliveWithGrants), .command(.renewLeases): true
    default: false
    }
  }

  var acquire: Acquire? {
    if case .command(.acquire(let acquire)) = kind { acquire } else { nil }
  }

  var release: Release? {
    if case .command(.release(let release)) = kind { release } else { nil }
  }

  /// Returns the fencing tokens of the grants whose locks the call can release.
  func releasedTokens(among grants: HeldGrants) -> [UInt64] {
    switch kind {
    case .command(.release(let release)): [release.token]
    case .command(.closeSession): Array(grants.tokens)
    case .command(let command): command.keyOperation?.unlockedTokens ?? []
    default: []
    }
  }

  /// The call's session ID and sequence number, if it has been assigned one.
  var request: Outcome? {
    guard case .session(let session, let sequence, _) = identity, sequence > .zero else {
      return nil
    }
    return Outcome(session: session, sequence: sequence)
  }

  var frameKind: FrameKind {
    switch kind {
    case .command: .request
    case .query, .recent: .query
    case .status: .status
    case .cluster: .clusterStatus
    case .admin: .admin
    case .backup: .backup
    case .initialize: .initialize
    }
  }

  /// Encodes the frame body, using `newest` as the minimum revision for local reads.
  func encode(_ identity: RequestIdentity?, newest: Revision, into output: inout [UInt8]) {
    switch kind {
    case .status, .cluster: break
    case .query(.serializable, let query):
      Self.encode(query, ReadBound(revision: newest), into: &output)
    case .recent(let query, let age):
      Self.encode(query, ReadBound(revision: newest, age: age), into: &output)
    case .query(let level, let query):
      output.append(level.rawValue)
      query.encode(into: &output)
    case .command(let command):
      identity?.encode(into: &output)
      command.encode(into: &output)
    case .admin(let request): request.encode(into: &output)
    case .backup(_, let request): request.encode(into: &output)
    case .initialize(_, let request): request.encode(into: &output)
    }
  }

  private static func encode(_ query: Query, _ bound: ReadBound, into output: inout [UInt8]) {
    output.append(ReadLevel.bounded.rawValue)
    bound.encode(into: &output)
    query.encode(into: &output)
  }
}

/// A grant that arrived while the session was overdue for renewal.
struct WithheldGrant: Sendable {
  let call: CallID
  let token: UInt64
  /// The encoded reply to the acquire.
  let reply: [UInt8]
  /// The time at which the grant is delivered even without a renewal.
  let deadline: Instant
}

extension Operation {
  var unlockedTokens: [UInt64] {
    switch self {
    case .unlock(let fence): [fence.token]
    case .transaction(let transaction):
      (transaction.then + transaction.otherwise).flatMap(\.unlockedTokens)
    default: []
    }
  }
}
