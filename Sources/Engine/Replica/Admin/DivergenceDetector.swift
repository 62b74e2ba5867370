package import RoostBase
import RoostRaft
import RoostStore

/// Detects members whose states differ after applying the same log entries.
///
/// The leader runs one comparison at a time:
///
/// 1. The leader requests each member's state hash at the current commit index.
/// 2. Each member records its hash after applying exactly that entry, and responds.
/// 3. The hash shared by a majority of voters is considered correct. Any member with a different
///    hash, including the leader, is marked as diverged.
///
/// A diverged member neither leads nor serves clients until a snapshot replaces its state. Its log
/// is intact, so it still votes and acknowledges entries. If no majority agrees, writes stop.
struct DivergenceDetector: Sendable {
  /// The leader's record of a comparison in progress.
  struct Comparison: Sendable {
    let index: LogIndex
    let startedAt: Instant
    /// The earliest time at which the comparison can finish with responses missing.
    let responseDeadline: Instant
    /// The hashes received so far, at most one per member.
    var responses: [(member: NodeID, hash: UInt64)] = []

    /// Returns the hash shared by a majority of each voter set, or `nil` if there is none.
    func agreedHash(in membership: Membership) -> UInt64? {
      for candidate in responses {
        let hasSameHash = { id in
          responses.contains { $0.member == id && $0.hash == candidate.hash }
        }
        if membership.hasQuorum(where: hasSameHash) { return candidate.hash }
      }
      return nil
    }

    /// Whether any two members reported different hashes.
    var hasMismatch: Bool { responses.contains { $0.hash != responses[0].hash } }
  }

  var comparison: Comparison?
  /// The log index of the most recent comparison.
  var lastIndex = LogIndex.zero
  var wasUnanimous = true
  var nextComparison = Instant(nanoseconds: 0)
  /// Whether this leader found that the members' states differ and that no majority shares one
  /// state.
  var isSplit = false

  /// The index at which this node must record its state hash, or `nil` if none is pending.
  var pendingHashIndex: LogIndex?
  /// The most recently recorded state hash and its index.
  var recordedCheck: StateCheck?
  var wasReported = true

  /// The lowest snapshot index that can repair the state, or `nil` if the state hasn't diverged.
  var minRepairIndex: LogIndex?
  /// Warnings that haven't been logged yet.
  var warnings: [String] = []
}

extension Replica {
  /// Whether this node's state is known to differ from the majority's.
  var isDiverged: Bool { divergenceDetector.minRepairIndex != nil }

  /// The maximum time to wait for a reachable member to apply the entry being compared.
  private static let comparisonTimeout = Duration.seconds(30)

  // MARK: All members

  /// Handles a state hash request, response, or verdict.
  mutating func handleStateCheck(_ check: StateCheck, from member: NodeID, now: Instant) {
    switch check.step {
    case .request: if !consensus.isLeader { recordStateHash(after: check.index) }
    case .response: if consensus.isLeader { recordHashResponse(check, from: member, now: now) }
    case .verdict:
      guard let recordedCheck = divergenceDetector.recordedCheck,
        recordedCheck.index == check.index,
        recordedCheck.hash != check.hash
      else { return }
      markDiverged(now: now)
    }
  }

  /// Records the state hash once `index` is the last applied entry.
  ///
  /// A node that is already past `index` skips this comparison.
  private mutating func recordStateHash(after index: LogIndex) {
    divergenceDetector.pendingHashIndex = index
    recordPendingStateHash()
  }

  mutating func recordPendingStateHash() {
    guard divergenceDetector.pendingHashIndex == applied else { return }
    divergenceDetector.pendingHashIndex = nil
    divergenceDetector.recordedCheck = StateCheck(.response, at: applied, hash: appliedStateHash)
    divergenceDetector.wasReported = false
  }

  /// Reports the recorded hash to the leader, which may be this node.
  mutating func reportStateHash(now: Instant) {
    guard !divergenceDetector.wasReported, let recordedCheck = divergenceDetector.recordedCheck
    else {
      return
    }
    divergenceDetector.wasReported = true
    if consensus.isLeader {
      recordHashResponse(recordedCheck, from: id, now: now)
    } else if leader != .zero {
      consensus.sendStateCheck(recordedCheck, to: leader, into: &raftEffects)
    }
  }

  private mutating func markDiverged(now: Instant) {
    let index = divergenceDetector.recordedCheck?.index ?? applied
    markDiverged("state diverged from the majority at index \(index)", now: now)
  }

  /// Steps down and stops serving clients until a snapshot from the leader replaces the state.
  mutating func markDiverged(_ cause: String, now: Instant) {
    guard !isDiverged else { return }
    divergenceDetector.minRepairIndex = LogIndex(applied.rawValue + 1)
    divergenceDetector.comparison = nil
    divergenceDetector.warnings.append(
      "\(cause); rejecting requests until it is repaired by a snapshot from the leader"
    )
    consensus.stepDown(now: now, into: &raftEffects)
  }

