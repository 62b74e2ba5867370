/// The models that `kvsim explore` checks.
///
/// Each model targets one part of the protocol. The larger ones don't finish within the default
/// limits, and are then checked only up to the depth that the search reports.
extension ExplorationModel {
  package static var catalog: [ExplorationModel] {
    [
      elections, preVotes, replication, oldTerms, pair, reads, followerReads, transfers, snapshots,
      learner, promotion, pairReplacement, replacement, replacementMidway, amnesia, rebirth, damage,
      deep,
    ]
  }

  /// Leader election with delayed writes, crashes, and duplicate messages.
  package static var elections: ExplorationModel {
    var model = ExplorationModel("elections")
    model.summary = "three voters, two terms, torn writes, a crash, a duplicate message"
    model.entryLimit = 1
    model.duplicateLimit = 1
    model.allowsTornWrites = true
    return model
  }

  /// Leader election with pre-vote.
  package static var preVotes: ExplorationModel {
    var model = ExplorationModel("pre-votes")
    model.summary = "three voters, two terms, pre-votes, instant writes, a crash"
    model.entryLimit = 0
    model.hasSlowDisks = false
    model.usesPreVote = true
    return model
  }

  /// Log replication across leader changes.
  package static var replication: ExplorationModel {
    var model = ExplorationModel("replication")
    model.summary = "three voters, two terms, three entries, instant writes, heartbeats, a crash"
    model.hasSlowDisks = false
    model.entryLimit = 3
    model.heartbeatLimit = 1
    model.prologue = [.elect(1)]
    return model
  }

  /// Uncommitted entries from earlier terms (Raft Figure 8).
  package static var oldTerms: ExplorationModel {
    var model = ExplorationModel("old-terms")
    model.summary = "three voters, three terms, instant writes, leader step-downs, a crash"
    model.hasSlowDisks = false
    model.termLimit = 3
    model.entryLimit = 1
    model.stepDownLimit = 2
    return model
  }

  /// Two voters that can crash any number of times, possibly losing unreplicated entries each time.
  package static var pair: ExplorationModel {
    var model = ExplorationModel("pair")
    model.summary = "two voters, three terms, two entries, torn writes, unlimited crashes"
    model.voterCount = 2
    model.termLimit = 3
    model.entryLimit = 2
    model.crashLimit = .max
    model.allowsTornWrites = true
    model.heartbeatLimit = 1
    return model
  }

  /// ReadIndex reads across leader changes.
  package static var reads: ExplorationModel {
    var model = ExplorationModel("reads")
    model.summary = "three voters, two terms, a read, instant writes, a crash, a duplicate message"
    model.hasSlowDisks = false
    model.readLimit = 1
    model.duplicateLimit = 1
    model.prologue = [.elect(1)]
    return model
  }

  /// Two reads that can share heartbeat rounds and be retried.
  package static var followerReads: ExplorationModel {
    var model = ExplorationModel("follower-reads")
    model.summary = "two voters, two terms, two reads, instant writes, a crash, duplicate messages"
    model.voterCount = 2
    model.hasSlowDisks = false
    model.readLimit = 2
    model.duplicateLimit = 2
    model.prologue = [.elect(1)]
    return model
  }

  /// Leadership transfer.
  package static var transfers: ExplorationModel {
    var model = ExplorationModel("transfers")
    model.summary = "three voters, three terms, two leadership transfers, instant writes, a crash"
    model.termLimit = 3
    model.hasSlowDisks = false
    model.transferLimit = 2
    model.prologue = [.elect(1), .heartbeat(1)]
    return model
  }

  /// Log compaction and snapshot transfer.
  package static var snapshots: ExplorationModel {
    var model = ExplorationModel("snapshots")
    model.summary = "three voters, two terms, two snapshots, torn writes, crashes"
    model.entryLimit = 3
    model.snapshotLimit = 2
    model.crashLimit = 2
    model.allowsTornWrites = true
    model.prologue = [.elect(1), .isolate([3]), .propose(1), .heartbeat(1)]
    return model
  }

