import RoostBase
import RoostClientCore
import RoostRaft
import RoostReplica
import RoostWire

/// One run of `kvctl init`, which repeats its request through one node.
private struct InitCommand {
  let client: OperatorClient
  let endpoint: Int
  var request = InitRequest()
}

/// Cluster creation by an operator, and the check that only one cluster results.
extension SimulatedCluster {
  /// Whether the nodes are waiting for an operator to create the cluster.
  var awaitsInit: Bool {
    plan.lifecycle.usesInit && plan.bootstrapMemberCount > 0 && identity == .zero
  }

  /// Requests the creation of the cluster, if necessary, until it exists or the time is `end`.
  func requestCreation(until end: UInt64) {
    guard awaitsInit else { return }
    runInitCommands(on: nodes, until: end) { !awaitsInit }
    guard !awaitsInit else { return }
    hit(backupFile.isEmpty ? .clusterInitialized : .backupStreamed)
  }

  /// Creates the cluster if necessary, and reports a violation if that takes too long.
  func finishCreation() {
    requestCreation(until: now + 2 * Self.drainTimeout)
    if awaitsInit, report.passed { reportViolation("init stalled", "no cluster was created") }
  }

  /// Runs up to three competing init commands, and interrupts some of them.
  ///
  /// A command that has ended is repeated, until `isDone` returns `true` or the time is `end`.
  func runInitCommands(on targets: [SimulatedNode], until end: UInt64, or isDone: () -> Bool) {
    var commands = [InitCommand?](repeating: nil, count: Int(operatorRandom.draw(from: 1...3)))
    var disruptionsLeft = operatorRandom.below(4)
    while report.passed, now < end, !isDone() {
      let slot = Int(operatorRandom.below(UInt64(commands.count)))
      var command = commands[slot] ?? makeInitCommand(for: targets)
      var timeout = SimulationPlan.second + 2 * plan.conditions.slowDelay
      if disruptionsLeft > 0, operatorRandom.chance(1, in: 3) {
        disruptionsLeft -= 1
        hit(.initInterrupted)
        let downtime = operatorRandom.draw(from: 1...200) * SimulationPlan.millisecond
        switch operatorRandom.below(3) {
        // The request is still in flight when the next command sends one.
        case 0: timeout = operatorRandom.draw(from: 1...3000) * 1000
        case 1: restart(targets[Int(operatorRandom.below(UInt64(targets.count)))])
        default:
          let steps = Int(operatorRandom.draw(from: 1...30))
          faults.perform(.powerLossInTurn(node: targets[0].index, steps: steps, downtime: downtime))
        }
      }
      commands[slot] = advance(&command, timeout: timeout) ? command : nil
      run(for: operatorRandom.below(50 * SimulationPlan.millisecond))
    }
  }

  private func makeInitCommand(for targets: [SimulatedNode]) -> InitCommand {
    let endpoint = targets[Int(operatorRandom.below(UInt64(targets.count)))].index
    var command = InitCommand(client: OperatorClient(of: self), endpoint: endpoint)
    // Competing commands may disagree about the nodes that aren't configured as peers.
    for node in targets where operatorRandom.chance(1, in: 2) {
      command.request.members[node.id] = address(of: node.index)
    }
    command.request.backupByteCount = UInt64(backupFile.count)
    return command
  }

  /// Sends a command's next request, and returns whether the command should continue.
  private func advance(_ command: inout InitCommand, timeout: UInt64) -> Bool {
    let kind = CallKind.initialize(endpoint: command.endpoint, command.request)
    guard let bytes = command.client.call(kind, timeout: timeout),
      let reply = try? InitReply(decodingAll: bytes)
    else { return false }
    trace("operator", "init is \(reply.stage), with identity \(reply.identity): \(reply.text)")
    guard reply.stage != .refused, reply.stage != .exists else { return false }
    guard reply.identity != .zero else {
      if reply.text.hasPrefix("another") { hit(.initContended) }
      return true
    }
    if command.endpoint != 0 { hit(.initForwarded) }
    attemptedIdentities.insert(reply.identity)
    command.request.identity = reply.identity
    command.request.offset = reply.offset
    let partSize = min(backupFile.count / Int(operatorRandom.draw(from: 1...8)) + 1, 1 << 16)
    command.request.part =
      reply.stage == .receiving ? Array(backupFile[Int(reply.offset)...].prefix(partSize)) : []
    return true
  }

  /// Records a node's identity, and the members of a cluster that it may have just created.
  func updateIdentity(of node: SimulatedNode, _ process: NodeProcess) {
    let membership = process.withReplica { $0.consensus.membership }
    if node.identity == .zero, node.hasTemporaryDisk {
      listedIncarnations.formUnion(membership.members.map(\.incarnation))
    }
    node.identity = membership.identity
  }

  /// Checks that all nodes with durable data have the same identity, and that it is a new one.
  func checkIdentity(of node: SimulatedNode) {
    let actual = node.identity
    // A founder that loses power before its first sync draws another identity.
    guard actual != identity, actual != .zero, node.durability.durableEnd != .start else { return }
    if identity != .zero {
      reportViolation("two clusters", "node \(node.id) has identity \(actual), not \(identity)")
    } else if actual == origin?.formerIdentity {
      reportViolation("identity reused", "the restored cluster has the old identity \(actual)")
    } else if awaitsInit, !attemptedIdentities.contains(actual) {
      reportViolation("unrequested cluster", "no operator was told about identity \(actual)")
    }
    identity = actual
  }
}
