import RoostBase
import RoostClientCore
import RoostWire

/// Why a call failed, and whether it may have happened all the same.
///
/// A cancelled task gets a `CancellationError` instead, whatever it was waiting for.
public struct ClientError: Error, Sendable, Hashable, CustomStringConvertible {
  /// What went wrong.
  public let code: Code
  /// What happened and what to do about it, in one sentence.
  public let description: String
  /// Whether a change that was asked for may have happened, or may still happen.
  public let mayHaveHappened: Bool
  /// The cluster's stable number for a refusal, as Docs/reference/COMMANDS.md lists them; nil if the cluster did not refuse.
  public let number: UInt16?
  /// What belongs to the code: a revision, a limit or a member; else 0.
  public let detail: UInt64
  /// Under which name the cluster may know what became of the call: ask with `outcome(of:)`.
  public let request: RequestID?
  /// Each endpoint with what went wrong there last, if the call got no answer.
  public let endpoints: [EndpointFailure]
  /// Why the lock was lost, if it was.
  public let loss: LockLoss?

  /// An endpoint and its last failure.
  public struct EndpointFailure: Sendable, Hashable {
    /// The endpoint, as it was configured.
    public let address: String
    /// What went wrong there last; nil: nothing did.
    public let failure: String?
  }

  /// The kinds of failures.
  @nonexhaustive
  public enum Code: String, Sendable, CaseIterable {
    // Nobody said no.

    /// No endpoint could be connected to.
    case unreachable
    /// Nodes answer, but can't reach a majority of the cluster.
    case noQuorum
    /// There was no answer before the deadline.
    case timedOut
    /// The cluster ended this client's session before it answered.
    case sessionEnded
    /// The client was closed.
    case closed

    // The call can't be made.

    /// An argument breaks a rule; nothing was sent.
    case invalid
    /// A key, a value, an answer or a transaction is over its limit.
    case tooLarge
    /// The value is none of the type that was asked for.
    case unreadable
    /// Client and server do not fit together.
    case incompatible
    /// The system refused a thread or a socket.
    case system
    /// The caller may not do this.
    case permissionDenied

    // Keys.

    /// The key is not in the state that the call asked for.
    case conditionFailed
    /// The value is no decimal number.
    case notANumber
    /// The result does not fit 64 bits.
    case numberOverflow
    /// History before ``ClientError/detail`` is gone.
    case compacted
    /// The store has not reached that revision.
    case futureRevision
    /// The lease has ended or never was.
    case leaseNotFound

    // Locks.

    /// Others hold the lock.
    case lockBusy
    /// Waiting for the lock would close a circle of waiters.
    case deadlock
    /// The lock was lost while work was done under it.
    case lockLost
    /// The grant that guards a write no longer holds.
    case fenced
    /// The caller does not hold that lock.
    case lockNotHeld
    /// The caller holds or awaits the lock already.
    case lockAlreadyHeld
    /// The lock is in use with another number of permits.
    case lockModeMismatch
    /// An operator took the lock away from those who waited, too.
    case lockRevoked

    // The cluster's own affairs.

    /// The cluster has as much to do, or as many of these, as it may.
    case overloaded
    /// The cluster's disks are full.
    case diskFull
    /// A change of the members or users is not possible now, or would not be sound.
    case membershipRefused
  }
}

extension ClientError {
  /// Whether the same call may succeed later without anybody's doing.
  ///
  /// A change may be asked for again if it surely did not happen, or does no harm when it happens twice: see ``mayHaveHappened``.
  public var isTransient: Bool {
    switch code {
    case .unreachable, .noQuorum, .timedOut, .sessionEnded, .overloaded, .diskFull: true
    default: false
    }
  }

  /// A failure that was found here, before anything was sent.
  package init(_ code: Code, _ description: String) {
    self.init(code, description, mayHaveHappened: false)
  }

  private init(
    _ code: Code,
    _ description: String,
    mayHaveHappened: Bool,
    number: UInt16? = nil,
    detail: UInt64 = 0,
    request: RequestID? = nil,
    endpoints: [EndpointFailure] = [],
    loss: LockLoss? = nil
  ) {
    self.code = code
    self.description = description
    self.mayHaveHappened = mayHaveHappened
    self.number = number
    self.detail = detail
    self.request = request
    self.endpoints = endpoints
    self.loss = loss
  }

  /// No endpoint answered.
  package static func unreachable(_ endpoints: [EndpointFailure]) -> ClientError {
    let text = "no server answered (\(endpoints.count) tried)"
    return ClientError(.unreachable, text, mayHaveHappened: false, endpoints: endpoints)
  }

  static let closed = ClientError(.closed, "the client was closed")

  static let fenced = ClientError(.fenced, ErrorCode.fenced.message)

  static let unexpectedReply = ClientError(
    .incompatible,
    "the answer does not fit the question; are client and server of one version?",
    mayHaveHappened: true
  )

  /// The command was applied, but nobody can read what the machine said.
  static func unreadableResponse(of machine: Any.Type, because reason: String) -> ClientError {
    let description = "\(machine) has answered, but the answer is of no use: \(reason)"
    return ClientError(.unreadable, description, mayHaveHappened: true)
  }

