import RoostBase
import RoostWire

#if INJECTED_BUGS
package import RoostRaft
#else
import RoostRaft
#endif

/// Bugs that can be planted into ``Replica``, to see that the tests find them.
///
/// The replica's own code knows nothing of them: they change what it takes in, and what it remembers between two turns. A plain
/// release build contains none of it.
package enum ReplicaBug: String, CaseIterable, Sendable {
  /// One entry in a hundred is not applied.
  case entrySkipped
  /// Entries are applied under this node's own time.
  case ownTimeApplied
  /// Reads are answered as soon as they are confirmed, whatever was applied.
  case readBeforeApplying
  /// The replies of a batch go to each other's callers.
  case repliesRotated
  /// Whoever waits when leadership ends is forgotten.
  case waitersForgotten
  /// A node's own state answers however old it is.
  case boundIgnored
  /// What confirms some reads counts for those that came later.
  case readsJoinOldGroup
  /// Reads are answered whatever their users may see.
  case rightsOfReadersIgnored
}

#if INJECTED_BUGS

extension Replica {
  package mutating func inject(_ bug: ReplicaBug) { injectedBug = bug }
  package mutating func inject(_ bug: ConsensusBug) { consensus = consensus.injecting(bug) }

  /// Does what a node with the planted bug does before its turn takes effect.
  mutating func applyInjectedBug() {
    switch injectedBug {
    case .waitersForgotten where !consensus.isLeader: proposals.proposedForBugInjection.removeAll()
    case .readBeforeApplying:
      for place in reads.groups.indices where reads.groups[place].index != nil {
        reads.groups[place].index = .zero
      }
    case .readsJoinOldGroup:
      guard let confirmed = reads.groups.lazy.compactMap(\.index).first else { return }
      for place in reads.groups.indices where reads.groups[place].index == nil {
        reads.groups[place].index = confirmed
      }
    case .rightsOfReadersIgnored:
      for place in reads.groups.indices {
        reads.groups[place].waiting.queries = reads.groups[place].waiting.queries.map { query in
          let client = ClientTicket(
            connection: query.client.connection,
            correlationID: query.client.correlationID,
            arrivedAt: query.client.arrivedAt,
            work: query.client.work,
            credential: .owner
          )
          return PendingQuery(client: client, content: query.content)
        }
      }
    default: break
    }
  }

  /// Takes an entry that is to be applied as a node with the planted bug does.
  mutating func applyInjectedBug(to entry: LogEntry) -> LogEntry {
    switch injectedBug {
    case .entrySkipped where entry.index.rawValue % 100 == id.rawValue:
      if let first = proposals.proposedForBugInjection.first, first.position == entry.position {
        // Those who wait are told what they would be told of another leader's entry.
        let elsewhere = LogPosition(term: .zero, index: entry.index)
        proposals.proposedForBugInjection[0] = ProposedBatch(
          position: elsewhere,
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
    case .ownTimeApplied:
      return LogEntry(
        term: entry.term,
        index: entry.index,
        time: ClusterTime(entry.time.rawValue + id.rawValue),
        kind: entry.kind,
        payload: entry.payload
      )
    case .repliesRotated:
      guard let first = proposals.proposedForBugInjection.first, first.position == entry.position
      else { return entry }
      let waiters = Array(first.waiters.dropFirst() + first.waiters.prefix(1))
      proposals.proposedForBugInjection[0] = ProposedBatch(
        position: first.position,
        waiters: waiters
      )
    default: break
    }
    return entry
  }

  func applyInjectedBug(to bound: ReadBound) -> ReadBound {
    injectedBug == .boundIgnored ? ReadBound(revision: .zero, age: bound.age) : bound
  }
}

#else

extension Replica {
  @inline(__always)
  func applyInjectedBug() {}

  @inline(__always)
  func applyInjectedBug(to entry: LogEntry) -> LogEntry { entry }

  @inline(__always)
  func applyInjectedBug(to bound: ReadBound) -> ReadBound { bound }
}

#endif
