import RoostBase
import RoostClientCore
public import RoostValues
package import RoostWire

/// An error that describes why a call failed and whether it may still have taken effect.
///
/// Calls throw `CancellationError` instead if their task is canceled.
public struct RoostError: Error, Sendable, Hashable, CustomStringConvertible {
  /// The category of the error.
  public let code: Code
  /// The error message without the failures of the endpoints.
  package let summary: String
  /// Whether the requested change may have taken effect, or may still take effect later.
  public let mayHaveHappened: Bool
  /// The server's numeric error code, or `nil` if the error originated in the client.
  ///
  /// The codes are stable and are listed in `Docs/reference/ERRORS.md`.
  public let number: UInt16?
  /// A code-specific value such as a revision, limit, or member ID, or 0 if there is none.
  package let detail: UInt64
  /// The ID to pass to ``ClusterClient/outcome(of:)``, or `nil` if none is available.
  public let request: ClientRequestID?
  /// The most recent failure of each endpoint, if the call received no response.
  package let endpoints: [EndpointFailure]
  /// The reason the lock was lost, or `nil` unless the code is `lockLost`.
  public let loss: LockLoss?

  /// A human-readable error message, which includes why each endpoint failed.
  public var description: String {
    let causes = endpoints.compactMap { endpoint in
      endpoint.failure.map { "\(endpoint.address): \($0)" }
    }
    return causes.isEmpty ? summary : "\(summary) (\(causes.joined(separator: "; ")))"
  }

  /// An endpoint and its last failure.
  package struct EndpointFailure: Sendable, Hashable {
    package let address: String
    /// The most recent error message, or `nil` if the endpoint hasn't failed.
    package let failure: String?
    /// The code with which the node refused to report its status, if that was the failure.
    var denial: ErrorCode?
  }

  /// The categories of client errors.
  @nonexhaustive
  public enum Code: String, Sendable, CaseIterable {
    // Availability errors.

    /// The client couldn't connect to any endpoint.
    case unreachable
    /// The nodes that responded can't reach a majority of the cluster.
    case noQuorum
    /// No response arrived before the deadline.
    case timedOut
    /// The client's session ended before the call completed.
    case sessionEnded
    /// The client was closed, or the node in its process was removed from the cluster.
    case closed

    // Request errors.

    /// An argument or setting is invalid.
    case invalid
    /// A key, value, response, or transaction exceeds its size limit.
    case tooLarge
    /// The value can't be decoded as the requested type.
    case unreadable
    /// The client and server are incompatible.
    case incompatible
    /// The operating system failed to create a thread or socket.
    case system
    /// The caller isn't authenticated or lacks the required permission.
    case permissionDenied

    // Key errors.

    /// The key doesn't satisfy the write's condition.
    case conditionFailed
    /// The value isn't a decimal integer.
    case notANumber
    /// The result overflows a 64-bit integer.
    case numberOverflow
    /// History before ``RoostError/oldestRevision`` has been compacted.
    case compacted
    /// The requested revision is newer than the store's current revision.
    case futureRevision
    /// The lease has expired or doesn't exist.
    case leaseNotFound

    // Lock errors.

    /// The lock is held by another owner.
    case lockBusy
    /// Waiting for the lock would cause a deadlock.
    case deadlock
    /// The lock was lost during the critical section.
    case lockLost
    /// The write's fencing token is stale or missing.
    case fenced
    /// The caller doesn't hold the lock.
    case lockNotHeld
    /// The caller already holds or is waiting for the lock.
    case lockAlreadyHeld
    /// The lock is in use with a different total number of permits.
    case lockModeMismatch

    /// A job in a worker pool threw an error of the application's own.
    case jobFailed

    // State machine errors.

    /// The state machine's `apply` method ran and threw an error.
    case commandFailed
    /// The members' states differ, typically because the state machine isn't deterministic.
    case diverged

    // Cluster errors.

    /// The cluster is overloaded, or a quota or rate limit was exceeded.
    case overloaded
    /// The cluster has reached a storage quota, or is out of disk space or memory.
    ///
    /// Deleting keys frees space.
    case storageFull
    /// A membership or user change is invalid or can't be applied right now.
    case membershipRefused
  }
}

extension RoostError {
  /// Whether the error is temporary, so that retrying the call may succeed.
  ///
  /// Retry a write only if it is idempotent or ``mayHaveHappened`` is `false`.
  public var isTransient: Bool {
    switch code {
    case .unreachable, .noQuorum, .timedOut, .sessionEnded, .overloaded, .storageFull, .diverged:
      true
    default: false
    }
  }

