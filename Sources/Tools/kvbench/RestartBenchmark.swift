import RoostBase
import RoostDisk
import RoostJournal
import Glibc

/// Measures the time to open a log of one million 300-byte entries, written with various batch
/// sizes.
struct RestartBenchmark {
  private let directory: String
  private let identity = JournalIdentity(cluster: ClusterID(1), node: NodeID(1))
  private let count: UInt64 = 1_000_000

  init(in directory: String) { self.directory = directory }

  func run() throws {
    let table = Table(["entries", "batch", "unit", "log MB", "open s", "cpu s", "reopen s"])
    for (batch, unit) in [(1000, 4096), (64, 4096), (8, 4096), (1, 4096)] {
      let path = directory + "/restart.bench"
      defer { try? JournalBenchmark.remove(path) }
      let byteCount = try write(batch, unit: unit, to: path)
      var times: [Double] = []
      var cpuSeconds = 0.0
      for _ in 0..<2 {
        try dropCaches(path)
        let meter = Meter()
        let disk = try FileDisk(at: path)
        let (_, recovered) = try Journal.open(on: disk, as: identity, settings: settings(unit))
        times.append(meter.wallSeconds)
        cpuSeconds = meter.cpuSeconds
        precondition(recovered.entries.count == Int(count), "recovered entry count mismatch")
      }
      table.row([
        "\(count)", "\(batch)", "\(unit)", "\(byteCount >> 20)", times[0].digits(2),
        cpuSeconds.digits(2), times[1].digits(2),
      ])
    }
  }

  private func settings(_ unit: Int) -> JournalSettings { JournalSettings(blockSize: unit) }

  private func write(_ batch: Int, unit: Int, to path: String) throws -> Int {
    let disk = try FileDisk(at: path)
    var settings = settings(unit)
    settings.inFlightLimit = 32
    let (journal, _) = try Journal.open(on: disk, as: identity, settings: settings)
    let payload = [UInt8](repeating: 7, count: 300)
    var ticket: UInt64 = 0
    var lastDurableTicket: UInt64 = 0
    for first in stride(from: 1, through: count, by: batch) {
      let entries = (first..<min(count + 1, first + UInt64(batch))).map { index in
        JournalBenchmark.entry(index, payload)
      }
      ticket += 1
      journal.append(ticket: ticket, entries: entries)
      while ticket - lastDurableTicket >= 32 {
        lastDurableTicket = try JournalBenchmark.waitForDisk(journal, disk) ?? lastDurableTicket
      }
    }
    while lastDurableTicket < ticket {
      lastDurableTicket = try JournalBenchmark.waitForDisk(journal, disk) ?? lastDurableTicket
    }
    var byteCount = 0
    for name in try disk.list() where name.hasSuffix(".log") {
      byteCount += try disk.byteCount(of: name)
    }
    return byteCount
  }

  /// Evicts the log segments from the page cache.
  private func dropCaches(_ path: String) throws {
    let disk = try FileDisk(at: path)
    for name in try disk.list() where name.hasSuffix(".log") {
      // SAFETY: The path is null-terminated and outlives the call.
      let descriptor = unsafe open(path + "/" + name, O_RDONLY)
      guard descriptor >= 0 else { continue }
      _ = posix_fadvise(descriptor, 0, 0, POSIX_FADV_DONTNEED)
      close(descriptor)
    }
  }
}
