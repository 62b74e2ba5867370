import RoostBase
package import RoostWire

/// The identifier of one connection attempt, which is never reused.
package struct LinkID: WireNumber {
  package let rawValue: UInt64
  package init(_ rawValue: UInt64) { self.rawValue = rawValue }
}

/// The identifier of a call, which is never reused.
///
/// Every attempt to send the call uses this value as its correlation ID, so that a response to any
/// attempt completes the call.
package struct CallID: WireNumber {
  package let rawValue: UInt64
  package init(_ rawValue: UInt64) { self.rawValue = rawValue }
}

/// The request that a call sends.
///
/// It is indirect so that copying a call retains one reference instead of every field.
package indirect enum CallKind: Hashable, Sendable {
  /// A mutation, which is retried with the same request ID until it gets a reply.
  ///
  /// A queued `acquire` completes only when it leaves the lock's wait queue.
  case command(Command)
  /// A read.
  ///
  /// A serializable read never returns a revision older than one this client has seen. Its result
  /// is wrapped in `Reply.boundedRead`.
  case query(ReadLevel, Query)
  /// A serializable read with a maximum staleness of `age` nanoseconds.
  case recent(Query, age: UInt64)
  /// A request for one endpoint's node status.
  case status(endpoint: Int)
  /// A backup request to one endpoint, which responds with a `BackupReply`.
  case backup(endpoint: Int, BackupRequest)
  /// A request to one endpoint to create the cluster, which responds with an `InitReply`.
  case initialize(endpoint: Int, InitRequest)
  /// A request for the cluster status as seen by one endpoint.
  case cluster(endpoint: Int)
  /// An administrative request, which is safe to retry because it names the state that it replaces.
  case admin(AdminRequest)
}

/// The response to a call, or the reason it didn't get one.
package enum CallResult: Equatable, Sendable {
  /// An encoded `Reply`, `NodeStatus`, `ClusterStatus`, `BackupReply`, or `InitReply`.
  case replied([UInt8])
  case failed(CallFailure)
}

/// An error for a call that completed without a reply.
package struct CallFailure: Error, Equatable, Sendable {
  package enum Reason: Equatable, Sendable {
    /// The client couldn't connect to any endpoint.
    case unreachable
    /// Nodes are reachable but have no leader or no quorum.
    case noQuorum
    case timedOut
    /// The session ended before the reply arrived.
    case sessionEnded
    /// The application canceled the call.
    case cancelled
    case closed
    /// A node rejected a retry for good, which doesn't reveal the result of an earlier attempt.
    case rejected(Failure)
  }

  package let reason: Reason
  /// Whether a mutating request may have had, or may still have, an effect.
  package let mayHaveExecuted: Bool
  /// The most recent failure of each endpoint, in configuration order.
  package let endpoints: [EndpointReport]
  /// The request ID for looking up the call's outcome, or `nil` if the call has no session sequence
  /// number.
  package let request: Outcome?
  /// The error with which a node last asked the client to try again, if any.
  package var rejection: ErrorCode?

  package init(
    reason: Reason,
    mayHaveExecuted: Bool,
    endpoints: [EndpointReport] = [],
    request: Outcome? = nil
  ) {
    self.reason = reason
    self.mayHaveExecuted = mayHaveExecuted
    self.endpoints = endpoints
    self.request = request
  }

  /// The failure for a call made after the client was closed.
  package static let closed = CallFailure(reason: .closed, mayHaveExecuted: false)
}

/// An endpoint's address and most recent failure.
package struct EndpointReport: Equatable, Sendable {
  package let address: String
  /// The most recent error message, or `nil` if the endpoint is healthy or hasn't been tried.
  package let failure: String?
  /// Whether the lookup or the node was silent, as opposed to reporting an error.
  package var hasTimedOut = false
}