  /// Whether the client couldn't reach a leader, or lost its session because of that.
  package var isOutage: Bool { [.unreachable, .noQuorum, .timedOut, .sessionEnded].contains(code) }

  /// The oldest revision that can still be read, or `nil` unless the code is `compacted`.
  public var oldestRevision: StoreRevision? { code == .compacted ? StoreRevision(detail) : nil }

  /// Whether a revision has been compacted or belongs to a cluster that this one has replaced.
  ///
  /// Either way, a reader must start again from the current state.
  package var isHistoryUnavailable: Bool { code == .compacted || code == .futureRevision }

  /// Creates an error, such as for a test double to throw.
  ///
  ///     throw RoostError(.timedOut, "request timed out", mayHaveHappened: true)
  ///
  /// - Parameters:
  ///   - code: The category of the error.
  ///   - description: A human-readable error message.
  ///   - mayHaveHappened: Whether the requested change may have taken effect.
  public init(_ code: Code, _ description: String, mayHaveHappened: Bool = false) {
    self.init(code, description, mayHaveHappened: mayHaveHappened, number: nil)
  }

  package init(
    _ code: Code,
    _ description: String,
    mayHaveHappened: Bool = false,
    number: UInt16? = nil,
    detail: UInt64 = 0,
    request: ClientRequestID? = nil,
    endpoints: [EndpointFailure] = [],
    loss: LockLoss? = nil
  ) {
    self.code = code
    summary = description
    self.mayHaveHappened = mayHaveHappened
    self.number = number
    self.detail = detail
    self.request = request
    self.endpoints = endpoints
    self.loss = loss
  }

  /// Returns the error for a status request that no endpoint served.
  ///
  /// A node that rejected the caller is running, so its error takes precedence.
  package static func unreachable(_ endpoints: [EndpointFailure]) -> RoostError {
    for code in [ErrorCode.permissionDenied, .notAuthenticated] {
      if let reason = endpoints.first(where: { $0.denial == code })?.failure {
        return RoostError(.permissionDenied, reason, number: code.rawValue)
      }
    }
    let message = "no server responded (\(endpoints.count) tried)"
    return RoostError(.unreachable, message, mayHaveHappened: false, endpoints: endpoints)
  }

  static let fenced = RoostError(.fenced, ErrorCode.fenced.message)

  static let unexpectedReply = RoostError(
    .incompatible,
    "unexpected response; check that the client and server versions match",
    mayHaveHappened: true
  )

  /// Returns an error indicating that a command was applied but its response is unreadable.
  static func unreadableResponse(of machine: Any.Type, because reason: String) -> RoostError {
    let description = "\(machine) returned an unreadable response: \(reason)"
    return RoostError(.unreadable, description, mayHaveHappened: true)
  }

  /// Returns an error indicating that a command threw the error described by `text`.
  static func commandFailed(_ text: [UInt8]) -> RoostError {
    let description = "the command failed: \(String(decoding: text, as: UTF8.self))"
    return RoostError(.commandFailed, description, mayHaveHappened: true)
  }

  /// Returns an error indicating that fewer than a majority of `count` clusters responded.
  package static func noMajority(of count: Int, mayHaveHappened: Bool) -> RoostError {
    let description = "fewer than \(count / 2 + 1) of \(count) clusters responded"
    return RoostError(.noQuorum, description, mayHaveHappened: mayHaveHappened)
  }

  package static func registerContention(mayHaveHappened: Bool) -> RoostError {
    let description =
      mayHaveHappened
      ? "outcome unknown because of concurrent updates; read the register before retrying"
      : "timed out because of concurrent updates; nothing was changed"
    return RoostError(.timedOut, description, mayHaveHappened: mayHaveHappened)
  }

  package static func lockLost(_ loss: LockLoss) -> RoostError {
    let description = "the lock was lost: \(loss)"
    return RoostError(.lockLost, description, mayHaveHappened: true, loss: loss)
  }

  static func compacted(oldest: UInt64) -> RoostError {
    let description = "history has been compacted; the oldest available revision is \(oldest)"
    return RoostError(.compacted, description, mayHaveHappened: false, detail: oldest)
  }

  // MARK: Client-side failures

