import RoostBase
import RoostRaft
import RoostStore

/// Whether the members hold the same state behind the same entry, as far as one of them knows.
///
/// The leader compares, one entry at a time:
///
/// 1. It asks every member for the hash of its state behind the newest committed entry.
/// 2. A member notes its hash once it has applied exactly that entry, and answers.
/// 3. A hash that a majority of the voters has is right. Who has another is told, and so is the leader itself.
///
/// A member whose state is wrong leads no more and serves nobody until a snapshot has replaced the state. Its log is whole: it goes on
/// to vote and to acknowledge. Where no majority agrees, writes stop.
struct DivergenceDetector: Sendable {
  /// One comparison, as the leader keeps it.
  struct Comparison: Sendable {
    let index: LogIndex
    let beganAt: Instant
    /// Until then all members may still answer.
    let reviewedFrom: Instant
    /// What the members have answered, at most one answer each.
    var responses: [(member: NodeID, hash: UInt64)] = []

    /// The hash that a majority of each voter set has.
    func agreedHash(in membership: Membership) -> UInt64? {
      for candidate in responses {
        let hasSame = { id in responses.contains { $0.member == id && $0.hash == candidate.hash } }
        if membership.hasQuorum(where: hasSame) { return candidate.hash }
      }
      return nil
    }

    /// Whether two members have answered different things.
    var isContested: Bool { responses.contains { $0.hash != responses[0].hash } }
  }

  var comparison: Comparison?
  /// The entry that the last comparison was about, and whether all members agreed.
  var lastIndex = LogIndex.zero
  var wasUnanimous = true
  var nextComparison = Instant(nanoseconds: 0)
  /// As a leader: the members hold different states, and no majority agrees.
  var isSplit = false

  /// The entry behind which this node has to note its hash, which is not applied yet.
  var awaited: LogIndex?
  /// The last hash that was asked for, and whether it was told.
  var recorded: StateCheck?
  var wasReported = true

  /// The first index whose snapshot would mend this node's state, if that is wrong.
  var minRepairIndex: LogIndex?
  /// Sentences for the operator that were not handed on yet.
  var warnings: [String] = []
}

extension Replica {
  /// Whether this node's state is known not to be the majority's.
  var isDiverged: Bool { divergenceDetector.minRepairIndex != nil }

  /// How long a member that lives may take to apply the entry that a comparison is about.
  private static let comparisonTimeout = Duration.seconds(30)

  // MARK: Every member

  /// Takes in a step of a comparison.
  mutating func handleStateCheck(_ check: StateCheck, from member: NodeID, now: Instant) {
    switch check.step {
    case .question: if !consensus.isLeader { recordStateHash(after: check.index) }
    case .answer: if consensus.isLeader { count(check, of: member, now: now) }
    case .verdict:
      guard let recorded = divergenceDetector.recorded, recorded.index == check.index,
        recorded.hash != check.hash
      else { return }
      markDiverged(now: now)
    }
  }

  /// Notes the state's hash once that entry is the last applied one; if it was passed by already, the next question will do.
  private mutating func recordStateHash(after index: LogIndex) {
    divergenceDetector.awaited = index
    recordAwaitedStateHash()
  }

  mutating func recordAwaitedStateHash() {
    guard divergenceDetector.awaited == applied else { return }
    divergenceDetector.awaited = nil
    divergenceDetector.recorded = StateCheck(.answer, at: applied, hash: state.stateHash)
    divergenceDetector.wasReported = false
  }

  /// Answers the leader, or oneself.
  mutating func reportStateHash(now: Instant) {
    guard !divergenceDetector.wasReported, let recorded = divergenceDetector.recorded else {
      return
    }
    divergenceDetector.wasReported = true
    if consensus.isLeader {
      count(recorded, of: id, now: now)
    } else if leader != .zero {
      consensus.compareStates(recorded, with: leader, into: &raftEffects)
    }
  }

  /// Serves nobody and leads nobody from now on, until a snapshot from the leader has replaced the state.
  private mutating func markDiverged(now: Instant) {
    guard !isDiverged else { return }
    divergenceDetector.minRepairIndex = LogIndex(applied.rawValue + 1)
    divergenceDetector.comparison = nil
    divergenceDetector.warnings.append(
      """
      the state behind entry \(divergenceDetector.recorded?.index ?? applied) is not what the majority has: this node serves nobody until a \
      snapshot from the leader has replaced it
      """
    )
    consensus.stepDown(now: now, into: &raftEffects)
  }

