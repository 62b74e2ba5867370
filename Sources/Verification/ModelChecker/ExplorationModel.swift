import RoostBase
package import RoostRaft

/// The cluster configuration and permitted faults for one model checker run.
///
/// The limits keep the state space finite. Events without a limit can occur at any time and any
/// number of times. See `Docs/internals/TESTING.md` for details.
package struct ExplorationModel: Sendable {
  package var name: String
  /// A one-line description of the model.
  package var summary = ""

  // Nodes are numbered from 1: voters first, then learners, then joining nodes.
  package var voterCount = 3
  package var learnerCount = 0
  /// The number of nodes that start with no membership and wait to be added.
  package var joiningNodeCount = 0

  // Search bounds.
  package var termLimit: UInt64 = 2
  /// The log length at which the leader stops receiving proposals.
  package var entryLimit: UInt64 = 2
  /// The limit on the number of in-flight messages.
  ///
  /// A state that exceeds the limit is still checked, but its successors aren't explored.
  package var messageLimit = 24

  // Fault and event budgets.
  package var crashLimit = 1
  /// The maximum number of duplicate deliveries.
  package var duplicateLimit = 0
  /// The maximum number of spontaneous step-downs, which model CheckQuorum failures.
  package var stepDownLimit = 0
  /// The maximum number of timer-driven heartbeat rounds per term.
  package var heartbeatLimit = 0
  package var readLimit = 0
  package var transferLimit = 0
  package var snapshotLimit = 0
  /// The maximum number of restarts with an empty disk and a new incarnation.
  package var journalLossLimit = 0
  /// The maximum number of restarts with a log truncated by corruption.
  package var corruptionLimit = 0
  /// Whether a node with a corrupted log knows where the log originally ended.
  package var detectsCorruption = true
  /// The membership changes that can be requested, of which each execution has at most one.
  package var changes: [Change] = []
  /// Whether writes can be delayed arbitrarily and lost in a crash.
  ///
  /// If `false`, each write becomes durable before the next event.
  package var hasSlowDisks = true
  /// Whether a crash can leave a partial write on disk.
  package var allowsTornWrites = false
  /// Whether pre-vote messages are exchanged, rather than assumed to be granted.
  package var usesPreVote = false

  /// The setup steps to run before the search starts.
  package var prologue: [PrologueStep] = []

  /// Whether to check per-node invariants, including that votes and entries are durable before they
  /// are acknowledged.
  package var checksDurability = true
  /// The bug to inject, which is ignored in builds without `INJECTED_BUGS`.
  package var bug: ConsensusBug?

  /// Whether to drop obsolete messages and merge symmetric states.
  ///
  /// Disabling this makes the search much slower but should reach the same abstract states.
  package var usesStateReduction = true
  /// Whether to compute ``Explorer/abstractStateCount``.
  package var countsAbstractStates = false

  package init(_ name: String) { self.name = name }

  package struct Change: Sendable {
    package var voters: [UInt64]
    /// The nodes that rejoin with a new incarnation after losing their journals.
    package var rejoining: Set<UInt64> = []

    var members: [Member] {
      voters.sorted().map {
        Member(NodeID($0), incarnation: Incarnation(rejoining.contains($0) ? 1 : 0))
      }
    }
  }

  /// A setup step that runs before the search.
  ///
  /// After each step, all pending writes complete and all deliverable messages arrive.
  package enum PrologueStep: Sendable {
    case elect(UInt64)
    case heartbeat(UInt64)
    case propose(UInt64)
    case loseJournal(UInt64)
    /// Requests the membership change at the given index in `changes`.
    case change(UInt64, Int)
    /// Starts dropping messages to and from these nodes.
    case isolate([UInt64])
    /// Starts holding messages to and from these nodes in flight.
    case delay([UInt64])
  }
}

extension ExplorationModel {
  var nodeCount: Int { voterCount + learnerCount + joiningNodeCount }

  var bootstrapMembership: Membership {
    Membership(
      bootstrap: (1...UInt64(voterCount + learnerCount)).map {
        Member(NodeID($0), targetRole: $0 <= UInt64(voterCount) ? .voter : .learner)
      }
    )
  }

  /// Whether disks never lose synced data.
  var hasReliableDisks: Bool { journalLossLimit == 0 && corruptionLimit == 0 }

  func isBootstrapMember(_ id: NodeID) -> Bool { id.rawValue <= UInt64(voterCount + learnerCount) }

  /// A Raft configuration with one entry per message and a small in-flight window.
  var settings: RaftConfiguration {
    var settings = RaftConfiguration()
    settings.electionTimeout = .seconds(10) ... .seconds(10)
    settings.messageByteLimit = 1
    settings.inFlightMessageLimit = 2
    settings.snapshotChunkByteLimit = 1
    return settings
  }

  /// The fixed time at which events occur.
  static let baseTime = Instant(nanoseconds: 1_000_000_000)
  /// A time late enough that leader stickiness no longer blocks votes.
  static let leaderExpiryTime = baseTime.advanced(by: .seconds(60))
  /// A time late enough to retry read index requests but before the election timeout.
  static let retryTime = baseTime.advanced(by: .seconds(1))

  /// The node ID permutations that preserve every membership, starting with the identity.
  ///
  /// Element `i` of a permutation is the new ID of node `i + 1`.
  var symmetries: [[UInt64]] {
    let ids = (1...UInt64(nodeCount)).map { $0 }
    // Simultaneous pre-votes are decided by node ID, so the nodes aren't interchangeable.
    guard !usesPreVote else { return [ids] }
    var groups: [Set<UInt64>] = [
      Set(1...UInt64(voterCount)), Set(ids.filter { isBootstrapMember(NodeID($0)) }),
    ]
    for change in changes {
      groups += [Set(change.voters), change.rejoining]
    }
    return Self.permutations(of: ids).filter { permutation in
      groups.allSatisfy { group in Set(group.map { permutation[Int($0) - 1] }) == group }
    }
  }

  private static func permutations(of items: [UInt64]) -> [[UInt64]] {
    guard items.count > 1 else { return [items] }
    return items.indices.flatMap { index in
      var remaining = items
      let first = remaining.remove(at: index)
      return permutations(of: remaining).map { [first] + $0 }
    }
  }
}
