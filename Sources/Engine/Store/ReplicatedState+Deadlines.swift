package import RoostBase

/// A part of the state that changes when cluster time passes, even if there are no requests.
///
/// Only an entry advances the state's time, so each such part must be listed here. Otherwise, it
/// never changes in an idle cluster.
private enum Expiration: CaseIterable {
  /// Sessions, leases, keys with a TTL, lock delays, wait timeouts, and their cleanup.
  case timers
  case oneShotReplies
  case tokens
  case historyAge
  case historySize
  case historyHolds
  case peakUsage
}

extension ReplicatedState {
  /// The time at which the leader must append an entry, or `nil` if nothing will ever expire.
  package var nextDeadline: ClusterTime? {
    var earliest = ClusterTime.never
    for expiration in Expiration.allCases {
      earliest = min(earliest, deadline(of: expiration) ?? .never)
    }
    return earliest == .never ? nil : earliest
  }

  /// Whether the last entry left work that was already due, because it had run out of steps.
  package var hasCleanupBacklog: Bool { nextDeadline.map { $0 <= time } ?? false }

  /// A running total of the empty entries that suffice to expire every key that has been attached
  /// to a lease or session.
  ///
  /// The leader uses its growth to limit how many it appends at a time.
  ///
  /// Expiring a key takes at most two cleanup steps: one for its lease's timer and one for the
  /// deletion. Counting three lets the cleanup run faster than the writes.
  package var cleanupDemand: Int { keyspace.totalAttachedCount &* 3 / max(limits.cleanupSteps, 1) }

  @inline(__always)
  private func deadline(of expiration: Expiration) -> ClusterTime? {
    switch expiration {
    case .timers: timers.first?.time
    case .oneShotReplies: replyCache.nextDeadline
    case .tokens: applyInjectedBug(toTokenExpiry: nextTokenExpiry)
    case .historyAge: historyDeadline
    case .historySize: isHistoryOverLimit ? time : nil
    case .historyHolds: keyspace.holds.nextDeadline
    case .peakUsage: peakUsageDeadline
    }
  }
}
