import RoostBase
import RoostWire

/// Tracks the operational conditions that make a replica reject client work, such as shutdown,
/// bootstrap, and full disks.
package struct AdmissionControl: Sendable {
  package var limits = ReplicaLimits()
  /// Whether the cluster is still bootstrapping and can't serve requests yet.
  package var isBootstrapping = false
  private(set) var isStopping = false
  /// The time at which this leader found that too few members have disk space to form a quorum, or
  /// `nil` if enough members have space.
  private var quorumFullSince: Instant?

  /// The error for all new client work, or `nil` if the node is serving.
  var rejection: ErrorCode? {
    if isStopping { return .shuttingDown }
    return isBootstrapping ? .noQuorum : nil
  }

  /// Rejects all new work from now on.
  ///
  /// Work that was already accepted still completes.
  package mutating func beginShutdown() { isStopping = true }

  /// Returns whether another watch fits, given the current numbers of watches.
  func canAddWatch(total: Int, onConnection: Int) -> Bool {
    total < limits.maxWatches && onConnection < limits.maxWatchesPerConnection
  }

  /// Records whether this leader can't commit because too many disks are full, and returns whether
  /// that status changed.
  mutating func updateQuorum(isFull: Bool, now: Instant) -> Bool {
    guard isFull != (quorumFullSince != nil) else { return false }
    quorumFullSince = isFull ? now : nil
    return true
  }

  func hasQuorumBeenFull(for duration: Duration, now: Instant) -> Bool {
    quorumFullSince.map { now >= $0.advanced(by: duration) } ?? false
  }
}
