import RoostBase
import RoostRaft

/// Checks Raft's safety properties using a global view of the cluster.
struct SafetyChecker {
  /// The leader of each term, for checking election safety.
  private var leaders: [Term: NodeID] = [:]
  /// The committed entries from index 1, for checking state machine safety.
  private(set) var committed: [LogEntry] = []
  /// The commit index when each read began.
  private var minReadIndexes: [NodeID: [ReadID: LogIndex]] = [:]
  private(set) var readCount = 0
  private(set) var failedReadCount = 0

  var commitIndex: LogIndex { LogIndex(UInt64(committed.count)) }

  mutating func didBeginRead(_ id: ReadID, at node: NodeID) {
    minReadIndexes[node, default: [:]][id] = commitIndex
  }

  mutating func discardReads(of node: NodeID) { minReadIndexes[node] = nil }

  /// Checks a node after an input and returns the first violation, if any.
  ///
  /// `elapsed` is the time since bootstrap, in nanoseconds.
  mutating func check(
    _ core: Consensus,
    _ effects: Effects,
    disk: RaftCluster.Disk,
    elapsed: UInt64
  ) -> String? {
    core.invariantViolation ?? checkLeader(core) ?? checkCommit(core, elapsed)
      ?? checkReads(core, effects) ?? checkDurability(core, effects, disk)
  }

  /// Checks that every outgoing vote and acknowledgment is backed by durable state.
  private func checkDurability(
    _ core: Consensus,
    _ effects: Effects,
    _ disk: RaftCluster.Disk
  ) -> String? {
    for envelope in effects.messages {
      let term = envelope.message.term
      switch envelope.message.body {
      case .voteReply(granted: true):
        guard disk.hardState == HardState(term: term, vote: envelope.recipient) else {
          return "\(core.id) granted a vote before persisting it"
        }
      case .voteRequest:
        guard disk.hardState == HardState(term: term, vote: core.id) else {
          return "\(core.id) requested votes before persisting its own"
        }
      case .accepted(let ack) where ack.match >= core.firstIndex:
        let position = core.entry(at: ack.match)?.position
        guard position != nil, disk.position(at: ack.match) == position else {
          return "\(core.id) acknowledged \(ack.match) before persisting it"
        }
      default: break
      }
    }
    return nil
  }

  private mutating func checkLeader(_ core: Consensus) -> String? {
    guard core.isLeader else { return nil }
    if let existingLeader = leaders[core.term] {
      return existingLeader == core.id
        ? nil : "election safety: \(existingLeader) and \(core.id) lead term \(core.term)"
    }
    leaders[core.term] = core.id
    // Leader completeness: a new leader's log must contain every committed entry.
    for entry in committed where entry.index >= core.firstIndex {
      if core.entry(at: entry.index) != entry {
        return "leader completeness: \(core.id) lacks \(entry.position)"
      }
    }
    return nil
  }

  private mutating func checkCommit(_ core: Consensus, _ elapsed: UInt64) -> String? {
    while commitIndex < core.commitIndex {
      let index = LogIndex(commitIndex.rawValue + 1)
      guard let entry = core.entry(at: index) else {
        return "\(core.id) compacted entry \(index) before its commit was observed"
      }
      if let last = committed.last, last.time > entry.time {
        return "cluster time decreased at index \(index)"
      }
      committed.append(entry)
    }
    var index = core.commitIndex
    // By the log matching property, it's enough to compare the last few entries.
    for _ in 0..<4 {
      guard index >= core.firstIndex else { break }
      let expected = committed[Int(index.rawValue) - 1]
      if core.entry(at: index) != expected {
        return "state machine safety: \(core.id) committed a different entry at \(index)"
      }
      index = LogIndex(index.rawValue - 1)
    }
    return nil
  }

  private mutating func checkReads(_ core: Consensus, _ effects: Effects) -> String? {
    for read in effects.readsReady {
      guard let minIndex = minReadIndexes[core.id]?.removeValue(forKey: read.id) else {
        return "read \(read.id) completed but was never requested"
      }
      readCount += 1
      if read.index < minIndex {
        return "stale read: \(read.index) at \(core.id), expected at least \(minIndex)"
      }
    }
    for id in effects.readsFailed {
      guard minReadIndexes[core.id]?.removeValue(forKey: id) != nil else {
        return "read \(id) failed but was never requested"
      }
      failedReadCount += 1
    }
    return nil
  }
}