  /// Replication to a learner, which must not count toward a quorum.
  package static var learner: ExplorationModel {
    var model = ExplorationModel("learner")
    model.summary = "two voters and a learner, two terms, two entries, slow disks, crashes"
    model.voterCount = 2
    model.learnerCount = 1
    model.crashLimit = 2
    return model
  }

  /// Promotion of a learner to voter.
  package static var promotion: ExplorationModel {
    var model = ExplorationModel("promotion")
    model.summary = "two voters, a learner promoted to voter, slow disks, a crash"
    model.voterCount = 2
    model.learnerCount = 1
    model.changes = [Change(voters: [1, 2, 3])]
    model.prologue = [.elect(1), .heartbeat(1)]
    return model
  }

  /// Replacement of one of two voters through joint consensus.
  package static var pairReplacement: ExplorationModel {
    var model = ExplorationModel("pair-replacement")
    model.summary = "two voters, one replaced by a new node, slow disks, a crash"
    model.voterCount = 2
    model.joiningNodeCount = 1
    model.changes = [Change(voters: [1, 3]), Change(voters: [2, 3])]
    model.prologue = [.elect(1), .heartbeat(1)]
    return model
  }

  /// Replacement of one of three voters, where the old and new majorities could be disjoint without
  /// joint consensus.
  package static var replacement: ExplorationModel {
    var model = ExplorationModel("replacement")
    model.summary = "three voters, one replaced by a new node, instant writes"
    model.joiningNodeCount = 1
    model.hasSlowDisks = false
    model.crashLimit = 0
    model.entryLimit = 0
    model.changes = [Change(voters: [1, 2, 4])]
    model.prologue = [.elect(1), .heartbeat(1)]
    return model
  }

  /// A leader change during a membership change.
  package static var replacementMidway: ExplorationModel {
    var model = replacement
    model.name = "replacement-midway"
    model.summary = "three voters, starts midway through replacing one (joint consensus), one crash"
    model.crashLimit = 1
    model.prologue = [
      .elect(1), .heartbeat(1), .delay([4]), .change(1, 0), .delay([2, 3, 4]), .propose(1),
      .delay([2, 3]),
    ]
    return model
  }

  /// A node that loses its journal, including its votes and acknowledged entries.
  package static var amnesia: ExplorationModel {
    var model = ExplorationModel("amnesia")
    model.summary = "three voters, two terms, one loses its journal, slow disks"
    model.crashLimit = 0
    model.entryLimit = 1
    model.journalLossLimit = 1
    return model
  }

  /// A node that loses its journal and rejoins as a new incarnation.
  package static var rebirth: ExplorationModel {
    var model = ExplorationModel("rebirth")
    model.summary = "three voters, one loses its journal and rejoins as a new incarnation"
    model.hasSlowDisks = false
    model.entryLimit = 0
    model.crashLimit = 1
    model.changes = [Change(voters: [1, 2]), Change(voters: [1, 2, 3], rejoining: [3])]
    model.prologue = [.elect(1), .heartbeat(1), .loseJournal(3), .heartbeat(1), .change(1, 0)]
    return model
  }

  /// A node that loses acknowledged entries to log corruption.
  package static var damage: ExplorationModel {
    var model = ExplorationModel("damage")
    model.summary = "three voters, three terms, a log truncated by corruption, instant writes"
    model.hasSlowDisks = false
    model.termLimit = 3
    model.crashLimit = 0
    model.corruptionLimit = 1
    return model
  }

  /// A large model that runs until it reaches the time or memory limit.
  package static var deep: ExplorationModel {
    var model = ExplorationModel("deep")
    model.summary = "three voters, three terms, three entries, slow disks, crashes, duplicates"
    model.termLimit = 3
    model.entryLimit = 3
    model.crashLimit = 2
    model.duplicateLimit = 1
    model.heartbeatLimit = 1
    model.stepDownLimit = 1
    return model
  }
}
