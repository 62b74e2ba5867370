package import RoostBase
import RoostRaft
import RoostStore
import RoostWire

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
///
/// The state hash is updated incrementally, so it doesn't cover an application's state machine.
/// Some comparisons therefore add a hash of the machine's parts, which each member computes from a
/// copy in the background.
struct DivergenceDetector: Sendable {
  /// The leader's record of a comparison in progress.
  struct Comparison: Sendable {
    let index: LogIndex
    let startedAt: Instant
    let includesMachine: Bool
    /// The earliest time at which the comparison can finish with responses missing.
    let responseDeadline: Instant
    /// The members that were reachable at the start, and so have probably received the request.
    let recipients: [NodeID]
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
  /// Whether the split was found in the state machines, so that only comparing them can end it.
  var isMachineSplit = false
  /// The last index at which the state machines of all reachable members were equal.
  var lastMachineIndex = LogIndex.zero
  var nextMachineComparison = Instant(nanoseconds: 0)

  /// The index at which this node must record its state hash, or `nil` if none is pending.
  var pendingHashIndex: LogIndex?
  var pendingHashIncludesMachine = false
  /// The copy of the state machine that is waiting to be hashed.
  var machineToHash: (any ReplicatedMachine)?
  /// The response that the state machine's hash will complete, or `nil` if none is being computed.
  var unfinishedCheck: StateCheck?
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

  /// The minimum interval between comparisons of the state machines.
  private static let minMachineInterval = Duration.seconds(1)
  /// The ratio of that interval to the time that hashing takes, which bounds its share of a core.
  private static let machineIntervalFactor: UInt64 = 20

  // MARK: All members

