/// A fault scheduled at a specific time in a run.
package struct Fault: Equatable, Sendable {
  /// The injection time, in nanoseconds of global simulation time.
  package let time: UInt64
  package let action: FaultAction

  package init(time: UInt64, action: FaultAction) {
    self.time = time
    self.action = action
  }
}

/// A fault that the simulator can inject.
///
/// Node indexes are zero-based, and durations are in nanoseconds.
package enum FaultAction: Equatable, Sendable {
  /// Cuts power to a node, losing an arbitrary subset of its unsynced writes.
  case powerLoss(node: Int, downtime: UInt64)
  /// Kills a node's process.
  ///
  /// Writes that were already submitted to the kernel can still reach the disk.
  case kill(node: Int, downtime: UInt64)
  /// Shuts a node down gracefully, and restarts it `downtime` after it has exited.
  case shutdown(node: Int, downtime: UInt64)
  /// Cuts power in the middle of a turn, after the given number of server steps.
  case powerLossInTurn(node: Int, steps: Int, downtime: UInt64)
  /// Suspends a node's process and later resumes it.
  case pause(node: Int, duration: UInt64)
  /// Partitions some nodes from the rest, placing each client on a random side.
  case partition(side: [Int], duration: UInt64)
  /// Partitions the leader, the given nodes, and about half of the clients from the rest.
  case leaderPartition(with: [Int], duration: UInt64)
  /// Suspends the leader's process and later resumes it.
  case leaderPause(duration: UInt64)
  /// Blocks traffic between two nodes in one direction only.
  case oneWayPartition(from: Int, to: Int, duration: UInt64)
  /// Blocks traffic between two nodes, which can both still reach all other hosts.
  case partialPartition(node: Int, other: Int, duration: UInt64)
  /// Repeatedly isolates and reconnects a node.
  case flapping(node: Int, times: Int, period: UInt64)
  /// Temporarily overrides the network's loss, delay, and duplication settings.
  case badNetwork(NetworkConditions, duration: UInt64)
  /// Resets all of a node's connections.
  case resetConnections(node: Int)
  /// Resets the leader's connections with the given nodes, and refuses their new ones.
  ///
  /// If `isTwoWay` is set, the leader's new connections to those nodes are refused too.
  case rejectingFirewall(nodes: [Int], isTwoWay: Bool, duration: UInt64)
  /// Gives nodes a hint that their leader has failed, without affecting the leader or the network.
  case falseFailureHint(nodes: [Int])
  /// Moves a node's clock forward.
  case clockJump(node: Int, by: UInt64)
  /// Sets a node's clock drift, in parts per million.
  case clockDrift(node: Int, drift: Int64)
  /// Multiplies write and sync latency by `factor`.
  case slowDisk(node: Int, factor: UInt64, duration: UInt64)
  /// Fails the next log write.
  case writeFailure(node: Int)
  /// Fails a background disk operation after the given number of operations succeed.
  case operationFailure(node: Int, after: Int)
  /// Limits the disk's free space to `freeBytes`.
  case fullDisk(node: Int, freeBytes: Int, duration: UInt64)
  /// Makes the next fsync of a new snapshot report success without persisting anything.
  case droppedSync(node: Int)
  /// Makes the next `count` log reads for lagging followers return corrupt data or fail.
  case badReads(node: Int, count: Int)
  /// Cuts power and corrupts the disk in a way that `seed` determines.
  case bitRot(node: Int, seed: UInt64, downtime: UInt64)
  /// Restarts a node with one snapshot or segment file missing.
  ///
  /// The file is then put back, and the node restarts a second time.
  case missingFile(node: Int, seed: UInt64, downtime: UInt64)
  /// Replaces a node's disk with an empty one.
  case diskLoss(node: Int, downtime: UInt64)
  /// Stops a node to back up its data directory, and later stops it again to restore the backup.
  case staleBackup(node: Int, downtime: UInt64)
  /// Cuts power, then cuts it again after the given number of disk operations during startup.
  case powerLossAtStart(node: Int, operations: Int, downtime: UInt64)
  /// Adds latency to the link from one node to another.
  case slowLink(from: Int, to: Int, delay: UInt64, duration: UInt64)
  /// Injects random bytes into the connection from one node to another.
  case garbage(from: Int, to: Int, seed: UInt64)
  /// Asks the leader to transfer leadership.
  case leadershipTransfer
  /// Changes the target membership to exactly these voters and learners.
  case membershipChange(voters: [Int], learners: [Int])
  /// Kills and restarts a client process.
  case clientCrash(client: Int)
  /// Stalls all disk I/O on a node, or on the leader if `node` is `nil`.
  case diskStall(node: Int?, duration: UInt64)
  /// Simulates CPU contention by delaying a node's wakeups by up to `delay`.
  case cpuContention(node: Int, delay: UInt64, duration: UInt64)
  /// Injects a fault into each of the next `times` nodes that reach a mark, at that moment.
  case triggered(by: CoverageMark, TriggeredFault, times: Int, duration: UInt64)
}

