#if INJECTED_BUGS

import RoostRaft
import TestSupport
import Testing
@testable import RoostModelChecker

/// Verifies that the model checker detects injected Raft bugs, using a small model for each.
@Suite struct ExplorerBugTests {
  /// An injected bug and a model that exposes it.
  struct BugCase: Sendable, CustomTestStringConvertible {
    let bug: ConsensusBug
    var model: ExplorationModel

    init(_ bug: ConsensusBug, _ configure: (inout ExplorationModel) -> Void) {
      self.bug = bug
      model = ExplorationModel("\(bug)")
      model.bug = bug
      configure(&model)
    }

    var testDescription: String { "\(bug)" }
  }

  /// Bugs detected by checking that each node maintains its internal invariants and syncs its state
  /// before sending messages.
  static let nodeCases: [BugCase] = [
    BugCase(.voteBeforeSync) { _ in },
    BugCase(.campaignBeforeSync) { _ in },
    BugCase(.acknowledgeBeforeSync) { _ in },
    BugCase(.staleWriteMarkedDurable) {
      $0.entryLimit = 1
      $0.crashLimit = 0
    },
    BugCase(.ignoreReplyTerm) {
      $0.hasSlowDisks = false
      $0.crashLimit = 0
      $0.prologue = [.elect(1)]
    },
    BugCase(.commitMembershipEarly) {
      $0.voterCount = 2
      $0.learnerCount = 1
      $0.hasSlowDisks = false
      $0.changes = [.init(voters: [1, 2, 3])]
      $0.prologue = [.elect(1), .heartbeat(1)]
    },
    BugCase(.commitUnverified) {
      $0.hasSlowDisks = false
      $0.termLimit = 1
      $0.heartbeatLimit = 1
      $0.entryLimit = 0
      $0.prologue = [.delay([3]), .elect(1), .propose(1)]
    },
  ]

  /// Bugs detected by cluster-wide safety properties, with durability checks disabled.
  static let clusterCases: [BugCase] = [
    BugCase(.voteBeforeSync) { $0.termLimit = 1 },
    BugCase(.campaignBeforeSync) { $0.termLimit = 1 },
    BugCase(.acknowledgeBeforeSync) { $0.termLimit = 1 },
    BugCase(.countLeaderBeforeSync) { $0.termLimit = 1 },
    BugCase(.voteTwice) {
      $0.termLimit = 1
      $0.hasSlowDisks = false
    },
    BugCase(.voteWithoutLogCheck) { $0.hasSlowDisks = false },
    BugCase(.commitOlderTerm) {
      $0.hasSlowDisks = false
      $0.termLimit = 3
      $0.entryLimit = 0
      $0.crashLimit = 1
      $0.prologue = [.elect(1), .isolate([2, 3]), .propose(1)]
    },
    BugCase(.countLearner) {
      $0.voterCount = 2
      $0.learnerCount = 1
      $0.termLimit = 1
      $0.crashLimit = 0
    },
    BugCase(.ignoreOldVoters) {
      $0.joiningNodeCount = 1
      $0.hasSlowDisks = false
      $0.crashLimit = 0
      $0.termLimit = 1
      $0.entryLimit = 0
      $0.changes = [.init(voters: [1, 2, 4])]
      $0.prologue = [.elect(1), .heartbeat(1)]
    },
    BugCase(.leaveJointEarly) {
      $0.joiningNodeCount = 1
      $0.hasSlowDisks = false
      $0.crashLimit = 0
      $0.entryLimit = 0
      $0.changes = [.init(voters: [1, 2, 4])]
      $0.prologue = [
        .elect(1), .heartbeat(1), .delay([4]), .change(1, 0), .delay([2, 3, 4]), .propose(1),
        .delay([2, 3]),
      ]
    },
    BugCase(.skipPreviousTermCheck) {
      $0.hasSlowDisks = false
      $0.crashLimit = 0
      $0.entryLimit = 3
      $0.heartbeatLimit = 1
      $0.prologue = [.elect(1), .isolate([2, 3]), .propose(1)]
    },
    BugCase(.truncateWithoutConflict) {
      $0.hasSlowDisks = false
      $0.crashLimit = 0
      $0.duplicateLimit = 1
      $0.termLimit = 1
      $0.entryLimit = 3
      $0.prologue = [.elect(1)]
    },
    BugCase(.staleWriteMarkedDurable) {
      $0.entryLimit = 0
      $0.crashLimit = 0
    },
    BugCase(.reuseReadRound) {
      $0.hasSlowDisks = false
      $0.readLimit = 1
      $0.heartbeatLimit = 1
      $0.crashLimit = 0
      $0.prologue = [.elect(1)]
    },
    BugCase(.readBeforeNoOpCommit) {
      $0.hasSlowDisks = false
      $0.readLimit = 1
      $0.crashLimit = 0
      $0.prologue = [.elect(1)]
    },
    BugCase(.readWithoutQuorum) {
      $0.hasSlowDisks = false
      $0.readLimit = 1
      $0.crashLimit = 0
      $0.prologue = [.elect(1)]
    },
    BugCase(.ignoreIncarnation) {
      $0.hasSlowDisks = false
      $0.crashLimit = 0
      $0.journalLossLimit = 1
    },
  ]

  /// The bugs in `clusterCases` that take longest to find, which only a full test run covers.
  static let slowToFind: Set<ConsensusBug> = [
    .commitOlderTerm, .staleWriteMarkedDurable, .reuseReadRound,
  ]

  @Test func coversEveryInjectedBug() {
    let coveredBugs = Set((Self.nodeCases + Self.clusterCases).map(\.bug))
    // Needless copies violate no safety property, so only the simulator finds them.
    #expect(Set(ConsensusBug.allCases).subtracting(coveredBugs) == [.resendForStaleReplies])
  }

  @Test(.slow, arguments: nodeCases)
  func detectsNodeInvariantViolation(bugCase: BugCase) {
    expectViolation(bugCase.model)
  }

  @Test(.slow, arguments: clusterCases.filter { isFullTestRun || !slowToFind.contains($0.bug) })
  func detectsClusterSafetyViolation(bugCase: BugCase) {
    var model = bugCase.model
    model.checksDurability = false
    expectViolation(model)
  }

  private func expectViolation(_ model: ExplorationModel) {
    var explorer = Explorer(model)
    while explorer.stateCount < 100_000, explorer.explore(atMost: 500) {}
    let violation = explorer.violation
    let states = explorer.stateCount
    let depth = explorer.depth
    #expect(violation != nil, "no violation in \(states) states, to depth \(depth)")
    #expect(violation.map { $0.trace.count > depth } ?? true)
  }
}

#endif
