import RoostBase
import RoostClientCore
import RoostJournal
import RoostRaft
import RoostReplica
import RoostStore
import RoostWire

/// Records coverage marks for restarts, role changes, writes, messages, and calls.
extension SimulatedCluster {
  func recordStartCoverage(
    _ node: SimulatedNode,
    _ process: NodeProcess,
    _ recovered: RecoveryResult
  ) {
    let last = process.withReplica { $0.consensus.lastIndex }
    process.lastStagedIndex = last
    if recovered.snapshot != nil { hit(.startFromSnapshot) }
    if recovered.lastPositionBeforeCorruption != nil { hit(.logIncomplete) }
    if last < node.lastIndexAtCrash { hit(.entriesLost) }
    if recovered.hardState.vote != .zero { hit(.voteRestored) }
    if node.leaderTermAtCrash != .zero, node.leaderTermAtCrash == recovered.hardState.term {
      hit(.restartDuringTerm)
    }
    for finding in recovered.findings {
      if case .tornTail = finding { hit(.tornTail) }
    }
  }

  func recordCoverage(_ change: LeaderReport, of node: SimulatedNode, _ process: NodeProcess) {
    switch (process.leadership.role, change.role) {
    case (_, .leader):
      hit(.leaderElected, on: node)
      let next = process.withReplica { $0.consensus.entry(at: $0.consensus.commitIndex.next) }
      if let next, next.term < change.term { hit(.leaderInheritsUncommitted) }
      let leaders = nodes.count { $0.process?.withReplica { $0.consensus.isLeader } == true }
      if leaders > 1 { hit(.concurrentLeaders) }
    case (.leader, _):
      hit(.leaderDeposed)
      hit(change.term == process.term ? .leaderWithoutQuorum : .staleLeaderReturns)
    case (.candidate, .candidate), (.candidate, .preCandidate): hit(.splitVote)
    default: break
    }
  }

  func recordCoverage(_ write: Write, of node: SimulatedNode, _ process: NodeProcess) {
    if write.hardState?.vote == node.id { hit(.campaignStarted, on: node) }
    if let first = write.truncateFrom, first <= process.lastStagedIndex {
      hit(.logTruncated, on: node)
      if process.lastStagedIndex.rawValue - first.rawValue >= 2 { hit(.longLogTruncation) }
      if first <= process.lastProposedIndex { hit(.ownEntriesLost) }
    }
    if let last = write.entries.last {
      process.lastStagedIndex = last.index
      if process.withReplica({ $0.consensus.isLeader }) {
        process.lastProposedIndex = last.index
        if last.kind == .membership { hit(.membershipAppended, on: node) }
      }
      if write.entries.contains(where: { $0.byteCount > plan.journal.groupByteLimit }) {
        hit(.largeEntry)
      }
    }
    process.pendingWrites.append(write.ticket.rawValue)
    hit(.writeStarted, on: node)
    if process.pendingWrites.count > 1 { hit(.concurrentWrites, on: node) }
  }

  func recordCoverage(_ message: Message) {
    switch message.body {
    case .preVoteReply(_, let granted) where !granted: hit(.preVoteRejected)
    case .voteReply(let granted) where !granted: hit(.voteRejected)
    case .newerTerm: hit(.newerTermReported)
    case .append(let request) where request.entries.count >= 10: hit(.largeAppend)
    case .rejected(let rejection):
      hit(.appendRejected)
      if rejection.hint.index.rawValue + 20 < checker.commitIndex.rawValue {
        hit(.laggingNodeCatchesUp)
      }
    case .readRequest: hit(.readIndexRequested)
    case .readRejected: hit(.readIndexRejected)
    case .snapshotChunk: hit(.snapshotSent)
    case .timeoutNow: hit(.leadershipTransferred)
    default: break
    }
  }

  /// Records the coverage marks for a call's result.
  func recordCoverage(_ call: RecordedCall) {
    if call.reply?.hasDeferredResults == true { hit(.resultDeferred) }
    switch call.reply {
    case .failure(let failure):
      switch failure.code {
      case .conditionFailed: hit(.conditionFailed)
      case .sessionExpired: hit(.sessionExpired)
      case .storageQuotaExceeded: hit(.quotaExceeded)
      case .fenced: hit(.staleTokenRejected)
      default: break
      }
    case .transaction(let reply) where !reply.succeeded: hit(.transactionElse)
    case .outcome(.executed): hit(.outcomeExecuted)
    case .outcome(.aborted): hit(.outcomeAborted)
    case .value(let revision, _):
      if case .query(.serializable, _) = call.kind, revision < checker.oracle.revision {
        hit(.staleReadServed)
      }
    default: break
    }
    guard case .failed(let failure) = call.result else { return }
    if failure.reason == .sessionEnded { hit(.sessionExpired) }
    if failure.reason == .noQuorum, !call.isCommand { hit(.readWithoutQuorum) }
    if let identity = call.identity, checker.execution(of: identity) != nil {
      hit(.executedWithoutReply)
    }
    if failure.reason == .cancelled { recordCancellation(of: call) }
  }

  private func recordCancellation(of call: RecordedCall) {
    guard call.isCommand else { return }
    guard let identity = call.identity else { return hit(.cancelledBeforeSending) }
    guard let execution = checker.execution(of: identity) else { return hit(.cancelledInFlight) }
    switch try? Reply(decodingAll: execution.reply) {
    case .lock(.waiting): hit(.cancelledInQueue)
    case .lock: hit(.cancelledAfterGrant)
    default: break
    }
  }
}

extension LogIndex {
  var next: LogIndex { LogIndex(rawValue + 1) }
}
