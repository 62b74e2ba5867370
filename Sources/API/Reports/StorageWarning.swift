import RoostBase
package import RoostWire

/// The storage quota if it is nearly or fully used up, a voter that is out of memory, or an alarm.
package struct StorageWarning: Equatable, Sendable {
  /// What takes up the space, or an alarm, which lasts until an admin disarms it.
  package enum Cause: Sendable { case keys, leases, alarm }

  package let finding: String
  package let outlook: String
  /// What the operator can do about it.
  package let advice: String
  package let cause: Cause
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
        advice: "Delete keys, or give it more memory.",
        cause: .keys
      )
    }
    let (used, quota) = (node[.quotaUsedBytes], node[.quotaBytes])
    let percentage = quota == 0 ? 0 : UInt64(clamping: UInt128(used) * 100 / UInt128(quota))
    if percentage >= ClusterSetting.quotaWarningPercentage {
      let (reserve, leaseBytes) = (min(node[.quotaReserveBytes], quota), node[.quotaLeaseBytes])
      let isFull = used >= quota - reserve
      let threshold = isFull ? "" : " at \(UInt128(quota - reserve) * 100 / UInt128(quota))%"
      let exception = reserve > 0 && used < quota ? ", except those of admins" : ""
      // The lease of a key with a TTL takes less than 45% of their combined memory.
      let cause: StorageWarning.Cause = leaseBytes > used / 100 * 45 ? .leases : .keys
      let usage =
        "Keys take \(HumanFormat.bytes(used - min(used, leaseBytes))), and leases "
        + "\(HumanFormat.bytes(leaseBytes))."
      let remedy = cause == .keys ? "Delete keys" : "Revoke leases or remove their users"
      let warning = StorageWarning(
        finding: "The store uses \(percentage)% of its \(HumanFormat.bytes(quota)) quota.",
        outlook: "\(rejection)\(threshold)\(exception).",
        advice: "\(usage) \(quotaAdvice(from: node, remedy: remedy))",
        cause: cause
      )
      warnings.insert(warning, at: isFull ? 0 : warnings.count)
    }
    let alarms = Alarm.Kind.allCases.filter { kind in node.alarms.contains { $0.kind == kind } }
    return alarms.map { kind in
      StorageWarning(
        finding: "The \(kind.name) alarm is active.",
        outlook: "\(kind == .noSpace ? rejection : "Health checks fail") until it is disarmed.",
        advice: "An admin raised it.",
        cause: .alarm
      )
    } + warnings
  }

  private func quotaAdvice(from node: NodeStatus, remedy: String) -> String {
    let id = NodeID(node[.quotaMember])
    guard id != .zero else { return "An admin set the quota. \(remedy), or reset memory-quota." }
    guard let member = self[id] else {
      return "Node \(id) sets the quota, and is unreachable. \(remedy), or start or remove it."
    }
    let (diskQuota, quota) = (member[.supportedDiskQuotaBytes], node[.quotaBytes])
    let resource = diskQuota > 0 && diskQuota <= quota + quota / 64 ? "disk space" : "memory"
    return "Node \(id) sets the quota. \(remedy), or give that node more \(resource)."
  }
}