  /// Returns the error to throw for a call that failed without a reply.
  static func error(for failure: CallFailure, of client: ClusterClient) -> any Error {
    let (code, description): (Code, String)
    let lacksLeader = [.noQuorum, .notLeader, .replicaTooStale].contains(failure.rejection)
    let request = failure.request.map {
      ClientRequestID(session: $0.session.rawValue, sequence: $0.sequence.rawValue)
    }
    switch failure.reason {
    case .rejected(let rejection):
      return RoostError(rejection, mayHaveHappened: failure.mayHaveExecuted, request: request)
    case .cancelled: return CancellationError()
    case .unreachable:
      code = .unreachable
      description = "no server responded (\(failure.endpoints.count) tried)"
    case .timedOut where failure.rejection == .alreadyAcknowledged: return LostWaitResult()
    case .timedOut where failure.rejection == .diverged:
      code = .diverged
      description = "the members' states have diverged; run kvctl doctor"
    case .timedOut where !lacksLeader:
      let cause = failure.rejection.map { "; \($0.message)" } ?? ""
      code = .timedOut
      description = "request timed out" + cause
    case .noQuorum where failure.rejection == .replicaTooStale,
      .timedOut where failure.rejection == .replicaTooStale:
      code = .noQuorum
      description = "the responding servers are behind the rest of the cluster"
    case .noQuorum, .timedOut:
      let message = "no leader: the responding servers can't reach a majority of the cluster"
      code = .noQuorum
      description = message
    case .sessionEnded:
      code = .sessionEnded
      description = "the client's session expired"
    case .closed:
      code = .closed
      description = client.closedError().summary
    }
    return RoostError(
      code,
      description,
      mayHaveHappened: failure.mayHaveExecuted,
      request: request,
      endpoints: (code == .closed ? [] : failure.endpoints).map {
        .init(address: $0.address, failure: $0.failure)
      }
    )
  }

  // MARK: Server errors

  init(_ failure: Failure, mayHaveHappened: Bool = false, request: ClientRequestID? = nil) {
    let failure = failure.reported
    let serverMessage = String(decoding: failure.bytes, as: UTF8.self)
    var description = failure.message
    switch failure.code {
    case .fenced, .fencingTokenRequired, .lockBusy, .lockNotHeld, .lockAlreadyHeld,
      .lockModeMismatch, .invalidSetting, .memberUpgradeRequired,
      .invalidMembership, .invalidAuthConfiguration, .notAuthenticated, .quotaExceeded,
      .tooManySessions, .limitReached, .overloaded, .storageQuotaExceeded, .outOfMemory:
      if !serverMessage.isEmpty { description += " (\(serverMessage))" }
    case .tooLarge, .replyTooLarge:
      if failure.detail > 0 { description += "; the limit is \(failure.detail) bytes" }
    case .compacted: description += "; the oldest available revision is \(failure.detail)"
    default: break
    }
    self.init(
      Code(failure.code),
      description,
      mayHaveHappened: mayHaveHappened || failure.code.execution == .unknown,
      number: failure.code.rawValue,
      detail: failure.detail,
      request: request
    )
  }
}

extension RoostError.Code {
  package init(_ code: ErrorCode) {
    switch code {
    case .tooLarge, .replyTooLarge, .tooManyOperations, .nestedTooDeep: self = .tooLarge
    case .invalidTTL, .sessionRequired, .idempotencyKeyReused, .invalidSetting: self = .invalid
    case .permissionDenied, .notAuthenticated, .sessionNotOwned: self = .permissionDenied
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
    case .diskFull, .storageQuotaExceeded, .outOfMemory: self = .storageFull
    case .sessionExpired, .alreadyAcknowledged, .requestAborted: self = .sessionEnded
    case .noQuorum, .notLeader, .leadershipLost, .replicaTooStale, .halted: self = .noQuorum
    case .timedOut, .oneShotExpired, .oneShotTooFarAhead: self = .timedOut
    case .overloaded, .busy, .windowExceeded, .tooManySessions, .limitReached, .storedReplyLimit,
      .shuttingDown, .quotaExceeded, .connectionQuotaExceeded, .rateLimited:
      self = .overloaded
    case .membershipChangeInProgress, .membershipVersionMismatch, .wouldLoseQuorum, .memberInUse,
      .invalidMembership, .noTransferTarget, .invalidAuthConfiguration, .peerTLSRequired,
      .clusterStateChanged:
      self = .membershipRefused
    case .diverged: self = .diverged
    case .malformed, .unsupported, .wrongCluster, .versionMismatch, .notMember,
      .memberUpgradeRequired:
      self = .incompatible
    }
  }
}

extension LockLoss: CustomStringConvertible {
  /// A lowercase description of the reason, suitable for use in an error message.
  public var description: String {
    switch self {
    case .forced: "an operator force-released it"
    case .sessionEnded: "the client's session expired"
    case .unproven: "the session could not be renewed in time, or the user may no longer use it"
    case .nodeRemoved: "this node was removed from the cluster"
    }
  }
}