/// A fault whose node and time are determined by the run instead of the plan.
package enum TriggeredFault: Equatable, Sendable {
  /// Cuts power after the given number of server steps.
  case powerLoss(steps: Int)
  case kill
  case isolation
  case pause
  case diskStall

  func action(on node: Int, for duration: UInt64) -> FaultAction {
    switch self {
    case .powerLoss(let steps): .powerLossInTurn(node: node, steps: steps, downtime: duration)
    case .kill: .kill(node: node, downtime: duration)
    case .isolation: .partition(side: [node], duration: duration)
    case .pause: .pause(node: node, duration: duration)
    case .diskStall: .diskStall(node: node, duration: duration)
    }
  }
}

extension FaultAction {
  /// The name used for this kind of fault in reports.
  package var kind: String {
    switch self {
    case .powerLoss: "power loss"
    case .kill: "kill"
    case .shutdown: "shutdown"
    case .powerLossInTurn: "power loss mid-turn"
    case .pause: "pause"
    case .partition: "partition"
    case .leaderPartition: "leader partition"
    case .leaderPause: "leader paused"
    case .oneWayPartition: "one-way partition"
    case .partialPartition: "partial partition"
    case .flapping: "flapping"
    case .badNetwork: "bad network"
    case .resetConnections: "connection reset"
    case .rejectingFirewall: "rejecting firewall"
    case .falseFailureHint: "false failure hint"
    case .clockJump: "clock jump"
    case .clockDrift: "clock drift"
    case .slowDisk: "slow disk"
    case .writeFailure: "write failure"
    case .operationFailure: "disk operation failure"
    case .fullDisk: "full disk"
    case .droppedSync: "dropped fsync"
    case .badReads: "bad reads"
    case .bitRot: "bit rot"
    case .missingFile: "missing file"
    case .diskLoss: "disk loss"
    case .staleBackup: "stale backup"
    case .powerLossAtStart: "power loss during startup"
    case .slowLink: "slow link"
    case .garbage: "garbage"
    case .leadershipTransfer: "leadership transfer"
    case .membershipChange: "membership change"
    case .clientCrash: "client crash"
    case .diskStall: "disk stall"
    case .cpuContention: "CPU contention"
    case .triggered: "trigger"
    }
  }
}

extension FaultAction: CustomStringConvertible {
  package var description: String {
    switch self {
    case .powerLoss(let node, let downtime):
      "node \(node + 1) loses power for \(milliseconds(downtime))"
    case .kill(let node, let downtime):
      "node \(node + 1) is killed and restarts after \(milliseconds(downtime))"
    case .shutdown(let node, let downtime):
      "node \(node + 1) shuts down and restarts after \(milliseconds(downtime))"
    case .powerLossInTurn(let node, let steps, let downtime):
      "node \(node + 1) will lose power \(steps) steps from now, for \(milliseconds(downtime))"
    case .pause(let node, let duration): "node \(node + 1) is paused for \(milliseconds(duration))"
    case .partition(let side, let duration):
      "nodes \(side.map { $0 + 1 }) are partitioned from the rest for \(milliseconds(duration))"
    case .oneWayPartition(let from, let to, let duration):
      "traffic from node \(from + 1) to node \(to + 1) is blocked for \(milliseconds(duration))"
    case .partialPartition(let node, let other, let duration):
      "nodes \(node + 1) and \(other + 1) can't reach each other for \(milliseconds(duration))"
    case .flapping(let node, let times, let period):
      "node \(node + 1) is isolated \(times) times for \(milliseconds(period)) each"
    case .badNetwork(let conditions, let duration):
      "network is degraded for \(milliseconds(duration)): \(conditions)"
    case .resetConnections(let node): "all connections on node \(node + 1) are reset"
    case .clockJump(let node, let offset):
      "clock on node \(node + 1) jumps by \(milliseconds(offset))"
    case .clockDrift(let node, let drift): "clock on node \(node + 1) drifts by \(drift) ppm"
    case .slowDisk(let node, let factor, let duration):
      "disk on node \(node + 1) is \(factor) times slower for \(milliseconds(duration))"
    case .writeFailure(let node): "next log write on node \(node + 1) fails"
    case .clientCrash(let client): "client \(client + 1) crashes and restarts"
    default: remainingCaseDescription
    }
  }
}

