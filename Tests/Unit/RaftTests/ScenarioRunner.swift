import RoostBase
import RoostRaft

/// Runs scenario directives against a ``RaftCluster``.
///
///     cluster 3 [tiny]              Bootstrap voters 1-3 with a fixed election timeout.
///     cluster 3 randomized          Bootstrap with randomized election timeouts.
///     priority 1 2                  Set node priorities, in order, for the next `cluster`.
///     node 4 [2]                    Add an empty node 4 [with incarnation 2].
///     timeout 1                     Expire node 1's timer.
///     tick 1 | wait 50 | run 500    Tick node 1 | advance the clock (ms) | run all nodes (ms).
///     pause 1300                    Advance the clock (ms) with all nodes descheduled.
///     sync 1                        Complete node 1's oldest write.
///     deliver 1 2 | drop | repeat   Deliver | drop | duplicate the oldest message from 1 to 2.
///     drop all                      Drop all in-flight messages.
///     settle [without 3 4]          Deliver and sync until idle [isolating nodes 3 and 4].
///     propose 1 x | read 1 7        Propose payload x | start a read with ID 7.
///     change 1 1 2 4 l5             Have node 1 make 1, 2, and 4 voters and 5 a learner.
///     transfer 1 2 | resign 1       Transfer leadership from 1 to 2 | step down.
///     partition 1 3 | heal          Disconnect nodes 1 and 3 | restore all links.
///     snapshot 1 2 | trim 1 0       Snapshot, retaining 2 entries | trim the in-memory log.
///     unreadable 1                  Make node 1's log reads from disk fail.
///     crash 1 | restart 1           Lose unsynced writes and any partial snapshot | start again.
///     time 1                        Print node 1's cluster time.
///     corrupt 1 2                   Lose the entries after index 2, recording the old log end.
///     status | log 1 | wire | check Print node states | a log | in-flight messages | violations.
///     quietly ...                   Run a directive without printing its output.
struct ScenarioRunner {
  private var cluster = RaftCluster()
  private var priorities: [UInt8] = []
  /// The pairs of nodes whose messages are dropped during `settle` and `run`.
  private var partitions: Set<Set<NodeID>> = []
  #if INJECTED_BUGS
  /// A bug to inject into every node, to check that a scenario detects it.
  var bug: ConsensusBug?
  #endif

  mutating func perform(_ line: String) -> [String] {
    var arguments = line.split(separator: " ").map(String.init)
    guard let command = arguments.first else { return [] }
    arguments.removeFirst()
    if command == "quietly" {
      _ = perform(arguments.joined(separator: " "))
      return []
    }
    cluster.trace = []
    let output = perform(command, arguments)
    return (cluster.trace ?? []) + output
  }

  private mutating func perform(_ command: String, _ arguments: [String]) -> [String] {
    let numbers = arguments.compactMap { UInt64($0) }
    let first = NodeID(numbers.first ?? 0)
    switch command {
    case "priority": priorities = numbers.map { UInt8($0) }
    case "cluster": bootstrap(Int(numbers.first ?? 0), arguments)
    case "node":
      let incarnation = Incarnation(numbers.count > 1 ? numbers[1] : 0)
      cluster.crash(first, keeping: .nothing)
      cluster.add(first, SnapshotMetadata(bootstrap: .none), incarnation: incarnation)
    case "timeout": cluster.expireTimer(first)
    case "tick": cluster.tick(first)
    case "wait": cluster.now = cluster.now.advanced(by: .milliseconds(Int64(numbers.first ?? 0)))
    case "pause": pause(for: .milliseconds(Int64(numbers.first ?? 0)))
    case "run":
      let partitions = partitions
      cluster.run(for: .milliseconds(Int64(numbers.first ?? 0))) {
        partitions.contains([$0.sender, $0.recipient])
      }
    case "partition": partitions.insert([first, NodeID(numbers.count > 1 ? numbers[1] : 0)])
    case "heal": partitions = []
    case "sync": cluster.sync(first)
    case "settle": settle(without: numbers.map { NodeID($0) })
    case "crash": cluster.crash(first, keeping: .nothing)
    case "restart": cluster.restart(first)
    case "deliver", "drop", "repeat": return routeMessage(command, arguments, numbers)
    case "status", "log", "wire", "check", "progress": return inspect(command, first)
    default: return runNodeCommand(command, first, Array(arguments.dropFirst()))
    }
    return []
  }

