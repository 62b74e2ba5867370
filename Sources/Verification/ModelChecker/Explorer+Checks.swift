import RoostBase
import RoostRaft

// Checks for the safety properties in Raft Figure 3 and the client-visible guarantees.

extension Explorer {
  /// Returns the first property that `next` violates after an event on the node at `slot`.
  func findViolation(after slot: Int) -> String? {
    checkLogMatching(slot) ?? checkLeaderCompleteness() ?? checkCommitSafety()
  }

  /// Checks the Log Matching property, both in memory and on disk.
  private func checkLogMatching(_ slot: Int) -> String? {
    let changed = nodeSummary(slot)
    for other in next.nodes.indices where other != slot {
      let node = nodeSummary(other)
      if !cache.logs.satisfyLogMatching(changed.memoryLog, node.memoryLog)
        || !cache.logs.satisfyLogMatching(changed.diskLog, node.diskLog)
      {
        return "log matching: nodes \(changed.id) and \(node.id) differ before a shared entry"
      }
    }
    return nil
  }

  /// Checks that every leader has all entries committed in earlier terms.
  private func checkLeaderCompleteness() -> String? {
    let history = histories[Int(next.history)]
    for slot in next.nodes.indices {
      let node = nodeSummary(slot)
      guard node.isLeader else { continue }
      let length = history.commitTerms.count { UInt64($0) < node.term }
      let requiredPrefix = cache.logs.prefix(of: history.committed, length: UInt64(length))
      if cache.logs.prefix(of: node.memoryLog, length: UInt64(length)) != requiredPrefix {
        return "leader completeness: node \(node.id) is leader in term \(node.term) "
          + "but lacks committed entries"
      }
    }
    return nil
  }

  /// Checks that committed entries are durable on a majority and that no node lacking them can be
  /// elected.
  ///
  /// Applies only to models with a fixed membership and reliable disks.
  private func checkCommitSafety() -> String? {
    guard model.changes.isEmpty, model.hasReliableDisks else { return nil }
    let committed = histories[Int(next.history)].committed
    guard committed != 0 else { return nil }
    let length = cache.logs.length(of: committed)
    let copies = (0..<model.voterCount).count {
      cache.logs.prefix(of: nodeSummary($0).diskLog, length: length) == committed
    }
    guard copies * 2 > model.voterCount else {
      return "committed entries are durable on only \(copies) of \(model.voterCount) voters"
    }
    for slot in 0..<model.voterCount where canWinElection(slot, without: committed, length) {
      return "leader completeness: node \(slot + 1) lacks committed entries but could be elected"
    }
    return nil
  }

  private func canWinElection(_ slot: Int, without committed: UInt32, _ length: UInt64) -> Bool {
    let log = nodeSummary(slot).memoryLog
    guard cache.logs.prefix(of: log, length: length) != committed else { return false }
    let votes = (0..<model.voterCount).count {
      cache.logs.isAtLeastAsUpToDate(log, as: nodeSummary($0).memoryLog)
    }
    return votes * 2 > model.voterCount
  }

  private func nodeSummary(_ slot: Int) -> NodeSummary {
    cache.nodeSummaries[Int(next.nodes[slot])]
  }

  /// Returns whether the entries that the leader committed are durable on a quorum.
  func isDurable(_ commit: ExploredStep.Commit, _ leader: NodeSummary) -> Bool {
    let length = commit.index.rawValue
    let entries = cache.logs.prefix(of: leader.memoryLog, length: length)
    var old = (voters: 0, holders: 0)
    var new = (voters: 0, holders: 0)
    for member in commit.membership.members {
      let slot = Int(member.id.rawValue) - 1
      let copyCount =
        cache.logs.prefix(of: nodeSummary(slot).diskLog, length: length) == entries ? 1 : 0
      if member.isCurrentVoter { old = (old.voters + 1, old.holders + copyCount) }
      if member.targetRole == .voter { new = (new.voters + 1, new.holders + copyCount) }
    }
    let isOldMajority = old.holders * 2 > old.voters
    guard commit.membership.phase == .joint else { return isOldMajority }
    return isOldMajority && new.holders * 2 > new.voters
  }
}

extension ExploredHistory {
  /// Records an election, or returns `false` if the term already had a leader.
  mutating func recordLeader(_ term: UInt64) -> Bool {
    let bit: UInt64 = 1 << term
    guard termsWithLeader & bit == 0 else { return false }
    termsWithLeader |= bit
    return true
  }

  /// Records a node's committed log, or returns `false` if it conflicts with an earlier commit.
  mutating func recordCommit(_ node: NodeSummary, _ logs: ExploredLogs) -> Bool {
    guard logs.areConsistent(node.committedLog, committed) else { return false }
    let length = Int(logs.length(of: node.committedLog))
    while commitTerms.count < length { commitTerms.append(UInt8(node.term)) }
    if logs.length(of: committed) < UInt64(length) { committed = node.committedLog }
    return true
  }

  /// Records a completed read and returns `false` if it is stale or was already completed.
  mutating func recordRead(_ read: ReadyRead) -> Bool {
    let index = Int(read.id.rawValue) - 1
    guard minReadIndexes.indices.contains(index), let minIndex = minReadIndexes[index] else {
      return false
    }
    minReadIndexes[index] = nil
    return read.index.rawValue >= UInt64(minIndex)
  }
}