extension FaultAction {
  fileprivate var remainingCaseDescription: String {
    switch self {
    case .operationFailure(let node, let operationCount):
      "disk I/O on node \(node + 1) fails after \(operationCount) more operations"
    case .fullDisk(let node, let freeBytes, let duration):
      "disk on node \(node + 1) has \(freeBytes) bytes left for \(milliseconds(duration))"
    case .droppedSync(let node): "next snapshot fsync on node \(node + 1) is silently dropped"
    case .badReads(let node, let count):
      "next \(count) log reads on node \(node + 1) fail or return corrupt data"
    case .bitRot(let node, _, let downtime):
      "node \(node + 1) loses power for \(milliseconds(downtime)), and its disk is corrupted"
    case .missingFile(let node, _, let downtime):
      "node \(node + 1) loses power for \(milliseconds(downtime)) and restarts with a file missing"
    case .diskLoss(let node, let downtime):
      """
      node \(node + 1) loses its disk and restarts with an empty one after \
      \(milliseconds(downtime))
      """
    case .staleBackup(let node, _):
      "data directory on node \(node + 1) is backed up, or restored from a stale backup"
    case .powerLossAtStart(let node, let operations, let downtime):
      "node \(node + 1) loses power for \(milliseconds(downtime)), and again after"
        + " \(operations) disk operations during startup"
    case .slowLink(let from, let to, let delay, let duration):
      "latency from node \(from + 1) to node \(to + 1) increases by \(milliseconds(delay))"
        + " for \(milliseconds(duration))"
    case .garbage(let from, let to, _):
      "node \(to + 1) receives random bytes from node \(from + 1)"
    case .leaderPartition(let reachableNodes, let duration):
      "leader can reach only nodes \(reachableNodes.map { $0 + 1 }) for \(milliseconds(duration))"
    case .leaderPause(let duration): "leader is paused for \(milliseconds(duration))"
    case .rejectingFirewall(let nodes, let isTwoWay, let duration):
      "connections from \(isTwoWay ? "and to " : "")nodes \(nodes.map { $0 + 1 }) are refused at"
        + " the leader for \(milliseconds(duration))"
    case .falseFailureHint(let nodes): "nodes \(nodes.map { $0 + 1 }) get a false failure hint"
    case .leadershipTransfer: "leadership transfer is requested"
    case .diskStall(let node, let duration):
      "disk on \(node.map { "node \($0 + 1)" } ?? "leader") stalls for \(milliseconds(duration))"
    case .cpuContention(let node, let delay, let duration):
      "node \(node + 1) has scheduling delays of up to \(milliseconds(delay))"
        + " for \(milliseconds(duration))"
    case .membershipChange(let voters, let learners):
      "target membership: voters \(voters.map { $0 + 1 }), learners \(learners.map { $0 + 1 })"
    case .triggered(let mark, let fault, let times, let duration):
      "next \(times) of '\(mark.rawValue)' cause \(fault) for \(milliseconds(duration))"
    default: kind
    }
  }
}

/// Formats a duration in whole milliseconds.
func milliseconds(_ nanoseconds: UInt64) -> String { "\(nanoseconds / 1_000_000) ms" }

/// The latency, bandwidth, and error rates of the simulated network.
package struct NetworkConditions: Equatable, Sendable, CustomStringConvertible {
  /// The one-way packet latency, in nanoseconds.
  package var delay: ClosedRange<UInt64> = 100_000...1_000_000
  /// The packet loss rate, per thousand packets.
  package var lossPermille: UInt64 = 0
  package var duplicationPermille: UInt64 = 0
  /// The number of packets per thousand that take up to ``slowDelay`` and arrive out of order.
  package var slowPermille: UInt64 = 0
  package var slowDelay: UInt64 = 1_000_000_000
  /// The number of chunks per thousand that arrive with a flipped bit.
  package var corruptionPermille: UInt64 = 0
  /// Whether ordinary latency jitter can reorder packets.
  package var allowsReordering = false
  /// The bandwidth in each direction, in bytes per second, or `nil` if unlimited.
  package var bandwidth: UInt64?

  package var description: String {
    """
    delay \(delay.lowerBound / 1000)-\(delay.upperBound / 1000) us, \
    per 1000 packets: \(lossPermille) lost, \(duplicationPermille) duplicated, \
    \(slowPermille) delayed, \(corruptionPermille) corrupted
    """
  }
}