  /// Requests a snapshot to replace a corrupt state, or returns `false` if no other voter has one.
  package mutating func repairCorruptState(now: Instant) -> Bool {
    let membership = consensus.membership
    guard membership.members.contains(where: { $0.id != id && membership.isVoter($0.id) }) else {
      return false
    }
    markDiverged(now: now)
    return true
  }

  /// Clears the diverged status after a snapshot replaces the state.
  mutating func didRepairState() {
    guard isDiverged else { return }
    divergenceDetector.minRepairIndex = nil
    divergenceDetector.pendingHashIndex = nil
    divergenceDetector.warnings.append(
      "state repaired by a snapshot through index \(applied); serving requests again"
    )
  }

  /// Trims the unapplied entries that accumulate in memory while the state is diverged.
  ///
  /// The repair snapshot must then cover the discarded entries.
  mutating func discardUnapplied(keeping byteCount: Int, now: Instant) {
    guard let index = divergenceDetector.minRepairIndex, !applier.isAwaitingSnapshot else { return }
    consensus.trimLog(keeping: byteCount, through: committed, now: now)
    divergenceDetector.minRepairIndex = max(index, LogIndex(consensus.firstIndex.rawValue - 1))
  }

  // MARK: Leader

  /// Starts a comparison if one is due, or checks the current one for a timeout.
  mutating func compareStates(now: Instant) {
    guard consensus.isEstablished, !isDiverged else {
      divergenceDetector.comparison = nil
      divergenceDetector.isSplit = false
      return
    }
    if let comparison = divergenceDetector.comparison {
      return checkComparisonTimeout(comparison, now: now)
    }
    let members = consensus.membership.members
    // A single-member cluster can't disagree.
    if members.count == 1 { divergenceDetector.isSplit = false }
    guard members.count > 1, now >= divergenceDetector.nextComparison,
      committed > divergenceDetector.lastIndex || !divergenceDetector.wasUnanimous
    else { return }
    divergenceDetector.lastIndex = committed
    divergenceDetector.wasUnanimous = false
    let timeout = consensus.settings.electionTimeout.upperBound * 2
    divergenceDetector.comparison = DivergenceDetector.Comparison(
      index: committed,
      startedAt: now,
      responseDeadline: now.advanced(by: timeout)
    )
    recordStateHash(after: committed)
    let request = StateCheck(.request, at: committed)
    for member in members where member.id != id {
      consensus.sendStateCheck(request, to: member.id, into: &raftEffects)
    }
  }

  private mutating func recordHashResponse(
    _ response: StateCheck,
    from member: NodeID,
    now: Instant
  ) {
    guard var comparison = divergenceDetector.comparison, comparison.index == response.index,
      !comparison.responses.contains(where: { $0.member == member })
    else { return }
    comparison.responses.append((member, response.hash))
    divergenceDetector.comparison = comparison
    let membership = consensus.membership
    guard let majorityHash = comparison.agreedHash(in: membership) else { return }
    if divergenceDetector.isSplit {
      divergenceDetector.isSplit = false
      divergenceDetector.warnings.append(
        "a majority of the members agrees on the state again; resuming writes"
      )
    }
    let verdict = StateCheck(.verdict, at: comparison.index, hash: majorityHash)
    for (other, hash) in comparison.responses where hash != majorityHash {
      guard other != id else { return markDiverged(now: now) }
      consensus.sendStateCheck(verdict, to: other, into: &raftEffects)
    }
    if comparison.responses.count == membership.members.count {
      finishComparison(comparison, now: now)
    }
  }

  private mutating func finishComparison(_ comparison: DivergenceDetector.Comparison, now: Instant)
  {
    divergenceDetector.wasUnanimous = !comparison.hasMismatch
    divergenceDetector.comparison = nil
    divergenceDetector.nextComparison = now.advanced(by: consensus.settings.heartbeatInterval * 2)
  }

  /// Finishes a comparison once all reachable members have responded or it has timed out.
  private mutating func checkComparisonTimeout(
    _ comparison: DivergenceDetector.Comparison,
    now: Instant
  ) {
    guard now >= comparison.responseDeadline else { return }
    let membership = consensus.membership
    let hasPendingResponses = membership.members.contains { member in
      consensus.isAlive(member.id, now)
        && !comparison.responses.contains { $0.member == member.id }
    }
    guard !hasPendingResponses || now >= comparison.startedAt.advanced(by: Self.comparisonTimeout)
    else {
      return
    }
    if comparison.hasMismatch, comparison.agreedHash(in: membership) == nil,
      !divergenceDetector.isSplit
    {
      divergenceDetector.isSplit = true
      let hashes = comparison.responses.map { "member \($0.member) \(String($0.hash, radix: 16))" }
      divergenceDetector.warnings.append(
        """
        member states diverged at index \(comparison.index) and no majority agrees; rejecting \
        writes. Inspect each member with kvctl get --local, then remove those with incorrect \
        data using kvctl member remove. Hashes: \
        \(hashes.joined(separator: ", "))
        """
      )
    }
    finishComparison(comparison, now: now)
  }
}
