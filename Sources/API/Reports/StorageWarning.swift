import RoostBase
package import RoostWire

/// The storage quota if it is nearly or fully used up, a voter that is out of memory, or an alarm.
package struct StorageWarning: Equatable, Sendable {
  package let finding: String
  package let outlook: String
  /// What the operator can do about it.
  package let advice: String
  /// Whether the warning lasts until an admin disarms an alarm.
  package var isAlarm = false
}

extension ClusterStatus {
  /// The status of the node with the most recent state, or `nil` if no node responded.
  package var newestNode: NodeStatus? { leader ?? nodes.max { $0.applied < $1.applied } }

  /// The current storage warnings, with those that stop writes first.
  package var storageWarnings: [StorageWarning] {
    guard let node = newestNode else { return [] }
    let rejection = "Writes that add data are rejected"
    var warnings = members.filter { $0.isVoter && self[$0.id]?[.isOutOfMemory] == 1 }.map {
      StorageWarning(
        finding: "Node \($0.id) is out of memory.",
        outlook: "\(rejection).",
        advice: "Delete keys, or give it more memory."
      )
    }
    let (used, quota) = (node[.quotaUsedBytes], node[.quotaBytes])
    let percentage = quota == 0 ? 0 : UInt64(clamping: UInt128(used) * 100 / UInt128(quota))
    if percentage >= ClusterSetting.quotaWarningPercentage {
      let warning = StorageWarning(
        finding: "The store uses \(percentage)% of its \(HumanFormat.bytes(quota)) quota.",
        outlook: used >= quota ? "\(rejection)." : "\(rejection) at 100%.",
        advice: quotaAdvice(from: node)
      )
      warnings.insert(warning, at: used >= quota ? 0 : warnings.count)
    }
    let alarms = Alarm.Kind.allCases.filter { kind in node.alarms.contains { $0.kind == kind } }
    return alarms.map { kind in
      StorageWarning(
        finding: "The \(kind.name) alarm is active.",
        outlook: "\(kind == .noSpace ? rejection : "Health checks fail") until it is disarmed.",
        advice: "An admin raised it.",
        isAlarm: true
      )
    } + warnings
  }

  private func quotaAdvice(from node: NodeStatus) -> String {
    let id = NodeID(node[.quotaMember])
    guard id != .zero else { return "An admin set the quota. Delete keys, or reset memory-quota." }
    guard let member = self[id] else {
      return "Node \(id) sets the quota, and is unreachable. Delete keys, or start or remove it."
    }
    let (diskQuota, quota) = (member[.supportedDiskQuotaBytes], node[.quotaBytes])
    let resource = diskQuota > 0 && diskQuota <= quota + quota / 64 ? "disk space" : "memory"
    return "Node \(id) sets the quota. Delete keys, or give that node more \(resource)."
  }
}