  private mutating func bootstrap(_ count: Int, _ arguments: [String]) {
    var settings = arguments.contains("tiny") ? RaftConfiguration.tiny : RaftConfiguration()
    if !arguments.contains("randomized") {
      settings.electionTimeout = .milliseconds(300) ... .milliseconds(300)
    }
    cluster = RaftCluster(settings: settings)
    cluster.trace = []
    let members = (1...count).map { id in
      Member(NodeID(UInt64(id)), priority: id <= priorities.count ? priorities[id - 1] : 1)
    }
    priorities = []
    partitions = []
    let metadata = SnapshotMetadata(bootstrap: Membership(bootstrap: members))
    #if INJECTED_BUGS
    cluster.bug = bug
    #endif
    for member in members { cluster.add(member.id, metadata) }
  }

  private mutating func pause(for duration: Duration) {
    cluster.now = cluster.now.advanced(by: duration)
    let now = cluster.now
    for id in cluster.nodes.map(\.id) {
      cluster.withNode(id) { core, _ in core.didRunLate(by: duration, now: now) }
    }
  }

  private mutating func settle(without isolated: [NodeID]) {
    let partitions = partitions
    cluster.settle {
      isolated.contains($0.sender) || isolated.contains($0.recipient)
        || partitions.contains([$0.sender, $0.recipient])
    }
  }

  private mutating func routeMessage(
    _ command: String,
    _ arguments: [String],
    _ numbers: [UInt64]
  ) -> [String] {
    if arguments == ["all"] {
      cluster.inFlightPackets = []
      return []
    }
    guard numbers.count == 2,
      let index = cluster.inFlightPackets.firstIndex(where: {
        $0.sender.rawValue == numbers[0] && $0.recipient.rawValue == numbers[1]
      })
    else { return ["no such message"] }
    let packet =
      command == "repeat"
      ? cluster.inFlightPackets[index] : cluster.inFlightPackets.remove(at: index)
    if command != "drop" { cluster.deliver(packet) }
    return []
  }

  // MARK: Node commands

  private mutating func runNodeCommand(
    _ command: String,
    _ node: NodeID,
    _ arguments: [String]
  ) -> [String] {
    if command == "corrupt" { return corruptLog(node, arguments) }
    let now = cluster.now
    let number = arguments.first.flatMap { UInt64($0) }
    switch command {
    case "propose":
      let payload = [UInt8](arguments.joined(separator: " ").utf8)
      return attempt(on: node) { core, effects in
        do throws(ProposalError) { _ = try core.propose(payload, now: now, into: &effects) } catch {
          return "\(error)"
        }
        return nil
      }
    case "read":
      let id = ReadID(number ?? 0)
      cluster.checker.didBeginRead(id, at: node)
      cluster.withNode(node) { $0.read(id, now: now, into: &$1) }
    case "change": return changeMembership(node, arguments)
    case "transfer":
      return attempt(on: node) { core, effects in
        let target = number.map { NodeID($0) }
        do throws(LeadershipTransferError) {
          try core.transferLeadership(to: target, now: now, into: &effects)
        } catch { return "\(error)" }
        return nil
      }
    case "time":
      let time = cluster.withNode(node) { core, _ in core.clusterTime(now: now) }
      return ["\((time?.rawValue ?? 0) / 1_000_000) ms"]
    case "resign": cluster.withNode(node) { $0.stepDown(now: now, into: &$1) }
    case "snapshot": cluster.saveSnapshot(node, keeping: number ?? 0)
    case "unreadable":
      guard let slot = cluster.slot(node) else { return ["no such node"] }
      cluster.nodes[slot].disk.canReadLog = false
    case "trim":
      cluster.withNode(node) { core, _ in
        core.trimLog(keeping: Int(number ?? 0), through: core.commitIndex, now: now)
      }
    default: return ["unknown directive"]
    }
    return []
  }

