import RoostBase
import RoostRaft
import RoostStore
import RoostWire

/// Derives the storage quota from the voters' reports, and warns as the store fills up.
struct QuotaMonitor: Sendable {
  /// A voter as the leader sees it.
  struct Voter {
    let id: NodeID
    /// Its last report, or `nil` if it hasn't sent one to this leader.
    let report: PeerReport?
    let isAlive: Bool
  }

  /// The replicated settings that the leader maintains.
  struct Decision: Equatable {
    /// The most data that every voter has room for, or 0 if that isn't known yet.
    var quota: UInt64
    /// The voter with the lowest limit, which messages name as the reason for the quota.
    var member: NodeID
    /// Whether the usage has exceeded the quota ever since that was lowered.
    ///
    /// Comparing the usage with the quota can't show this, because a store that fills up normally
    /// also exceeds its quota, by up to one command.
    var isBelowUsage: Bool
    /// The lowest limit among the other voters, or 0 if there is none.
    ///
    /// A later leader assumes it for each of them that hasn't reported.
    var nextQuota: UInt64
  }

  /// The quota that one voter allows.
  private struct Limit: Comparable {
    /// The order in which voters with equal limits are named as the reason for the quota.
    enum Preference: Comparable { case alreadyNamed, hasReported, other }

    let quota: UInt64
    let preference: Preference
    let member: NodeID

    static func < (left: Limit, right: Limit) -> Bool {
      (left.quota, left.preference, left.member) < (right.quota, right.preference, right.member)
    }
  }

  private enum Level: Sendable { case normal, nearlyFull, full }

  private static let warningInterval = Duration.seconds(5)
  /// The time for which a new leader waits before it considers a silent voter to be down.
  private static let gracePeriod = Duration.seconds(2)

  /// A reachable voter that is out of memory, as far as this leader knows.
  private(set) var exhaustedVoter: NodeID?
  private var leadingSince: Instant?
  /// The position of this node's last proposal.
  private var lastProposal = LogPosition.start
  /// The level of usage that was last logged.
  private var level = Level.normal
  private var nextWarning = Instant(nanoseconds: 0)

  /// Records the voters, which is an empty array unless this node is the leader.
  mutating func observe(_ voters: [Voter], now: Instant) {
    leadingSince = voters.isEmpty ? nil : leadingSince ?? now
    exhaustedVoter = voters.first { $0.isAlive && $0.report?.isOutOfMemory == true }?.id
  }

  /// Returns the settings to propose, or `nil` if the current ones still apply.
  ///
  /// The quota is the lowest limit among the voters. The last limit of a voter that is down still
  /// counts, so that it can come back, unless it was already too low for the data.
  func decide(_ voters: [Voter], current: Decision, usage: UInt64, now: Instant) -> Decision? {
    var limits: [Limit] = []
    for voter in voters {
      let limit = Self.limit(of: voter, given: current)
      guard limit.quota > 0 else { continue }
      if isDown(voter, now: now), current.isReduced(to: limit.quota, below: usage) { continue }
      limits.append(limit)
    }
    limits.sort()
    guard let lowest = limits.first else { return nil }
    // The first quota has no earlier one to be compared with, and counts as a reduction.
    let isFirstQuotaTooLow = current.quota == 0 && lowest.quota < usage
    let decision = Decision(
      quota: lowest.quota,
      member: lowest.member,
      isBelowUsage: isFirstQuotaTooLow || current.isReduced(to: lowest.quota, below: usage),
      nextQuota: limits.dropFirst().first?.quota ?? 0
    )
    return decision == current ? nil : decision
  }

  /// Returns whether the last proposal has been applied or was made in an earlier term.
  func canPropose(in term: Term, applied: LogIndex) -> Bool {
    lastProposal.term != term || lastProposal.index <= applied
  }

  mutating func didPropose(at position: LogPosition) { lastProposal = position }

  /// Returns a message for the log if the store has crossed a threshold of its quota.
  mutating func warning(about state: borrowing ReplicatedState, now: Instant) -> String? {
    guard now >= nextWarning else { return nil }
    let percentage = state.storageUsage * 100 / state.storageQuota
    let isNearlyFull = percentage >= ClusterSetting.quotaWarningPercentage
    let previous = level
    level = state.isStorageFull ? .full : isNearlyFull ? .nearlyFull : .normal
    guard level != previous else { return nil }
    nextWarning = now.advanced(by: Self.warningInterval)
    let consequence =
      level == .full
      ? "; rejecting writes that add data until keys are deleted or the quota grows"
      : previous == .full ? "; resuming writes" : ""
    return "the store uses \(percentage)% of its quota (\(state.quotaSource))\(consequence)"
  }

  /// Returns whether a voter is silent although this leader has had time to hear from it.
  private func isDown(_ voter: Voter, now: Instant) -> Bool {
    guard !voter.isAlive, let leadingSince else { return false }
    return now >= leadingSince.advanced(by: Self.gracePeriod)
  }

  /// Returns the limit that a voter has reported, or else the one that earlier decisions imply.
  private static func limit(of voter: Voter, given current: Decision) -> Limit {
    let reported = min(voter.report?.supportedQuota ?? 0, ClusterSetting.supportedQuota.maxValue)
    let hasReported = reported > 0
    return Limit(
      quota: hasReported ? current.stabilized(reported) : current.assumedQuota(of: voter.id),
      preference: voter.id == current.member ? .alreadyNamed : hasReported ? .hasReported : .other,
      member: voter.id
    )
  }
}

extension QuotaMonitor.Decision {
  init(in state: borrowing ReplicatedState) {
    quota = state.value(of: .supportedQuota)
    member = NodeID(state.value(of: .quotaMember))
    isBelowUsage = state.value(of: .isQuotaBelowUsage) == 1
    nextQuota = state.value(of: .nextQuota)
  }

  /// Returns the limit to assume for a voter that hasn't reported, or 0 if there is none.
  fileprivate func assumedQuota(of voter: NodeID) -> UInt64 {
    voter == member ? quota : max(quota, nextQuota)
  }

  /// Returns `quota` or `nextQuota` if a reported limit is within 1/64 of it, or else that limit.
  ///
  /// Some file systems report a total size that varies, and each change would take a log entry.
  fileprivate func stabilized(_ reported: UInt64) -> UInt64 {
    [quota, nextQuota].first { reported.distance(from: $0) <= $0 / 64 } ?? reported
  }

  /// Returns whether the usage exceeds `newQuota` because of a reduction, now or earlier.
  fileprivate func isReduced(to newQuota: UInt64, below usage: UInt64) -> Bool {
    usage > newQuota && (newQuota < quota || isBelowUsage)
  }

  /// The payload of the entry that stores the decision.
  var payload: [UInt8] {
    var payload: [UInt8] = []
    let settings: [(ClusterSetting, UInt64)] = [
      (.supportedQuota, quota), (.quotaMember, member.rawValue),
      (.isQuotaBelowUsage, isBelowUsage ? 1 : 0), (.nextQuota, nextQuota),
    ]
    for (setting, value) in settings {
      let request = Request(.node, .configure(setting, value)).encoded()
      RequestBatch.append(request.span, of: .owner, to: &payload)
    }
    return payload
  }
}

extension UInt64 {
  fileprivate func distance(from other: UInt64) -> UInt64 {
    Swift.max(self, other) - Swift.min(self, other)
  }
}
