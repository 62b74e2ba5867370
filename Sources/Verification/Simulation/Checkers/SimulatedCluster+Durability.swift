import RoostWire
import RoostBase
import RoostClientCore
import RoostJournal
import RoostRaft
import RoostReplica
import RoostServer
import RoostStore

/// White-box checks of durability, leader logs, memory usage, and client state.
extension SimulatedCluster {
  func check(_ write: Write, of node: SimulatedNode, _ process: NodeProcess) {
    let (term, end) = process.withReplica { ($0.consensus.term, $0.consensus.lastPosition) }
    if let problem = node.durability.willWrite(write, in: term, endingAt: end) {
      reportViolation("durable state reverted", "node \(node.id) \(problem)")
    }
    for membership in write.entries.compactMap(\.membership) {
      listedIncarnations.formUnion(membership.members.map(\.incarnation))
    }
    guard let first = write.entries.first?.index, !isInSecondCluster(node) else { return }
    let previousIndex = LogIndex(first.rawValue - 1)
    let previousTerm = process.withReplica { $0.consensus.term(at: previousIndex) }
    if let problem = checker.willWrite(write.entries, after: previousTerm, at: now) {
      reportViolation("logs do not match", "node \(node.id): \(problem)")
    }
  }

  /// Checks that a node has recovered everything that it had synced, unless its disk is damaged.
  ///
  /// The entries that it has replayed must be committed.
  func checkStart(of node: SimulatedNode, _ process: NodeProcess, from state: InitialState) {
    if let reason = node.durability.didStart(state) {
      reportViolation("durable state lost", "node \(node.id) \(reason)")
    } else if process.lastPositionBeforeCorruption != .start, !node.disk.isDamaged {
      reportViolation("durable state lost", "node \(node.id) lost entries on an intact disk")
    } else if node.originalFiles != nil {
      reportViolation("stale backup", "node \(node.id) started from a stale data directory")
    } else if process.checkedIndex > checker.commitIndex, !isInSecondCluster(node) {
      let text = "replayed entry \(process.checkedIndex), but \(checker.commitIndex) is committed"
      reportViolation("early commit", "node \(node.id) \(text)")
    }
  }

  func checkLeader(_ node: SimulatedNode, _ process: NodeProcess, _ term: Term) {
    process.checkedLeaderTerm = term
    process.checkedCommitIndex = process.withReplica { $0.consensus.commitIndex }
    if let problem = checker.recordLeader(node.id, in: term) {
      reportViolation("two leaders", problem)
    }
    if let problem = node.durability.checkLeadership(of: node.id, in: term) {
      reportViolation("not durable", "node \(node.id) \(problem)")
    }
    let problem = process.withReplica { replica in
      checker.checkLeader(in: term, from: replica.consensus.firstIndex) { index in
        replica.consensus.term(at: index)
      }
    }
    if let problem { reportViolation("incomplete leader", "node \(node.id) \(problem)") }
  }

  /// Checks that a leader advances its commit index only to entries of its own term (Raft §5.4.2).
  func checkCommitIndex(_ node: SimulatedNode, _ process: NodeProcess, _ term: Term) {
    let index = process.withReplica { $0.consensus.commitIndex }
    guard index > process.checkedCommitIndex else { return }
    process.checkedCommitIndex = index
    guard process.withReplica({ $0.consensus.term(at: index) }) != term else { return }
    reportViolation("early commit", "node \(node.id) committed entry \(index) of an earlier term")
  }

  func checkMemory(_ node: SimulatedNode, _ process: NodeProcess) {
    var usage = process.withReplica {
      MemoryChecker.Usage(
        uncommittedBytes: $0.consensus.isEstablished ? $0.consensus.uncommittedByteCount : 0,
        watches: $0.watchCount
      )
    }
    var maxWatches = 0
    for (token, connection) in process.connections where connection.initiator.host >= plan.nodeCount
    {
      usage.pendingResponses = max(usage.pendingResponses, connection.pendingResponses.count)
      let unsent = process.withServer { $0.pendingByteCount(on: ConnectionID(token: token)) }
      usage.unsentBytes = max(usage.unsentBytes, unsent + connection.downstream.pendingByteCount)
      if connection.hasWatches {
        let client = connection.initiator.host - plan.nodeCount
        maxWatches +=
          client < clients.count
          ? clients[client].plan.watchCount * NativeClientDriver.maxDuplicateWatches : 1
      }
    }
    // A client that replaces a watch briefly has both the old and the new one.
    let bounds = MemoryChecker.Bounds(
      uncommittedBytes: plan.settings.uncommittedByteLimit + plan.journal.payloadLimit + 65_536,
      watches: 2 * maxWatches + externalWatchCount
    )
    if let problem = MemoryChecker.check(usage, bounds) {
      reportViolation("memory limit exceeded", "node \(node.id) \(problem)")
    }
  }

  /// Checks that the sessions, locks, and leases that clients consider valid haven't expired.
  ///
  /// This relies on bounded clock drift, so it is skipped if clocks can jump.
  func checkClientAssumptions() {
    guard checker.checksTime else { return }
    for client in clients {
      guard let problem = invalidAssumption(of: client, &client.machine, &checker) else { continue }
      reportViolation("invalid client state", "client \(client.index + 1)\(problem)")
    }
  }

  /// Returns a violation if the client relies on an expired session, lock, or lease.
  ///
  /// `machine` and `checker` are `inout` only to avoid copies.
  private func invalidAssumption(
    of client: SimulatedClient,
    _ machine: inout ClientMachine,
    _ checker: inout ClusterChecker
  ) -> String? {
    let localTime = client.now(now)
    // A restore ends sessions early. It delays their locks instead, which `LockModel` checks.
    let isFormerSession = client.formerSession != nil && machine.openSession == client.formerSession
    if let session = machine.openSession, !isFormerSession,
      let problem = checker.checkAssumedValidity(
        in: session.rawValue,
        until: machine.validityDeadline,
        at: localTime
      )
    {
      return ": session \(problem)"
    }
    for token in client.knownTokens where machine.holds(token) && !isFormerSession {
      if let problem = checker.checkOwnership(of: token) { return " \(problem)" }
    }
    for lease in client.keepAliveLeases {
      let deadline = machine.leaseValidityDeadline(lease)
      if let problem = checker.checkAssumedValidity(in: lease, until: deadline, at: localTime) {
        return ": lease \(problem)"
      }
    }
    return nil
  }

  /// Checks that a session or lease reported as lost has really ended.
  func checkLoss(of id: UInt64, _ kind: String, _ client: SimulatedClient) {
    guard checker.locks.isActive(id, at: checker.oracle.time) else { return }
    reportViolation("spurious loss", "client \(client.index + 1) lost unexpired \(kind) \(id)")
  }

  /// Checks that a grant reported as revoked has really lost a lock.
  func checkRevocation(of token: UInt64, _ client: SimulatedClient) {
    guard checker.locks.isIntact(token, at: checker.oracle.time.rawValue) else { return }
    reportViolation("spurious loss", "client \(client.index + 1) lost unrevoked grant \(token)")
  }
}
