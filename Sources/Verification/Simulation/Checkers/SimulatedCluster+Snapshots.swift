import RoostBase
import RoostRaft
import RoostReplica

/// Checks of promotions that depend on a snapshot.
extension SimulatedCluster {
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
