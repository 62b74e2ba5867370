import RoostWire
import RoostBase
import RoostClientCore
import RoostJournal
import RoostRaft
import RoostReplica
import RoostServer
import RoostStore

/// Checks of what is inside: disks behind words, logs of leaders, memory, and what clients believe.
extension SimulatedCluster {
  func check(_ write: Write, of node: SimulatedNode, _ life: NodeProcess) {
    let (term, end) = life.withReplica { ($0.consensus.term, $0.consensus.lastPosition) }
    if let problem = node.durability.willWrite(write, in: term, endingAt: end) {
      reportViolation("goes back on its word", "node \(node.id) \(problem)")
    }
    guard let first = write.entries.first?.index else { return }
    let before = LogIndex(first.rawValue - 1)
    let behind = life.withReplica { $0.consensus.term(at: before) }
    if let problem = checker.willWrite(write.entries, behind: behind, at: now) {
      reportViolation("logs do not match", "node \(node.id): \(problem)")
    }
  }

  func checkLeader(_ node: SimulatedNode, _ life: NodeProcess, _ term: Term) {
    life.ledIn = term
    if let problem = checker.recordLeader(node.id, in: term) {
      reportViolation("two leaders", problem)
    }
    if let problem = node.durability.checkLeadership(of: node.id, in: term) {
      reportViolation("not on the disk", "node \(node.id) \(problem)")
    }
    let problem = life.withReplica { replica in
      checker.checkLeader(in: term, from: replica.consensus.firstIndex) { index in
        replica.consensus.term(at: index)
      }
    }
    if let problem { reportViolation("incomplete leader", "node \(node.id) \(problem)") }
  }

  func checkMemory(_ node: SimulatedNode, _ life: NodeProcess) {
    var load = life.withReplica {
      MemoryChecker.Load(
        uncommittedBytes: $0.consensus.isEstablished ? $0.consensus.uncommittedByteCount : 0,
        watches: $0.watchCount
      )
    }
    var watched = 0
    for (token, connection) in life.connections where connection.opener.place >= plan.nodeCount {
      load.pendingResponses = max(load.pendingResponses, connection.pendingResponses.count)
      let unsent = life.withServer { $0.pendingByteCount(on: ConnectionID(token: token)) }
      load.unsentBytes = max(load.unsentBytes, unsent + connection.down.waitingByteCount)
      if connection.hasWatches {
        let client = connection.opener.place - plan.nodeCount
        watched +=
          client < clients.count ? clients[client].plan.watches * NativeClientDriver.readerLimit : 1
      }
    }
    // A client that gave a watch up for another had both for a moment.
    let bounds = MemoryChecker.Bounds(
      uncommittedBytes: plan.settings.uncommittedByteLimit + plan.journal.payloadLimit + 65_536,
      watches: 2 * watched
    )
    if let problem = MemoryChecker.check(load, bounds) {
      reportViolation("memory without bound", "node \(node.id) \(problem)")
    }
  }

  /// What clients believe to have they have: sessions with their locks, and leases.
  ///
  /// It stands on the rates of clocks, so not where they leap.
  func checkClientAssumptions() {
    guard checker.checksTime else { return }
    for client in clients {
      guard let problem = invalidAssumption(of: client, &client.machine, &checker) else { continue }
      reportViolation("false belief", "client \(client.number + 1)\(problem)")
    }
  }

  /// What a client believes to have and does not; machine and checker stay as they are, and are looked at where they lie.
  private func invalidAssumption(
    of client: SimulatedClient,
    _ machine: inout ClientMachine,
    _ checker: inout ClusterChecker
  ) -> String? {
    let local = client.now(now)
    if let session = machine.openSession,
      let problem = checker.checkAssumedValidity(
        in: session.rawValue,
        until: machine.validityDeadline,
        at: local
      )
    {
      return ": session \(problem)"
    }
    for token in client.knownTokens where machine.holds(token) {
      if let problem = checker.checkHold(of: token) { return " \(problem)" }
    }
    for lease in client.keptLeases {
      let until = machine.leaseValidityDeadline(lease)
      if let problem = checker.checkAssumedValidity(in: lease, until: until, at: local) {
        return ": lease \(problem)"
      }
    }
    return nil
  }

  /// What a client is told to have lost it has lost.
  func checkLoss(of id: UInt64, _ what: String, _ client: SimulatedClient) {
    guard checker.locks.lives(id, at: checker.oracle.time) else { return }
    reportViolation("false loss", "client \(client.number + 1) is told that \(what) \(id) is over")
  }
}
