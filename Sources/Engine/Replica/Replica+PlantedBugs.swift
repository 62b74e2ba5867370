import RoostBase
import RoostWire

#if PLANTED_BUGS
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

#if PLANTED_BUGS

extension Replica {
  package mutating func plant(_ bug: ReplicaBug) { plantedBug = bug }
  package mutating func plant(_ bug: ConsensusBug) { consensus = consensus.planted(bug) }

  /// Does what a node with the planted bug does before its turn takes effect.
  mutating func misbehave() {
    switch plantedBug {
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
            correlation: query.client.correlation,
            arrivedAt: query.client.arrivedAt,
            work: query.client.work,
            credential: .owner
          )
          return WaitingQuery(client: client, content: query.content)
        }
      }
    default: break
    }
  }

  /// Takes an entry that is to be applied as a node with the planted bug does.
  mutating func misread(_ entry: Entry) -> Entry {
    switch plantedBug {
    case .entrySkipped where entry.index.rawValue % 100 == id.rawValue:
      if let first = proposals.proposedForBugInjection.first, first.position == entry.position {
        // Those who wait are told what they would be told of another leader's entry.
        let elsewhere = LogPosition(term: .zero, index: entry.index)
        proposals.proposedForBugInjection[0] = ProposedBatch(
          position: elsewhere,
          waiters: first.waiters
        )
      }
      return Entry(
        term: entry.term,
        index: entry.index,
        time: entry.time,
        kind: .opening,
        payload: []
      )
    case .ownTimeApplied:
      return Entry(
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

  func misread(_ bound: ReadBound) -> ReadBound {
    plantedBug == .boundIgnored ? ReadBound(revision: .zero, age: bound.age) : bound
  }
}

#else

extension Replica {
  @inline(__always)
  func misbehave() {}

  @inline(__always)
  func misread(_ entry: Entry) -> Entry { entry }

  @inline(__always)
  func misread(_ bound: ReadBound) -> ReadBound { bound }
}

#endif