  /// Too few of several clusters answer.
  package static func noMajority(of count: Int) -> ClientError {
    let description = "fewer than \(count / 2 + 1) of \(count) clusters answer"
    return ClientError(.noQuorum, description, mayHaveHappened: true)
  }

  package static let registerContention = ClientError(
    .timedOut,
    "concurrent updates prevented a definite result; read the register before retrying",
    mayHaveHappened: true
  )

  package static let majorityLockLost = lockLost(.unproven)

  static func lockLost(_ loss: LockLoss) -> ClientError {
    let description = "the lock was lost: \(loss)"
    return ClientError(.lockLost, description, mayHaveHappened: true, loss: loss)
  }

  static func compacted(oldest: UInt64) -> ClientError {
    let description = "history before revision \(oldest) is gone; start from there"
    return ClientError(.compacted, description, mayHaveHappened: false, detail: oldest)
  }

  // MARK: No answer

  /// What is thrown for a call without an answer.
  static func error(for failure: CallFailure) -> any Error {
    let (code, description): (Code, String)
    switch failure.reason {
    case .cancelled: return CancellationError()
    case .unreachable:
      (code, description) = (.unreachable, "no server answered (\(failure.endpoints.count) tried)")
    case .noQuorum:
      let text = "no leader: the servers that answer can't reach a majority of the cluster"
      (code, description) = (.noQuorum, text)
    case .timedOut: (code, description) = (.timedOut, "no answer in time")
    case .sessionEnded:
      (code, description) = (.sessionEnded, "the cluster ended this client's session")
    case .closed: (code, description) = (.closed, Self.closed.description)
    }
    return ClientError(
      code,
      description,
      mayHaveHappened: failure.mayHaveExecuted,
      request: failure.request.map {
        RequestID(session: $0.session.rawValue, sequence: $0.sequence.rawValue)
      },
      endpoints: failure.endpoints.map { .init(address: $0.address, failure: $0.failure) }
    )
  }

  // MARK: Refusals

  init(_ failure: Failure) {
    let text = String(decoding: failure.bytes, as: UTF8.self)
    var description = failure.code.message
    switch failure.code {
    case .fenced, .fencingTokenRequired, .lockBusy, .lockNotHeld, .lockAlreadyHeld,
      .lockModeMismatch,
      .invalidMembership, .invalidAuthConfiguration, .notAuthenticated:
      if !text.isEmpty { description += " (\(text))" }
    case .compacted: description += "; the oldest is \(failure.detail)"
    default: break
    }
    self.init(
      Code(failure.code),
      description,
      mayHaveHappened: failure.code.execution == .unknown,
      number: failure.code.rawValue,
      detail: failure.detail
    )
  }
}

extension ClientError.Code {
  init(_ code: ErrorCode) {
    switch code {
    case .tooLarge, .replyTooLarge, .tooManyOperations, .nestedTooDeep: self = .tooLarge
    case .invalidTTL, .sessionRequired: self = .invalid
    case .permissionDenied, .notAuthenticated: self = .permissionDenied
    case .conditionFailed, .leaseExists: self = .conditionFailed
    case .notANumber: self = .notANumber
    case .numberOverflow: self = .numberOverflow
    case .compacted: self = .compacted
    case .futureRevision: self = .futureRevision
    case .leaseNotFound: self = .leaseNotFound
    case .lockBusy, .lockTimedOut, .lockCancelled: self = .lockBusy
    case .deadlock: self = .deadlock
    case .fenced, .fencingTokenRequired: self = .fenced
    case .lockNotHeld: self = .lockNotHeld
    case .lockAlreadyHeld: self = .lockAlreadyHeld
    case .lockModeMismatch: self = .lockModeMismatch
    case .lockRevoked: self = .lockRevoked
    case .diskFull: self = .diskFull
    case .sessionExpired, .alreadyAcknowledged, .requestAborted: self = .sessionEnded
    case .noQuorum, .notLeader, .leadershipLost, .replicaTooStale: self = .noQuorum
    case .timedOut, .oneShotExpired, .oneShotTooFarAhead: self = .timedOut
    case .overloaded, .busy, .windowExceeded, .tooManySessions, .limitReached, .storedReplyLimit,
      .shuttingDown, .quotaExceeded, .rateLimited:
      self = .overloaded
    case .membershipChangeInProgress, .membershipVersionMismatch, .wouldLoseQuorum, .memberInUse,
      .invalidMembership,
      .noTransferTarget, .invalidAuthConfiguration:
      self = .membershipRefused
    case .malformed, .unsupported, .diverged, .wrongCluster, .versionMismatch, .notMember,
      .memberUpgradeRequired:
      self = .incompatible
    }
  }
}

extension LockLoss: CustomStringConvertible {
  /// Why, as the end of a sentence.
  public var description: String {
    switch self {
    case .forced: "an operator took it away"
    case .sessionEnded: "the cluster ended this client's session"
    case .unproven: "the cluster was not reached in time to renew it"
    }
  }
}
