import RoostBase
import RoostRaft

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
/// is intact, so it still votes and acknowledges entries. If no majority agrees, the states are
/// *split*: writes and most queries stop.
///
/// The state hash is updated incrementally, so it doesn't cover an application's state machine.
/// Some comparisons therefore add a hash of the machine's parts, which each member computes from a
/// copy in the background.
struct DivergenceDetector: Sendable {
  /// Something that the replica must do.
  enum Action: Equatable, Sendable {
    case send(StateCheck, to: NodeID)
    case warn(String)
    /// Mark this node as diverged, because its hash at the index differs from the majority's.
    case diverge(at: LogIndex)
  }

  /// The leader's record of a comparison in progress.
  private struct Comparison: Sendable {
    let index: LogIndex
    let startedAt: Instant
    let includesMachine: Bool
    /// The earliest time at which the comparison can finish with responses missing.
    let responseDeadline: Instant
    /// The members that were reachable at the start, and so have probably received the request.
    var recipients: [NodeID]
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

    func hasResponse(from member: NodeID) -> Bool { responses.contains { $0.member == member } }

    /// Whether any two members reported different hashes.
    var hasMismatch: Bool { responses.contains { $0.hash != responses[0].hash } }
  }

  /// The maximum time to wait for a reachable member to apply the entry being compared.
  private static let comparisonTimeout = Duration.seconds(30)
  /// The minimum interval between comparisons of the state machines.
  private static let minMachineInterval = Duration.seconds(1)
  /// The ratio of that interval to the time that hashing takes, which bounds its share of a core.
  private static let machineIntervalFactor: UInt64 = 20

  private var comparison: Comparison?
  /// The log index of the most recent comparison.
  private var lastIndex = LogIndex.zero
  private var wasUnanimous = true
  private var nextComparison = Instant(nanoseconds: 0)
  /// Whether this leader found that the members' states differ and that no majority shares one
  /// state.
  private(set) var isSplit = false
  /// Whether the split was found in the state machines, so that only comparing them can end it.
  private var isMachineSplit = false
  /// The last index at which the state machines of all reachable members were equal.
  private var lastMachineIndex = LogIndex.zero
  private var nextMachineComparison = Instant(nanoseconds: 0)
  /// The time at which a leader's notice of a split expires, or `nil` if there is no notice.
  ///
  /// The notice outlasts an election, so that the next leader has time to detect the split itself.
  private var splitNoticeExpiry: Instant?
  /// The earliest time to tell the other members again about a halt or a split.
  private var nextNotice = Instant(nanoseconds: 0)

  /// The index at which this node must record its state hash, or `nil` if none is pending.
  ///
  /// A node that is already past the index responds for a later one, so the leader stops waiting.
  private(set) var pendingHashIndex: LogIndex?
  private var pendingHashIncludesMachine = false
  /// The response that the state machine's hash will complete, or `nil` if none is being computed.
  private var unfinishedCheck: StateCheck?
  /// The most recently recorded state hash and its index.
  private var recordedCheck: StateCheck?
  private(set) var hasUnreportedHash = false

  /// The lowest snapshot index that can repair the state, or `nil` if the state hasn't diverged.
  private(set) var minRepairIndex: LogIndex?

  /// The index of the most recently recorded hash, if any.
  var recordedIndex: LogIndex? { recordedCheck?.index }

  /// Whether this node has found or been told that no majority shares one state.
  var knowsOfSplit: Bool { isSplit || splitNoticeExpiry != nil }

  // MARK: All members

  /// Repeats the notice of a split, or forgets one that the current leader no longer repeats.
  mutating func announceSplit(in consensus: Consensus, now: Instant) -> [Action] {
    if let expiry = splitNoticeExpiry, now >= expiry, consensus.leader != .zero {
      splitNoticeExpiry = nil
    }
    guard isSplit, now >= nextNotice else { return [] }
    nextNotice = now.advanced(by: consensus.settings.heartbeatInterval)
    let id = consensus.id
    let notice = StateCheck(.split, at: lastIndex)
    return consensus.membership.members.filter { $0.id != id }.map { .send(notice, to: $0.id) }
  }

