import RoostBase
import RoostWire

#if INJECTED_BUGS
package import RoostRaft
#else
import RoostRaft
#endif

/// Bugs that can be injected into ``Replica`` to verify that the tests detect them.
///
/// Each bug alters the replica's inputs or its state between turns, so the production logic stays
/// unchanged. They are compiled out of regular release builds.
package enum ReplicaBug: String, CaseIterable, Sendable {
  /// Skips one in every 100 entries.
  case entrySkipped
  /// Applies entries with a node-specific timestamp.
  case localTimestampApplied
  /// Serves confirmed reads without waiting for the read index to be applied.
  case readBeforeApplying
  /// Sends the replies for a batch to the wrong clients.
  case repliesMisrouted
  /// Drops pending requests without a reply when leadership is lost.
  case pendingRequestsDropped
  /// Ignores the minimum revision of a bounded read.
  case minRevisionIgnored
  /// Reuses an earlier read index for later reads.
  case readIndexReused
  /// Serves reads without checking permissions.
  case readPermissionsIgnored
  /// Reports being ready for promotion while a snapshot is still loading.
  case promotedBeforeLoading
  /// Runs maintenance only at its interval, regardless of events.
  case maintenanceNotScheduled
  /// Counts only complete messages as contact, so a large entry on a slow link causes an election.
  case livenessWaitsForEntries
  /// Keeps serving on a follower that makes no progress behind its leader.
  case stuckNodeKeepsClients
  /// Forwards native writes from such a follower, so that its clients keep their locks.
  case stuckNodeForwardsWrites
  /// Makes the replica's server leave unsent responses out of their connections' charges.
  case responsesUncharged
  /// Logs a retry although its first attempt is pending, so that a backlog sustains itself.
  case pendingRetriesLogged
}

#if INJECTED_BUGS

extension Replica {
  var hasInjectedBug: Bool { injectedBug != nil }

  package mutating func inject(_ bug: ReplicaBug) { injectedBug = bug }
  package mutating func inject(_ bug: ConsensusBug) { consensus = consensus.injecting(bug) }

  /// Corrupts the replica's state for the injected bug before the turn is processed.
  mutating func applyInjectedBug() {
    switch injectedBug {
    case .pendingRequestsDropped where !consensus.isLeader:
      proposals.proposedForBugInjection.removeAll()
    case .readBeforeApplying:
      for groupIndex in reads.groups.indices where reads.groups[groupIndex].index != nil {
        reads.groups[groupIndex].index = .zero
      }
    case .readIndexReused:
      guard let confirmed = reads.groups.lazy.compactMap(\.index).first else { return }
      for groupIndex in reads.groups.indices where reads.groups[groupIndex].index == nil {
        reads.groups[groupIndex].index = confirmed
      }
    case .readPermissionsIgnored:
      for groupIndex in reads.groups.indices {
        for index in reads.groups[groupIndex].pending.queries.indices {
          reads.groups[groupIndex].pending.queries[index].credential = .owner
        }
      }
    default: break
    }
  }

  /// Returns the entry to apply, as altered by the injected bug.
  mutating func applyInjectedBug(to entry: LogEntry) -> LogEntry {
    switch injectedBug {
    case .entrySkipped where entry.index.rawValue % 100 == id.rawValue:
      if let first = proposals.proposedForBugInjection.first, first.position == entry.position {
        // Fail the waiters as if another leader had overwritten the entry.
        let mismatchedPosition = LogPosition(term: .zero, index: entry.index)
        proposals.proposedForBugInjection[0] = ProposedBatch(
          position: mismatchedPosition,
          waiters: first.waiters
        )
      }
      return LogEntry(
        term: entry.term,
        index: entry.index,
        time: entry.time,
        kind: .opening,
        payload: []
      )
    case .localTimestampApplied:
      return LogEntry(
        term: entry.term,
        index: entry.index,
        time: ClusterTime(entry.time.rawValue + id.rawValue),
        kind: entry.kind,
        payload: entry.payload
      )
    case .repliesMisrouted:
      guard let first = proposals.proposedForBugInjection.first, first.position == entry.position
      else { return entry }
      let waiters = Array(first.waiters.dropFirst() + first.waiters.prefix(1))
      proposals.proposedForBugInjection[0] = ProposedBatch(
        position: first.position,
        waiters: waiters[...]
      )
    default: break
    }
    return entry
  }

  func applyInjectedBug(to bound: ReadBound) -> ReadBound {
    injectedBug == .minRevisionIgnored ? ReadBound(revision: .zero, age: bound.age) : bound
  }

  func applyInjectedBug(to report: PeerReport) -> PeerReport {
    var report = report
    if injectedBug == .promotedBeforeLoading { report.isLoadingSnapshot = false }
    return report
  }
}

#else

extension Replica {
  var hasInjectedBug: Bool { false }

  @inline(__always)
  func applyInjectedBug() {}

  @inline(__always)
  func applyInjectedBug(to entry: LogEntry) -> LogEntry { entry }

  @inline(__always)
  func applyInjectedBug(to bound: ReadBound) -> ReadBound { bound }

  @inline(__always)
  func applyInjectedBug(to report: PeerReport) -> PeerReport { report }
}

#endif
