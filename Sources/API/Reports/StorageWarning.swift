import RoostBase
package import RoostWire

/// A storage quota that is nearly or fully used up, a voter that is out of memory, or an alarm.
package struct StorageWarning: Equatable, Sendable {
  /// The share of a quota at which warnings start.
  package static let percentage: UInt64 = 80

  package let finding: String
  package let outlook: String
  /// The quota to raise, or `nil` if the warning isn't about a quota.
  package let setting: ClusterSetting?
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
        setting: nil
      )
    }
    let quotas: [(String, ClusterSetting, StatusField)] = [
      ("memory", .memoryQuota, .memoryQuotaUsedBytes), ("disk", .diskQuota, .diskQuotaUsedBytes),
    ]
    for (name, setting, usageField) in quotas {
      let (used, quota) = (node[usageField], node[setting.statusField])
      guard quota > 0 else { continue }
      let percentage = UInt64(clamping: UInt128(used) * 100 / UInt128(quota))
      guard percentage >= StorageWarning.percentage else { continue }
      let warning = StorageWarning(
        finding: "The store uses \(percentage)% of its \(HumanFormat.bytes(quota)) \(name) quota.",
        outlook: used >= quota ? "\(rejection)." : "\(rejection) at 100%.",
        setting: setting
      )
      warnings.insert(warning, at: used >= quota ? 0 : warnings.count)
    }
    let alarms = Alarm.Kind.allCases.filter { kind in node.alarms.contains { $0.kind == kind } }
    return alarms.map { kind in
      StorageWarning(
        finding: "The \(kind.name) alarm is active.",
        outlook: "\(kind == .noSpace ? rejection : "Health checks fail") until it is disarmed.",
        setting: nil,
        isAlarm: true
      )
    } + warnings
  }
}