  /// Handles a message about the members' states.
  mutating func handleStateCheck(_ check: StateCheck, from member: NodeID, now: Instant) {
    switch check.step {
    case .request: if !consensus.isLeader { recordStateHash(after: check.index) }
    case .machineRequest:
      guard !consensus.isLeader, check.hash == features.level.machine else { return }
      recordStateHash(after: check.index, includingMachine: true)
    case .response, .machineResponse:
      if consensus.isLeader { recordHashResponse(check, from: member, now: now) }
    case .halted: handleHaltNotice(at: check.index, from: member)
    case .applied: handleAppliedNotice(at: check.index, from: member, now: now)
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
  private mutating func recordStateHash(after index: LogIndex, includingMachine: Bool = false) {
    divergenceDetector.pendingHashIncludesMachine = includingMachine
    divergenceDetector.pendingHashIndex = index
    recordPendingStateHash()
  }

  mutating func recordPendingStateHash() {
    guard divergenceDetector.pendingHashIndex == applied else { return }
    divergenceDetector.pendingHashIndex = nil
    guard divergenceDetector.pendingHashIncludesMachine else {
      return record(StateCheck(.response, at: applied, hash: appliedStateHash))
    }
    guard applier.currentEntry == nil, divergenceDetector.unfinishedCheck == nil else { return }
    divergenceDetector.machineToHash = state.machine
    divergenceDetector.unfinishedCheck = StateCheck(.response, at: applied, hash: appliedStateHash)
  }

  private mutating func record(_ check: StateCheck) {
    divergenceDetector.recordedCheck = check
    divergenceDetector.wasReported = false
  }

  mutating func startMachineHash(into effects: inout ReplicaEffects) {
    guard let machine = divergenceDetector.machineToHash.take() else { return }
    effects.enqueue(.hashMachine(machine))
  }

  mutating func didHashMachine(_ hash: UInt64, now: Instant) {
    guard let check = divergenceDetector.unfinishedCheck.take() else { return }
    record(StateCheck(.machineResponse, at: check.index, hash: check.hash ^ hash))
    guard let comparison = divergenceDetector.comparison else { return }
    let interval = now.nanoseconds(since: comparison.startedAt) * Self.machineIntervalFactor
    divergenceDetector.nextMachineComparison = now.advanced(
      by: max(.nanoseconds(interval), Self.minMachineInterval)
    )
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
    let minRepairIndex = LogIndex(applied.rawValue + 1)
    divergenceDetector.minRepairIndex = minRepairIndex
    divergenceDetector.comparison = nil
    divergenceDetector.warnings.append(
      "\(cause); rejecting requests until it is repaired by a snapshot from the leader"
    )
    consensus.didDiverge(minRepairIndex: minRepairIndex, now: now, into: &raftEffects)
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
    guard consensus.isEstablished, !isDiverged, !isHalted else {
      divergenceDetector.comparison = nil
      divergenceDetector.isSplit = false
      divergenceDetector.isMachineSplit = false
      return
    }
    if let comparison = divergenceDetector.comparison {
      return checkComparisonTimeout(comparison, now: now)
    }
    let members = consensus.membership.members
    // A single-member cluster can't disagree.
    if members.count == 1 { divergenceDetector.isSplit = false }
    guard members.count > 1, now >= divergenceDetector.nextComparison else { return }
    let includesMachine = isMachineComparisonDue(now: now)
    guard
      includesMachine || committed > divergenceDetector.lastIndex
        || !divergenceDetector.wasUnanimous
    else { return }
    if includesMachine {
      divergenceDetector.nextMachineComparison = now.advanced(by: Self.minMachineInterval)
    }
    divergenceDetector.lastIndex = committed
    divergenceDetector.wasUnanimous = false
    let timeout = consensus.settings.electionTimeout.upperBound * 2
    divergenceDetector.comparison = DivergenceDetector.Comparison(
      index: committed,
      startedAt: now,
      includesMachine: includesMachine,
      responseDeadline: now.advanced(by: timeout),
      recipients: members.map(\.id).filter { consensus.isAlive($0, now) }
    )
    recordStateHash(after: committed, includingMachine: includesMachine)
    let request =
      includesMachine
      ? StateCheck(.machineRequest, at: committed, hash: UInt64(features.level.machine))
      : StateCheck(.request, at: committed)
    for member in members where member.id != id {
      consensus.sendStateCheck(request, to: member.id, into: &raftEffects)
    }
  }

  /// Returns whether the next comparison should include the application's state machine.
  ///
  /// Different versions may encode equal states differently, so they are never compared.
  private func isMachineComparisonDue(now: Instant) -> Bool {
    guard state.level.machine > 0, now >= divergenceDetector.nextMachineComparison,
      committed > divergenceDetector.lastMachineIndex, divergenceDetector.unfinishedCheck == nil
    else { return false }
    return consensus.reports.allSatisfy { member, report in
      guard let report, consensus.isAlive(member.id, now) else { return true }
      return FeatureLevel(rawValue: report.featureLevel).machine == features.level.machine
    }
  }

  private mutating func recordHashResponse(
    _ response: StateCheck,
    from member: NodeID,
    now: Instant
  ) {
    guard var comparison = divergenceDetector.comparison, comparison.index == response.index,
      comparison.includesMachine == (response.step == .machineResponse),
      !comparison.responses.contains(where: { $0.member == member })
    else { return }
    comparison.responses.append((member, response.hash))
    divergenceDetector.comparison = comparison
    let membership = consensus.membership
    guard let majorityHash = comparison.agreedHash(in: membership) else { return }
    if comparison.includesMachine { divergenceDetector.isMachineSplit = false }
    if divergenceDetector.isSplit, !divergenceDetector.isMachineSplit {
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
    if comparison.includesMachine, !comparison.hasMismatch,
      silentMembers(in: comparison, now: now).isEmpty
    {
      divergenceDetector.lastMachineIndex = comparison.index
    }
    divergenceDetector.comparison = nil
    divergenceDetector.nextComparison = now.advanced(by: consensus.settings.heartbeatInterval * 2)
  }

  /// Returns the reachable members that haven't responded yet.
  private func silentMembers(in comparison: DivergenceDetector.Comparison, now: Instant) -> [NodeID]
  {
    consensus.membership.members.map(\.id).filter { member in
      consensus.isAlive(member, now) && !comparison.responses.contains { $0.member == member }
    }
  }

  /// Finishes a comparison once all reachable members have responded or it has timed out.
  private mutating func checkComparisonTimeout(
    _ comparison: DivergenceDetector.Comparison,
    now: Instant
  ) {
    guard now >= comparison.responseDeadline else { return }
    let membership = consensus.membership
    let hasPendingResponses = silentMembers(in: comparison, now: now).contains {
      comparison.recipients.contains($0)
    }
    guard !hasPendingResponses || now >= comparison.startedAt.advanced(by: Self.comparisonTimeout)
    else {
      return
    }
    if comparison.hasMismatch, comparison.agreedHash(in: membership) == nil,
      !divergenceDetector.isSplit
    {
      divergenceDetector.isSplit = true
      divergenceDetector.isMachineSplit = comparison.includesMachine
      let advice =
        comparison.includesMachine
        ? "Check that the application's state machine is deterministic"
        : "Inspect each member with kvctl get --local"
      let hashes = comparison.responses.map { "member \($0.member) \(String($0.hash, radix: 16))" }
      divergenceDetector.warnings.append(
        """
        member states diverged at index \(comparison.index) and no majority agrees; rejecting \
        writes. \(advice), then remove the members with incorrect data using kvctl member remove. \
        Hashes: \
        \(hashes.joined(separator: ", "))
        """
      )
    }
    finishComparison(comparison, now: now)
  }
}
