import RoostBase
import RoostJournal
import RoostRaft
import RoostReplica

/// Checks of the files that a snapshot depends on and of promotions that depend on a snapshot.
extension SimulatedCluster {
  /// Checks the number of files in the node's newest snapshot.
  func checkSnapshotFileCount(of node: SimulatedNode) {
    let names = (try? node.disk.list()) ?? []
    guard let name = names.last(where: { $0.hasSuffix(".snapshot") && !$0.contains("/") }) else {
      return
    }
    var reader = SnapshotFileReader(name, on: node.disk, of: clusterID)
    _ = try? reader.nextChunk()
    let fileCount = 1 + (reader.header?.baseSnapshots.count ?? 0)
    if fileCount == plan.journal.maxSnapshotFiles { hit(.snapshotFileLimitReached) }
    guard fileCount > plan.journal.maxSnapshotFiles else { return }
    reportViolation("too many files", "\(name) on node \(node.id) consists of \(fileCount) files")
  }

  /// Checks that a leader's write doesn't promote a learner that is loading its first state.
  ///
  /// A learner that already has a state may start loading a newer one after its last report.
  func checkPromotions(in write: Write, of process: NodeProcess) {
    for entry in write.entries where entry.kind == .membership {
      guard process.withReplica({ $0.consensus.isLeader && $0.consensus.term == entry.term }),
        let membership = try? Membership(decodingAll: entry.payload), membership.phase == .joint
      else { continue }
      for node in nodes where membership.contains(node.id, node.incarnation) {
        guard let member = membership[node.id], member.targetRole == .voter, !member.isCurrentVoter,
          let learner = node.process, learner.hasRequestedLoad
        else { continue }
        hit(.promotedAfterSnapshot)
        guard learner.withReplica({ $0.applied == .zero }) else { continue }
        reportViolation("early promotion", "node \(node.id) hasn't loaded its snapshot")
      }
    }
  }
}
