package import RoostBase
import RoostRaft
package import RoostWire

/// Derives a node's ``ServiceState`` from what each turn observes.
struct ServiceMonitor: Sendable {
  /// The node's condition at the start of a turn.
  struct Observation: Sendable {
    /// The reason why the node's state is of no use, if any.
    let error: ErrorCode?
    /// Whether the node knows a leader and can apply its entries.
    let hasLeader: Bool
    let nanosecondsSinceContact: UInt64
    let applied: LogIndex
    /// Whether the node has applied everything that a leader has reported as committed.
    let isCurrent: Bool
    /// The nanoseconds since the state was last known to be current.
    let staleness: UInt64
    /// Whether the node is applying entries or loading a snapshot.
    let isWorking: Bool
    let isDiskFull: Bool
    var isHalted = false
  }

  /// The nanoseconds without progress behind a leader after which a node is stuck.
  private static let stallTimeout: UInt64 = 2_000_000_000
  /// The nanoseconds between two turns beyond which the process is assumed to have been stopped.
  ///
  /// Time beyond this limit doesn't count toward being stuck or leaderless, because the leader's
  /// messages may have arrived during the pause and still be unread.
  private static let maxTurnInterval: UInt64 = 500_000_000

  private(set) var state = ServiceState.serving
  private(set) var readiness = ReadinessCode.noLeader
  /// Whether the node was a member at startup or has been ready since.
  ///
  /// Until then, it may be joining, and replaying a removal that precedes its addition.
  private(set) var hasBeenMember: Bool
  /// The nanoseconds for which a message from the leader shows that it is reachable.
  private let contactTimeout: UInt64
  private var lastUpdate: Instant
  private var lastApplied = LogIndex.zero
  private var errorNanoseconds: UInt64 = 0
  private var leaderlessNanoseconds: UInt64 = 0
  /// The time since the last progress during which the node was in contact with a leader.
  private var stallNanoseconds: UInt64 = 0
  /// Whether the node was stuck, and hasn't caught up since.
  private var isStuck = false

  init(heartbeatInterval: Duration, isMember: Bool, now: Instant) {
    hasBeenMember = isMember
    contactTimeout = 3 * heartbeatInterval.wholeNanoseconds
    lastUpdate = now
  }

  /// Records progress that the applied index doesn't show yet.
  mutating func didReceiveData() { stallNanoseconds = 0 }

  mutating func update(_ observation: Observation, now: Instant) {
    let elapsed = min(now.nanoseconds(since: lastUpdate), Self.maxTurnInterval)
    lastUpdate = now
    let hasLeader =
      observation.hasLeader
      && observation.nanosecondsSinceContact <= max(contactTimeout, Self.stallTimeout)
    errorNanoseconds = observation.error == nil ? 0 : errorNanoseconds + elapsed
    leaderlessNanoseconds = hasLeader ? 0 : leaderlessNanoseconds + elapsed
    updateStall(observation, elapsed: elapsed)
    if let error = observation.error {
      let since = now.earlier(by: errorNanoseconds)
      state = .unavailable(error, since: since, isDiskFull: observation.isDiskFull)
    } else if isStuck, leaderlessNanoseconds < Self.stallTimeout {
      // A stuck node stays unavailable through a brief election. Reporting it as leaderless would
      // let it accept clients again before it has caught up.
      let since = now.earlier(by: stallNanoseconds)
      state = .unavailable(.replicaTooStale, since: since, isDiskFull: observation.isDiskFull)
    } else {
      state = hasLeader ? .serving : .leaderless(since: now.earlier(by: leaderlessNanoseconds))
    }
    updateReadiness(observation)
  }

  private mutating func updateReadiness(_ observation: Observation) {
    let maxLag = max(ServiceState.maxLagNanoseconds, contactTimeout)
    readiness =
      switch state {
      case .serving: observation.staleness > maxLag ? .lagging : .ready
      case .leaderless: observation.isHalted ? .halted : .noLeader
      case .unavailable(.notMember, _, _): hasBeenMember ? .removed : .notMember
      case .unavailable(.diverged, _, _): .diverged
      case .unavailable(_, _, let isDiskFull): isDiskFull ? .diskFull : .stuck
      }
    if readiness == .ready { hasBeenMember = true }
  }