  private mutating func corruptLog(_ node: NodeID, _ arguments: [String]) -> [String] {
    guard let slot = cluster.slot(node),
      let lastValidIndex = arguments.first.flatMap({ UInt64($0) })
    else {
      return ["no such node"]
    }
    cluster.nodes[slot].disk.lastPositionBeforeCorruption =
      cluster.nodes[slot].disk.entries.last?.position ?? .start
    cluster.nodes[slot].disk.entries.removeAll { $0.index.rawValue > lastValidIndex }
    return []
  }

  private mutating func attempt(
    on node: NodeID,
    _ input: (inout Consensus, inout Effects) -> String?
  ) -> [String] {
    guard let rejection = cluster.withNode(node, input) else { return ["\(node) is down"] }
    return rejection.map { ["rejected: \($0)"] } ?? []
  }

  private mutating func changeMembership(_ node: NodeID, _ arguments: [String]) -> [String] {
    let now = cluster.now
    var version: UInt64?
    var members: [Member] = []
    for argument in arguments {
      if argument.hasPrefix("if") {
        version = UInt64(argument.dropFirst(2))
      } else if let id = UInt64(argument.drop { $0 == "l" }), let slot = cluster.slot(NodeID(id)) {
        let targetRole: TargetRole = argument.hasPrefix("l") ? .learner : .voter
        let incarnation = cluster.nodes[slot].disk.incarnation
        let existing = cluster.nodes.compactMap(\.core).first { $0.id == node }?.membership[
          NodeID(id)
        ]
        members.append(
          existing.map { member in
            var member = member
            member.targetRole = targetRole
            return member
          } ?? Member(NodeID(id), targetRole: targetRole, incarnation: incarnation)
        )
      }
    }
    return attempt(on: node) { core, effects in
      do throws(MembershipChangeError) {
        try core.changeMembership(
          to: members,
          ifVersion: version ?? core.membership.version,
          now: now,
          into: &effects
        )
      } catch { return "\(error)" }
      return nil
    }
  }

  // MARK: Inspection

  private func inspect(_ command: String, _ node: NodeID) -> [String] {
    switch command {
    case "status": return cluster.nodes.map(status)
    case "log":
      guard let slot = cluster.slot(node), let core = cluster.nodes[slot].core else {
        return ["down"]
      }
      var entries: [LogEntry] = []
      var index = core.firstIndex
      while let entry = core.entry(at: index) {
        entries.append(entry)
        index = LogIndex(index.rawValue + 1)
      }
      return ["from \(core.firstIndex): \(TraceFormatter.format(entries))"]
    case "wire":
      return cluster.inFlightPackets.map {
        "\($0.sender) -> \($0.recipient): \(TraceFormatter.format($0.message))"
      }
    case "progress":
      guard let slot = cluster.slot(node), let core = cluster.nodes[slot].core else {
        return ["down"]
      }
      return core.memberStatus.map { "\($0.id): match \($0.match), next \($0.next)" }
    default: return [cluster.violation ?? "safe"]
    }
  }

  private func status(_ node: RaftCluster.Node) -> String {
    guard let core = node.core else { return "\(node.id): down" }
    let vote = core.vote == .zero ? "" : ", voted for \(core.vote)"
    let leader = core.leader == .zero ? "" : ", leader \(core.leader)"
    return
      "\(node.id): \(core.role.rawValue) in term \(core.term)\(core.isLeader ? "" : leader)\(vote)"
      + ", last \(TraceFormatter.format(core.lastPosition)), durable \(core.durableIndex)"
      + ", committed \(core.commitIndex)"
  }
}