  /// Handles a step of a comparison, given the version of this binary's state machine.
  mutating func receive(
    _ check: StateCheck,
    from member: NodeID,
    in consensus: Consensus,
    machineVersion: UInt16,
    now: Instant
  ) -> [Action] {
    switch check.step {
    case .request, .machineRequest:
      let includesMachine = check.step == .machineRequest
      guard !consensus.isLeader, !includesMachine || check.hash == machineVersion else { break }
      pendingHashIndex = check.index
      pendingHashIncludesMachine = includesMachine
    case .response, .machineResponse:
      if consensus.isLeader { return record(check, from: member, in: consensus, now: now) }
    case .verdict:
      guard let recordedCheck, recordedCheck.index == check.index else { break }
      if recordedCheck.hash != check.hash { return [.diverge(at: check.index)] }
    case .split:
      splitNoticeExpiry = now.advanced(by: consensus.settings.electionTimeout.upperBound * 5)
    case .halted, .applied: break
    }
    return []
  }

  /// Records the hash for ``pendingHashIndex``, and returns whether to hash the machine too.
  ///
  /// The machine can only be hashed between two entries.
  mutating func recordHash(_ hash: UInt64, at applied: LogIndex, isBetweenEntries: Bool) -> Bool {
    guard let index = pendingHashIndex.take() else { return false }
    let response = StateCheck(.response, at: applied, hash: hash)
    guard pendingHashIncludesMachine, index == applied else {
      recordedCheck = response
      hasUnreportedHash = true
      return false
    }
    guard isBetweenEntries, unfinishedCheck == nil else { return false }
    unfinishedCheck = response
    return true
  }

  mutating func didHashMachine(_ hash: UInt64, now: Instant) {
    guard let check = unfinishedCheck.take() else { return }
    recordedCheck = StateCheck(.machineResponse, at: check.index, hash: check.hash ^ hash)
    hasUnreportedHash = true
    guard let comparison else { return }
    let interval = now.nanoseconds(since: comparison.startedAt) * Self.machineIntervalFactor
    nextMachineComparison = now.advanced(by: max(.nanoseconds(interval), Self.minMachineInterval))
  }

  /// Reports the recorded hash to the leader, which may be this node.
  mutating func reportHash(in consensus: Consensus, now: Instant) -> [Action] {
    guard hasUnreportedHash, let check = recordedCheck else { return [] }
    hasUnreportedHash = false
    if consensus.isLeader { return record(check, from: consensus.id, in: consensus, now: now) }
    return consensus.leader == .zero ? [] : [.send(check, to: consensus.leader)]
  }

  /// Asks the other members whether they have applied the entry that this node is halted before.
  mutating func announceHalt(
    before index: LogIndex,
    in consensus: Consensus,
    now: Instant
  ) -> [Action] {
    guard minRepairIndex == nil, now >= nextNotice else { return [] }
    nextNotice = now.advanced(by: consensus.settings.heartbeatInterval)
    let id = consensus.id
    let recipients =
      consensus.isLeader ? consensus.membership.members.map(\.id) : [consensus.leader]
    return recipients.filter { $0 != id && $0 != .zero }.map {
      .send(StateCheck(.halted, at: index), to: $0)
    }
  }

  /// Records that only a snapshot through at least `index` can repair the state.
  mutating func requireRepair(through index: LogIndex) {
    minRepairIndex = max(minRepairIndex ?? .zero, index)
    comparison = nil
  }

  mutating func didRepair() { minRepairIndex = nil }

  // MARK: Leader

  /// Abandons any comparison, because this node isn't a leader that can take part in one.
  mutating func stopComparing() {
    comparison = nil
    isSplit = false
    isMachineSplit = false
  }

  /// Starts a comparison if one is due, or checks the current one for a timeout.
  ///
  /// `machineVersion` is 0 unless the state has an application's state machine.
  mutating func compare(
    at committed: LogIndex,
    in consensus: Consensus,
    machineVersion: UInt16,
    now: Instant
  ) -> [Action] {
    if let deadline = comparison?.responseDeadline {
      return now >= deadline ? checkTimeout(in: consensus, now: now) : []
    }
    let members = consensus.membership.members
    // A single-member cluster can't disagree.
    if members.count == 1 {
      isSplit = false
      splitNoticeExpiry = nil
    }
    guard members.count > 1, now >= nextComparison else { return [] }
    let includesMachine =
      machineVersion > 0 && now >= nextMachineComparison && committed > lastMachineIndex
      && unfinishedCheck == nil && Self.allRun(machineVersion, in: consensus, now: now)
    guard includesMachine || committed > lastIndex || !wasUnanimous else { return [] }
    if includesMachine { nextMachineComparison = now.advanced(by: Self.minMachineInterval) }
    lastIndex = committed
    wasUnanimous = false
    comparison = Comparison(
      index: committed,
      startedAt: now,
      includesMachine: includesMachine,
      responseDeadline: now.advanced(by: consensus.settings.electionTimeout.upperBound * 2),
      recipients: Self.reachableMembers(in: consensus, now: now)
    )
    pendingHashIndex = committed
    pendingHashIncludesMachine = includesMachine
    let request =
      includesMachine
      ? StateCheck(.machineRequest, at: committed, hash: UInt64(machineVersion))
      : StateCheck(.request, at: committed)
    let id = consensus.id
    return members.filter { $0.id != id }.map { .send(request, to: $0.id) }
  }

