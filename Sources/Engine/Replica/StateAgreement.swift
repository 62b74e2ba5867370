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
struct StateAgreement: Sendable {
  /// One comparison, as the leader keeps it.
  struct Comparison: Sendable {
    let index: LogIndex
    let beganAt: Instant
    /// Until then all members may still answer.
    let reviewedFrom: Instant
    /// What the members have answered, at most one answer each.
    var answers: [(member: NodeID, hash: UInt64)] = []

    /// The hash that a majority of each voter set has.
    func agreedHash(in membership: Membership) -> UInt64? {
      for candidate in answers {
        let hasSame = { id in answers.contains { $0.member == id && $0.hash == candidate.hash } }
        if membership.hasQuorum(where: hasSame) { return candidate.hash }
      }
      return nil
    }

    /// Whether two members have answered different things.
    var isContested: Bool { answers.contains { $0.hash != answers[0].hash } }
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
  var noted: StateCheck?
  var wasTold = true

  /// The first index whose snapshot would mend this node's state, if that is wrong.
  var mendableAt: LogIndex?
  /// Sentences for the operator that were not handed on yet.
  var sentences: [String] = []
}

extension Replica {
  /// Whether this node's state is known not to be the majority's.
  var isDiverged: Bool { agreement.mendableAt != nil }

  /// How long a member that lives may take to apply the entry that a comparison is about.
  private static let comparisonPatience = Duration.seconds(30)

  // MARK: Every member

  /// Takes in a step of a comparison.
  mutating func take(_ check: StateCheck, from member: NodeID, now: Instant) {
    switch check.step {
    case .question: if !consensus.isLeader { noteState(behind: check.index) }
    case .answer: if consensus.isLeader { count(check, of: member, now: now) }
    case .verdict:
      guard let noted = agreement.noted, noted.index == check.index, noted.hash != check.hash
      else { return }
      stateIsWrong(now: now)
    }
  }

  /// Notes the state's hash once that entry is the last applied one; if it was passed by already, the next question will do.
  private mutating func noteState(behind index: LogIndex) {
    agreement.awaited = index
    noteAwaitedState()
  }

  mutating func noteAwaitedState() {
    guard agreement.awaited == applied else { return }
    agreement.awaited = nil
    agreement.noted = StateCheck(.answer, at: applied, hash: state.stateHash)
    agreement.wasTold = false
  }

  /// Answers the leader, or oneself.
  mutating func tellNotedState(now: Instant) {
    guard !agreement.wasTold, let noted = agreement.noted else { return }
    agreement.wasTold = true
    if consensus.isLeader {
      count(noted, of: id, now: now)
    } else if leader != .zero {
      consensus.compareStates(noted, with: leader, into: &asked)
    }
  }

  /// Serves nobody and leads nobody from now on, until a snapshot from the leader has replaced the state.
  private mutating func stateIsWrong(now: Instant) {
    guard !isDiverged else { return }
    agreement.mendableAt = LogIndex(applied.rawValue + 1)
    agreement.comparison = nil
    agreement.sentences.append(
      """
      the state behind entry \(agreement.noted?.index ?? applied) is not what the majority has: this node serves nobody until a \
      snapshot from the leader has replaced it
      """
    )
    consensus.stepDown(now: now, into: &asked)
  }

  /// A snapshot has taken the place of a state that was wrong.
  mutating func didMendState() {
    guard isDiverged else { return }
    agreement.mendableAt = nil
    agreement.awaited = nil
    agreement.sentences.append(
      "the state was replaced by a snapshot through \(applied): this node serves again"
    )
  }

  /// While the state is wrong entries gather in memory that nobody applies: drops old ones, which the snapshot to come has to make up for.
  mutating func forgetUnapplied(keeping byteCount: Int, now: Instant) {
    guard let index = agreement.mendableAt, !applier.isAwaitingSnapshot else { return }
    consensus.forget(keeping: byteCount, through: committed, now: now)
    agreement.mendableAt = max(index, LogIndex(consensus.firstIndex.rawValue - 1))
  }

  // MARK: The leader

  /// Begins a comparison if there is anything new to compare, and ends one that takes too long.
  mutating func compareStates(now: Instant) {
    guard consensus.isEstablished, !isDiverged else {
      agreement.comparison = nil
      agreement.isSplit = false
      return
    }
    if let comparison = agreement.comparison { return review(comparison, now: now) }
    let members = consensus.membership.members
    // Who is alone agrees with itself.
    if members.count == 1 { agreement.isSplit = false }
    guard members.count > 1, now >= agreement.nextComparison,
      committed > agreement.lastIndex || !agreement.wasUnanimous
    else { return }
    agreement.lastIndex = committed
    agreement.wasUnanimous = false
    let patience = consensus.settings.electionTimeout.upperBound * 2
    agreement.comparison = StateAgreement.Comparison(
      index: committed,
      beganAt: now,
      reviewedFrom: now.advanced(by: patience)
    )
    noteState(behind: committed)
    let question = StateCheck(.question, at: committed)
    for member in members where member.id != id {
      consensus.compareStates(question, with: member.id, into: &asked)
    }
  }

  private mutating func count(_ answer: StateCheck, of member: NodeID, now: Instant) {
    guard var comparison = agreement.comparison, comparison.index == answer.index,
      !comparison.answers.contains(where: { $0.member == member })
    else { return }
    comparison.answers.append((member, answer.hash))
    agreement.comparison = comparison
    let membership = consensus.membership
    guard let agreed = comparison.agreedHash(in: membership) else { return }
    if agreement.isSplit {
      agreement.isSplit = false
      agreement.sentences.append(
        "a majority of the members agrees on the state again: writes go on"
      )
    }
    let verdict = StateCheck(.verdict, at: comparison.index, hash: agreed)
    for (other, hash) in comparison.answers where hash != agreed {
      guard other != id else { return stateIsWrong(now: now) }
      consensus.compareStates(verdict, with: other, into: &asked)
    }
    if comparison.answers.count == membership.members.count { end(comparison, now: now) }
  }

  private mutating func end(_ comparison: StateAgreement.Comparison, now: Instant) {
    agreement.wasUnanimous = !comparison.isContested
    agreement.comparison = nil
    agreement.nextComparison = now.advanced(by: consensus.settings.heartbeatInterval * 2)
  }

  /// Ends a comparison in which nobody who lives is still to answer.
  private mutating func review(_ comparison: StateAgreement.Comparison, now: Instant) {
    guard now >= comparison.reviewedFrom else { return }
    let membership = consensus.membership
    let isAwaited = membership.members.contains { member in
      consensus.isAlive(member.id, now)
        && !comparison.answers.contains { $0.member == member.id }
    }
    guard !isAwaited || now >= comparison.beganAt.advanced(by: Self.comparisonPatience) else {
      return
    }
    if comparison.isContested, comparison.agreedHash(in: membership) == nil, !agreement.isSplit {
      agreement.isSplit = true
      let hashes = comparison.answers.map { "member \($0.member) \(String($0.hash, radix: 16))" }
      agreement.sentences.append(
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
