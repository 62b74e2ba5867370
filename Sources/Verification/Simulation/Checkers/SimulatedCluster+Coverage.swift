import RoostBase
import RoostClientCore
import RoostJournal
import RoostRaft
import RoostReplica
import RoostStore
import RoostWire

/// Rare situations, noted where they show.
extension SimulatedCluster {
  func recordStartCoverage(_ node: SimulatedNode, _ life: NodeProcess, _ recovered: RecoveryResult)
  {
    let last = life.withReplica { $0.consensus.lastIndex }
    life.lastStaged = last
    if recovered.snapshot != nil { hit(.startFromSnapshot) }
    life.begunBefore = recovered.incoming?.snapshot
    if recovered.incoming != nil { hit(.startWithPartOfSnapshot) }
    if last < node.lastIndexAtEnd { hit(.entriesLost) }
    if recovered.hardState.vote != .zero { hit(.voteKept) }
    if node.wasLeaderIn != .zero, node.wasLeaderIn == recovered.hardState.term {
      hit(.restartDuringTerm)
    }
    for finding in recovered.findings {
      if case .tornTail = finding { hit(.tornTail) }
    }
  }

  func recordCoverage(_ change: LeaderReport, of node: SimulatedNode, _ life: NodeProcess) {
    switch (life.role, change.role) {
    case (_, .leader):
      hit(.leaderElected)
      let next = life.withReplica { $0.consensus.entry(at: $0.consensus.commitIndex.next) }
      if let next, next.term < change.term { hit(.openingOverOlderTerm) }
      let leaders = nodes.count { $0.process?.withReplica { $0.consensus.isLeader } == true }
      if leaders > 1 { hit(.concurrentLeaders) }
    case (.leader, _):
      hit(.leaderDeposed)
      hit(change.term == life.term ? .leaderWithoutQuorum : .staleLeaderReturns)
    case (.candidate, .candidate), (.candidate, .preCandidate): hit(.splitVote)
    default: break
    }
    life.role = change.role
    life.term = change.term
  }

  func recordCoverage(_ write: Write, of node: SimulatedNode, _ life: NodeProcess) {
    if let first = write.truncateFrom, first <= life.lastStaged {
      hit(.logTruncated)
      if life.lastStaged.rawValue - first.rawValue >= 2 { hit(.longLogTruncation) }
      if first <= life.lastOwn { hit(.ownEntriesLost) }
    }
    if let last = write.entries.last {
      life.lastStaged = last.index
      if life.withReplica({ $0.consensus.isLeader }) { life.lastOwn = last.index }
      if write.entries.contains(where: { $0.byteCount > plan.journal.groupByteLimit }) {
        hit(.largeEntry)
      }
    }
    life.pendingWrites.append(write.ticket.rawValue)
    if life.pendingWrites.count > 1 { hit(.concurrentWrites) }
  }

  func recordCoverage(_ message: Message, isLost: Bool) {
    switch message.body {
    case .preVoteReply(_, let granted) where !granted: hit(.preVoteRejected)
    case .voteReply(let granted) where !granted: hit(.voteRejected)
    case .newerTerm: hit(.termTold)
    case .append(let request) where request.entries.count >= 10: hit(.manyEntriesAtOnce)
    case .rejected(let rejection):
      hit(.appendRejected)
      if rejection.hint.index.rawValue + 20 < checker.entries.count { hit(.catchesUpFromNothing) }
    case .readRequest: hit(.readAskedOfLeader)
    case .readRefused: hit(.readRefused)
    case .snapshotChunk: hit(.snapshotSent)
    case .timeoutNow: hit(.leadershipTransferred)
    default: break
    }
  }

  /// What the answers to calls show.
  func recordCoverage(_ call: RecordedCall) {
    switch call.reply {
    case .failure(let failure):
      switch failure.code {
      case .conditionFailed: hit(.conditionFailed)
      case .sessionExpired: hit(.sessionExpired)
      case .fenced: hit(.staleTokenRefused)
      default: break
      }
    case .transaction(let reply) where !reply.succeeded: hit(.transactionElse)
    case .outcome(.executed): hit(.outcomeExecuted)
    case .outcome(.aborted): hit(.outcomeAborted)
    case .value(let revision, _):
      if case .query(.serializable, _) = call.kind, revision < checker.oracle.revision {
        hit(.oldReadAnswered)
      }
    default: break
    }
    guard case .failed(let failure) = call.result else { return }
    if failure.reason == .sessionEnded { hit(.sessionExpired) }
    if failure.reason == .noQuorum, !call.isCommand { hit(.readWithoutQuorum) }
    if let identity = call.identity, checker.execution(of: identity) != nil {
      hit(.executedWithoutAnswer)
    }
  }
}

extension LogIndex {
  var next: LogIndex { LogIndex(rawValue + 1) }
}