  /// Returns whether all reachable members run one version of the application's state machine.
  ///
  /// Different versions may encode equal states differently, so they are never compared.
  private static func allRun(_ version: UInt16, in consensus: Consensus, now: Instant) -> Bool {
    consensus.reports.allSatisfy { member, report in
      guard let report, consensus.isAlive(member.id, now) else { return true }
      return FeatureLevel(rawValue: report.featureLevel).machine == version
    }
  }

  private static func reachableMembers(in consensus: Consensus, now: Instant) -> [NodeID] {
    consensus.membership.members.map(\.id).filter { consensus.isAlive($0, now) }
  }

  private mutating func record(
    _ response: StateCheck,
    from member: NodeID,
    in consensus: Consensus,
    now: Instant
  ) -> [Action] {
    if response.index > lastIndex { self.comparison?.recipients.removeAll { $0 == member } }
    guard var comparison, comparison.index == response.index,
      comparison.includesMachine == (response.step == .machineResponse),
      !comparison.hasResponse(from: member)
    else { return [] }
    comparison.responses.append((member, response.hash))
    self.comparison = comparison
    guard let majorityHash = comparison.agreedHash(in: consensus.membership) else { return [] }
    var actions: [Action] = []
    if comparison.includesMachine { isMachineSplit = false }
    if isSplit, !isMachineSplit {
      isSplit = false
      actions.append(.warn("a majority of the members agrees on the state again; resuming writes"))
    }
    let verdict = StateCheck(.verdict, at: comparison.index, hash: majorityHash)
    for (other, hash) in comparison.responses where hash != majorityHash {
      guard other != consensus.id else { return actions + [.diverge(at: comparison.index)] }
      actions.append(.send(verdict, to: other))
    }
    if comparison.responses.count == consensus.membership.members.count {
      finish(comparison, in: consensus, now: now)
    }
    return actions
  }

  private mutating func finish(_ comparison: Comparison, in consensus: Consensus, now: Instant) {
    wasUnanimous = !comparison.hasMismatch
    if comparison.includesMachine, wasUnanimous,
      Self.reachableMembers(in: consensus, now: now).allSatisfy(comparison.hasResponse)
    {
      lastMachineIndex = comparison.index
    }
    self.comparison = nil
    nextComparison = now.advanced(by: consensus.settings.heartbeatInterval * 2)
  }

  /// Finishes an overdue comparison once all reachable members have responded or it has timed out.
  private mutating func checkTimeout(in consensus: Consensus, now: Instant) -> [Action] {
    guard let comparison else { return [] }
    let isWaiting = Self.reachableMembers(in: consensus, now: now).contains {
      comparison.recipients.contains($0) && !comparison.hasResponse(from: $0)
    }
    guard !isWaiting || now >= comparison.startedAt.advanced(by: Self.comparisonTimeout) else {
      return []
    }
    finish(comparison, in: consensus, now: now)
    guard comparison.hasMismatch, comparison.agreedHash(in: consensus.membership) == nil, !isSplit
    else { return [] }
    isSplit = true
    isMachineSplit = comparison.includesMachine
    let advice =
      comparison.includesMachine
      ? "Check that the application's state machine is deterministic"
      : "Inspect each member with kvctl get --local"
    let hashes = comparison.responses.map { "member \($0.member) \(String($0.hash, radix: 16))" }
    let warning = """
      member states diverged at index \(comparison.index) and no majority agrees; rejecting \
      writes. \(advice), then remove the members with incorrect data using kvctl member remove. \
      Hashes: \(hashes.joined(separator: ", "))
      """
    return [.warn(warning)]
  }
}
