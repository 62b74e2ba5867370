import RoostBase
import RoostReplica

extension SimulatedCluster {
  /// Checks that a node reports damaged files only if a fault may have damaged them.
  func check(_ status: ScrubStatus, of node: SimulatedNode) {
    guard let damage = status.newDamage.first else { return }
    let mayBeDamaged = plan.faults.contains { fault in
      switch fault.action {
      case .badReads(let index, _), .bitRot(let index, _, _), .missingFile(let index, _, _):
        index == node.index
      default: false
      }
    }
    guard !mayBeDamaged, !node.wasDamagedByProcedure else { return }
    reportViolation("false damage report", "node \(node.id): \(damage)")
  }
}
