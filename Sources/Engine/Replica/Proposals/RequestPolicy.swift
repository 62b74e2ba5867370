import RoostWire

/// Tracks the operational conditions that make a replica reject client work, such as shutdown
/// and bootstrap.
package struct RequestPolicy: Sendable {
  package var limits = ReplicaLimits()
  /// Whether the cluster is still bootstrapping and can't serve requests yet.
  package var isBootstrapping = false
  private(set) var isStopping = false

  /// The error for all new client work, or `nil` if the node is serving.
  var rejection: ErrorCode? {
    if isStopping { return .shuttingDown }
    return isBootstrapping ? .noQuorum : nil
  }

  /// Rejects all new work from now on.
  ///
  /// Work that was already accepted still completes.
  package mutating func beginShutdown() { isStopping = true }
}
