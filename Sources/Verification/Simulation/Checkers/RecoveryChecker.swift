/// Checks that one client works again within a bounded time once it can reach a healthy majority.
///
/// Every simulated call has a timeout, so a client that is stuck keeps reporting failures.
struct RecoveryChecker {
  /// The kinds of calls that must each work.
  ///
  /// A member with a full disk can forward writes, which must not hide that its reads fail.
  enum CallClass {
    case read, write
  }

  /// The time that an election and the detection of a failed node may take, in nanoseconds.
  private static let failoverTime = 5 * SimulationPlan.second

  /// The protocol's name, for reports.
  let protocolName: String
  /// The longest that the client waits for one node, in nanoseconds.
  private let attemptTimeout: UInt64
  /// The time since which the client has been able to reach a healthy majority, if it can.
  private var reachableSince: UInt64?
  /// The time that the client has to recover, in nanoseconds.
  private var recoveryTime: UInt64 = 0
  /// The start of the first failed call since the last one of its class that completed.
  private var failingSince: [CallClass: UInt64] = [:]
  /// The times at which lock requests were first seen that the application doesn't know about.
  private var orphanedSince: [UInt64: UInt64] = [:]

  init(protocolName: String, attemptTimeout: UInt64) {
    self.protocolName = protocolName
    self.attemptTimeout = attemptTimeout
  }

  var canReachMajority: Bool { reachableSince != nil }

  /// Records that the client can reach a healthy majority, although it may try the others first.
  mutating func didReachMajority(unhealthyCount: Int, at now: UInt64) {
    reachableSince = reachableSince ?? now
    recoveryTime = Self.failoverTime + attemptTimeout * UInt64(max(unhealthyCount, 1))
  }

  /// Restarts the client's time to recover, after a fault or while it can't reach a majority.
  mutating func interrupt() { reachableSince = nil }

  mutating func didComplete(_ callClass: CallClass) { failingSince[callClass] = nil }

  /// Records a failed call, and returns a violation if the client should have recovered by now.
  mutating func didFail(_ callClass: CallClass, startedAt: UInt64, at now: UInt64) -> String? {
    let since = failingSince[callClass] ?? startedAt
    failingSince[callClass] = since
    guard isOverdue(since: since, at: now) else { return nil }
    return "has completed no \(callClass) since \(formatTimestamp(since))"
  }

  /// Records the sequence numbers of the lock requests that the application doesn't know about.
  ///
  /// Returns a violation if the client should have cleaned up one of them by now.
  mutating func observeOrphans(_ sequences: [UInt64], at now: UInt64) -> String? {
    let orphans = sequences.map { ($0, orphanedSince[$0] ?? now) }
    orphanedSince = Dictionary(uniqueKeysWithValues: orphans)
    for (sequence, since) in orphans where isOverdue(since: since, at: now) {
      return "has not known about its lock request \(sequence) since \(formatTimestamp(since))"
    }
    return nil
  }

  /// Returns whether the client has had enough time for something that became due at `start`.
  func isOverdue(since start: UInt64, at now: UInt64) -> Bool {
    guard let reachableSince else { return false }
    return now - max(start, reachableSince) > recoveryTime
  }
}