  private mutating func updateStall(_ observation: Observation, elapsed: UInt64) {
    if observation.isCurrent || observation.isWorking || observation.applied > lastApplied {
      stallNanoseconds = 0
    } else if observation.hasLeader, observation.nanosecondsSinceContact <= contactTimeout {
      stallNanoseconds += elapsed
    }
    lastApplied = observation.applied
    // Under steady load, a follower may always be a few entries behind.
    let hasCaughtUp = observation.isCurrent || observation.staleness < Self.stallTimeout / 2
    isStuck = stallNanoseconds >= Self.stallTimeout || isStuck && !hasCaughtUp
  }
}

extension Replica {
  /// Determines whether this node can serve clients in the turn that is starting.
  package mutating func updateServiceState(now: Instant) -> ServiceState {
    #if INJECTED_BUGS
    if injectedBug == .stuckNodeKeepsClients { serviceMonitor.didReceiveData() }
    #endif
    let observation = ServiceMonitor.Observation(
      error: isNonMember ? .notMember : isDiverged ? .diverged : nil,
      // A halted node counts as diverged once another member has applied the entry.
      hasLeader: leader != .zero && !isHalted,
      nanosecondsSinceContact: consensus.isLeader ? 0 : nanosecondsSinceLeaderContact(now: now),
      applied: applied,
      isCurrent: consensus.isLeader || applied >= leaderTracker.leaderCommit,
      staleness: leaderTracker.staleness(now: now),
      isWorking: applier.canApply || isLoadingState && isStorageWorking(now: now),
      // The level doesn't show whether there is room for the leader's snapshot.
      isDiskFull: disk.level < .available || wasLastSnapshotRejected,
      isHalted: isHalted
    )
    serviceMonitor.update(observation, now: now)
    return serviceMonitor.state
  }

  package var readiness: ReadinessCode { serviceMonitor.readiness }

  /// Whether this process has seen its node leave the cluster.
  package var wasRemoved: Bool { isNonMember && serviceMonitor.hasBeenMember }

  /// The error for requests that need this node to apply further entries, if it is unavailable.
  var serviceError: ErrorCode? {
    switch serviceMonitor.state {
    case .serving, .leaderless: nil
    case .unavailable(let code, _, _): code
    }
  }

  /// Returns the error for a native client's write, if this node is unavailable.
  ///
  /// A stuck node could forward the write to the leader. Its clients would then keep renewing locks
  /// that they can't use, because the node isn't applying entries. The same goes for in-process
  /// clients of a lagging follower, which can't switch to another node. Writes that only give up
  /// locks are exempt.
  package func serviceError(forWrite header: RequestHeader, isInProcess: Bool) -> ErrorCode? {
    #if INJECTED_BUGS
    if injectedBug == .stuckNodeForwardsWrites { return nil }
    #endif
    var error = serviceError
    if isInProcess, readiness == .lagging, !consensus.isLeader { error = .replicaTooStale }
    guard let error, !header.traits.givesUpLocks else { return nil }
    return rejection ?? error
  }

  /// Returns the nanoseconds since this node was last both current and able to serve.
  package func lagNanoseconds(now: Instant) -> UInt64 {
    let staleness = leaderTracker.staleness(now: now)
    switch serviceMonitor.state {
    case .serving: return staleness
    case .leaderless(let since), .unavailable(_, let since, _):
      return max(staleness, now.nanoseconds(since: since))
    }
  }

  /// Counts part of a snapshot or a large entry as progress, unless storing it is likely to fail.
  package mutating func didReceiveData(now: Instant) {
    guard disk.level > .exhausted, !wasLastSnapshotRejected, isStorageWorking(now: now) else {
      return
    }
    serviceMonitor.didReceiveData()
  }

  private func isStorageWorking(now: Instant) -> Bool {
    !writeMonitor.isStalled(for: maxLag, now: now)
  }
}
