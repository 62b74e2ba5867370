import RoostBase
import RoostReplica
import RoostWire

/// Reporting of damaged files.
extension Server {
  /// Logs the scrubber's findings and updates its metrics.
  mutating func recordScrubStatus(_ status: ScrubStatus) {
    for damage in status.newDamage { log(.error, "damaged file: \(damage); repairing it") }
    for name in status.newRepairs { log(.warning, "repaired or replaced damaged file \(name)") }
    damagedFileCount = status.damagedFileCount
    repairedFileCount += status.newRepairs.count
    metrics.setGauge(.scrubbedBytes, to: status.scrubbedByteCount)
    metrics.setGauge(.corruptFiles, to: UInt64(damagedFileCount))
    metrics.setGauge(.repairedFiles, to: UInt64(repairedFileCount))
  }
}
