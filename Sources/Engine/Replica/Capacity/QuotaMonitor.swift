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
    var member: NodeID
    /// Whether the usage has exceeded the quota ever since that was lowered.
    ///
    /// A store that merely filled up exceeds it too, by one command, so the usage can't tell.
    var isBelowUsage: Bool
    /// The lowest figure among the other voters, or 0 if there is none.
    ///
    /// A later leader assumes it for each of them that hasn't reported.
    var nextQuota: UInt64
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
  /// The quota is the lowest figure among the voters. The last figure of a voter that is down still
  /// counts, so that it can come back, unless it was already too low for the data.
  func decide(_ voters: [Voter], current: Decision, usage: UInt64, now: Instant) -> Decision? {
    let isSettled = leadingSince.map { now >= $0.advanced(by: Self.gracePeriod) } ?? false
    var figures: [(quota: UInt64, rank: Int, member: NodeID)] = []
    for voter in voters {
      let reported = min(voter.report?.supportedQuota ?? 0, ClusterSetting.supportedQuota.maxValue)
      let assumed =
        voter.id == current.member ? current.quota : max(current.quota, current.nextQuota)
      // Ignore small changes, because some file systems report a total size that varies.
      let similar = [current.quota, current.nextQuota].first {
        reported.distance(from: $0) <= $0 / 64
      }
      let quota = reported == 0 ? assumed : similar ?? reported
      let wasTooLow = usage > quota && (current.isBelowUsage || quota < current.quota)
      guard quota > 0, voter.isAlive || !isSettled || !wasTooLow else { continue }
      // Among equal figures, keep naming the same member, or else prefer one that has reported.
      figures.append((quota, voter.id == current.member ? 0 : reported > 0 ? 1 : 2, voter.id))
    }
    figures.sort { $0 < $1 }
    guard let (quota, _, member) = figures.first else { return nil }
    let wasLowered = current.quota == 0 || quota < current.quota
    let isBelowUsage = usage > quota && (current.isBelowUsage || wasLowered)
    let decision = Decision(
      quota: quota,
      member: member,
      isBelowUsage: isBelowUsage,
      nextQuota: figures.dropFirst().first?.quota ?? 0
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
}

extension QuotaMonitor.Decision {
  init(in state: borrowing ReplicatedState) {
    quota = state.value(of: .supportedQuota)
    member = NodeID(state.value(of: .quotaMember))
    isBelowUsage = state.value(of: .isQuotaBelowUsage) == 1
    nextQuota = state.value(of: .nextQuota)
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
