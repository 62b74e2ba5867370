import RoostBase
import RoostWire

/// Fills the store until it rejects writes, and checks that deleting keys lets them resume.
extension SimulatedCluster {
  private static let fillerPrefix = "fill"
  /// The length of a filler's key, which is long because keys always count toward memory usage.
  private static let fillerKeyLength = 2000
  /// The amount by which the quota exceeds the initial usage, in bytes.
  private static let headroom: UInt64 = 16_000

  func fillQuota(_ setting: ClusterSetting) {
    let client = OperatorClient(of: self)
    // Lift any other limit, so that only this quota rejects writes.
    for other in [ClusterSetting.memoryQuota, .diskQuota] {
      guard configure(other, to: other.maxValue, client) else { return }
    }
    guard waitUntilStable() else { return }
    let quota = usage(of: setting) + Self.headroom
    guard configure(setting, to: quota, client), fill(setting, to: quota, client) else { return }
    hit(.quotaFilled)
    let fillers = KeyRange(prefix: Array((OperatorClient.keyPrefix + Self.fillerPrefix).utf8))
    guard case .deleted? = client.execute(.operation(.deleteRange(DeleteRange(fillers)))) else {
      return reportViolation("quota", "failed to delete keys from a full store")
    }
    // The workload's own keys may keep the store full, which `QuotaModel` checks.
    if case .written? = client.put("resumed") {
      hit(.writesResumed)
    } else if usage(of: setting) + maxCommandSize < quota {
      return reportViolation("quota", "writes didn't resume after keys were deleted")
    }
    for other in [ClusterSetting.memoryQuota, .diskQuota] { _ = configure(other, to: 0, client) }
    if report.passed { exerciseAlarm(client) }
  }

  /// Raises the NOSPACE alarm for a few writes, whose results `QuotaModel` checks.
  private func exerciseAlarm(_ client: OperatorClient) {
    let alarm = Alarm(.noSpace, member: 1)
    for isActive in [true, false] {
      guard client.execute(.setAlarm(alarm, isActive: isActive)) == .done else {
        if report.passed { reportViolation("quota", "failed to raise or disarm an alarm") }
        return
      }
      for _ in 0..<3 { _ = client.put("resumed") }
    }
  }

  /// An upper bound on the usage that one command adds, in bytes.
  private var maxCommandSize: UInt64 {
    let threshold = UInt64(plan.workload.valueSizeThresholds.max() ?? 0)
    return max(plan.workload.maxPadding, threshold, UInt64(Self.fillerKeyLength)) + 1000
  }

  /// Writes keys until one is rejected, and returns whether the quota was enforced.
  private func fill(_ setting: ClusterSetting, to quota: UInt64, _ client: OperatorClient) -> Bool {
    let padding = String(repeating: ".", count: Self.fillerKeyLength)
    for index in 0...quota / UInt64(Self.fillerKeyLength) + 1 {
      let reply = client.put(Self.fillerPrefix + "\(index)" + padding)
      let usage = usage(of: setting)
      guard usage <= quota + maxCommandSize else {
        reportViolation("quota", "usage of \(usage) bytes exceeds the \(setting.name) of \(quota)")
        return false
      }
      if reply?.code == .storageQuotaExceeded { return true }
    }
    if report.passed { reportViolation("quota", "the \(setting.name) of \(quota) is not enforced") }
    return false
  }

  private func configure(
    _ setting: ClusterSetting,
    to value: UInt64,
    _ client: OperatorClient
  ) -> Bool {
    let reply = client.execute(.configure(setting, value))
    if reply != .done, report.passed {
      let outcome = reply?.traceDescription ?? "timed out"
      reportViolation("quota", "failed to set \(setting.name): \(outcome)")
    }
    return report.passed
  }

  /// Returns the usage of a quota as reported by the most up-to-date node.
  private func usage(of setting: ClusterSetting) -> UInt64 {
    let status = nodes.compactMap(\.status).max { $0.applied < $1.applied }
    return status?[setting == .memoryQuota ? .memoryQuotaUsedBytes : .diskQuotaUsedBytes] ?? 0
  }
}
