import RoostBase
import RoostWire

/// Fills the store until it rejects writes, and checks that deleting keys lets them resume.
extension SimulatedCluster {
  private static let fillerPrefix = "fill"
  /// The length of a filler's key.
  private static let fillerKeyLength = 2000
  /// The amount by which the quota exceeds the initial usage, in bytes.
  private static let headroom: UInt64 = 16_000

  func fillQuota() {
    let client = OperatorClient(of: self)
    guard let quota = lowerQuota(client), fill(to: quota, client) else { return }
    hit(.quotaFilled)
    let fillers = KeyRange(prefix: Array((OperatorClient.keyPrefix + Self.fillerPrefix).utf8))
    guard case .deleted? = client.execute(.operation(.deleteRange(DeleteRange(fillers)))) else {
      return reportViolation("quota", "failed to delete keys from a full store")
    }
    // The workload's own keys may keep the store full, which `QuotaModel` checks.
    if case .written? = client.put("resumed") {
      hit(.writesResumed)
    } else if status(.quotaUsedBytes) + maxPutSize < quota {
      return reportViolation("quota", "writes didn't resume after keys were deleted")
    }
    _ = configure(quota: 0, client)
    if report.passed { exerciseAlarm(client) }
  }

  /// Creates and deletes many small keys in a loop, which ``FootprintChecker`` checks.
  func fillAndFlush() {
    let client = OperatorClient(of: self)
    guard lowerQuota(client) != nil else { return }
    let prefix = OperatorClient.keyPrefix + "+"
    expirations.healthySince = now
    defer { expirations.healthySince = nil }
    for _ in 0..<16 {
      for batch in 0..<3 {
        let puts = (0..<48).map {
          Operation.put(Put(key: Array("\(prefix)\(batch)\($0)".utf8), value: []))
        }
        _ = client.execute(.operation(.transaction(TransactionOperation(then: puts))))
      }
      _ = client.execute(
        .operation(.deleteRange(DeleteRange(KeyRange(prefix: Array(prefix.utf8)))))
      )
    }
    if report.passed, configure(quota: 0, client) { hit(.storeRefilled) }
  }

  /// Sets the quota just above the usage and returns it, or returns `nil` if that fails.
  private func lowerQuota(_ client: OperatorClient) -> UInt64? {
    guard configure(quota: 0, client), waitUntilStable() else { return nil }
    // An admin can only lower the quota, and a node may support even less.
    let supported = status(.quotaBytes)
    let quota = min(status(.quotaUsedBytes) + Self.headroom, supported > 0 ? supported : .max)
    return configure(quota: quota, client) ? quota : nil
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

  /// An upper bound on the usage that one put adds, in bytes.
  private var maxPutSize: UInt64 {
    let threshold = UInt64(plan.workload.valueSizeThresholds.max() ?? 0)
    // A long key counts twice, plus an eighth.
    let fillerSize = UInt64(Self.fillerKeyLength) * 9 / 4
    return max(plan.workload.maxPadding, threshold, fillerSize) + 1000
  }

  /// Writes keys until one is rejected, and returns whether the quota was enforced.
  private func fill(to quota: UInt64, _ client: OperatorClient) -> Bool {
    let padding = String(repeating: ".", count: Self.fillerKeyLength)
    // The command that reaches the quota is applied in full, and may be a transaction.
    let putCount = plan.workload.completeTransactions > 0 ? TransactionModel.maxKeyCount : 1
    // The quota may have been lowered after the store had grown beyond it.
    let limit = max(quota + UInt64(putCount) * maxPutSize, status(.quotaUsedBytes))
    for index in 0...quota / UInt64(Self.fillerKeyLength) + 1 {
      let reply = client.put(Self.fillerPrefix + "\(index)" + padding)
      let usage = status(.quotaUsedBytes)
      guard usage <= limit else {
        reportViolation("quota", "usage of \(usage) bytes exceeds the quota of \(quota)")
        return false
      }
      if reply?.code == .storageQuotaExceeded { return true }
    }
    if report.passed { reportViolation("quota", "the quota of \(quota) is not enforced") }
    return false
  }

  private func configure(quota: UInt64, _ client: OperatorClient) -> Bool {
    let reply = client.execute(.configure(.storageQuota, quota))
    if reply != .done, report.passed {
      let outcome = reply?.traceDescription ?? "timed out"
      reportViolation("quota", "failed to set the quota: \(outcome)")
    }
    return report.passed
  }

  /// Returns a field as reported by the most up-to-date node.
  private func status(_ field: StatusField) -> UInt64 {
    nodes.compactMap(\.status).max { $0.applied < $1.applied }?[field] ?? 0
  }
}