  /// A snapshot has taken the place of a state that was wrong.
  mutating func didRepairState() {
    guard isDiverged else { return }
    divergenceDetector.minRepairIndex = nil
    divergenceDetector.awaited = nil
    divergenceDetector.warnings.append(
      "the state was replaced by a snapshot through \(applied): this node serves again"
    )
  }

  /// While the state is wrong entries gather in memory that nobody applies: drops old ones, which the snapshot to come has to make up for.
  mutating func discardUnapplied(keeping byteCount: Int, now: Instant) {
    guard let index = divergenceDetector.minRepairIndex, !applier.isAwaitingSnapshot else { return }
    consensus.trimLog(keeping: byteCount, through: committed, now: now)
    divergenceDetector.minRepairIndex = max(index, LogIndex(consensus.firstIndex.rawValue - 1))
  }

  // MARK: The leader

  /// Begins a comparison if there is anything new to compare, and ends one that takes too long.
  mutating func compareStates(now: Instant) {
    guard consensus.isEstablished, !isDiverged else {
      divergenceDetector.comparison = nil
      divergenceDetector.isSplit = false
      return
    }
    if let comparison = divergenceDetector.comparison { return review(comparison, now: now) }
    let members = consensus.membership.members
    // Who is alone agrees with itself.
    if members.count == 1 { divergenceDetector.isSplit = false }
    guard members.count > 1, now >= divergenceDetector.nextComparison,
      committed > divergenceDetector.lastIndex || !divergenceDetector.wasUnanimous
    else { return }
    divergenceDetector.lastIndex = committed
    divergenceDetector.wasUnanimous = false
    let patience = consensus.settings.electionTimeout.upperBound * 2
    divergenceDetector.comparison = DivergenceDetector.Comparison(
      index: committed,
      beganAt: now,
      reviewedFrom: now.advanced(by: patience)
    )
    recordStateHash(after: committed)
    let question = StateCheck(.question, at: committed)
    for member in members where member.id != id {
      consensus.compareStates(question, with: member.id, into: &raftEffects)
    }
  }

  private mutating func count(_ answer: StateCheck, of member: NodeID, now: Instant) {
    guard var comparison = divergenceDetector.comparison, comparison.index == answer.index,
      !comparison.responses.contains(where: { $0.member == member })
    else { return }
    comparison.responses.append((member, answer.hash))
    divergenceDetector.comparison = comparison
    let membership = consensus.membership
    guard let agreed = comparison.agreedHash(in: membership) else { return }
    if divergenceDetector.isSplit {
      divergenceDetector.isSplit = false
      divergenceDetector.warnings.append(
        "a majority of the members agrees on the state again: writes go on"
      )
    }
    let verdict = StateCheck(.verdict, at: comparison.index, hash: agreed)
    for (other, hash) in comparison.responses where hash != agreed {
      guard other != id else { return markDiverged(now: now) }
      consensus.compareStates(verdict, with: other, into: &raftEffects)
    }
    if comparison.responses.count == membership.members.count { end(comparison, now: now) }
  }

  private mutating func end(_ comparison: DivergenceDetector.Comparison, now: Instant) {
    divergenceDetector.wasUnanimous = !comparison.isContested
    divergenceDetector.comparison = nil
    divergenceDetector.nextComparison = now.advanced(by: consensus.settings.heartbeatInterval * 2)
  }

  /// Ends a comparison in which nobody who lives is still to answer.
  private mutating func review(_ comparison: DivergenceDetector.Comparison, now: Instant) {
    guard now >= comparison.reviewedFrom else { return }
    let membership = consensus.membership
    let isAwaited = membership.members.contains { member in
      consensus.isAlive(member.id, now)
        && !comparison.responses.contains { $0.member == member.id }
    }
    guard !isAwaited || now >= comparison.beganAt.advanced(by: Self.comparisonTimeout) else {
      return
    }
    if comparison.isContested, comparison.agreedHash(in: membership) == nil,
      !divergenceDetector.isSplit
    {
      divergenceDetector.isSplit = true
      let hashes = comparison.responses.map { "member \($0.member) \(String($0.hash, radix: 16))" }
      divergenceDetector.warnings.append(
        """
        the members hold different states behind entry \(comparison.index) and no majority agrees: writes stop. Look which \
        data is right (kvctl get --local asks one member) and remove the others (kvctl member remove). Hashes: \
        \(hashes.joined(separator: ", "))
        """
      )
    }
    end(comparison, now: now)
  }
}
