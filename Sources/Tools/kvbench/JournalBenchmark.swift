import RoostBase
import RoostDisk
import RoostJournal
import RoostPlatform
import RoostRaft
import Glibc

/// Compares journal throughput with a raw `write` and `fdatasync` loop.
///
/// The baseline sequentially overwrites full blocks of a file that was already zero-filled and
/// synced. That is the best case for `write` and `fdatasync`. The baseline and the journal write
/// the same number of blocks. Because a shared disk's performance fluctuates, they run in
/// alternating trials and their medians are compared.
struct JournalBenchmark {
  private let directory: String
  private let shapes: [Shape]
  private let identity = JournalIdentity(cluster: ClusterID(1), node: NodeID(1))

  /// A record size and the number of records per batch.
  struct Shape: Equatable {
    var byteCount: Int
    var batch: Int

    static let all = [
      Shape(byteCount: 300, batch: 1), Shape(byteCount: 300, batch: 10),
      Shape(byteCount: 300, batch: 100), Shape(byteCount: 300, batch: 1000),
      Shape(byteCount: 16, batch: 1000), Shape(byteCount: 4096, batch: 16),
    ]

    init(byteCount: Int, batch: Int) {
      self.byteCount = byteCount
      self.batch = batch
    }

    /// Parses a string such as `1000x300`, meaning 1,000 records of 300 bytes each.
    init?(_ text: String) {
      let parts = text.split(separator: "x").compactMap { Int($0) }
      guard parts.count == 2, parts[0] > 0, parts[1] > 0 else { return nil }
      self.init(byteCount: parts[1], batch: parts[0])
    }
  }

  /// Creates a benchmark that runs in `directory`, using the default shapes if `shapes` is empty.
  init(in directory: String, shapes: [Shape] = []) {
    self.directory = directory
    self.shapes = shapes.isEmpty ? Shape.all : shapes
  }

  func run() throws {
    let table = Table([
      "batch", "record B", "backend", "pipelined", "in flight", "batches/s", "records/s",
      "us/batch",
      "cpu us", "raw/s", "raw cpu us", "% of raw", "extra cpu us/record",
    ])
    for shape in shapes {
      for usesIOUring in [true, false] {
        for (pipelineDepth, inFlight) in [(0, nil), (3, 1), (3, 2), (3, 4)] as [(Int, Int?)] {
          let load = Load(
            shape: shape,
            pipelineDepth: pipelineDepth,
            usesIOUring: usesIOUring,
            inFlight: inFlight
          )
          try measure(load, into: table)
        }
      }
    }
  }

  private struct Load {
    static let trialCount = 9

    var shape: Shape
    /// The number of additional batches appended while one is in flight.
    var pipelineDepth: Int
    var usesIOUring: Bool
    var inFlight: Int?

    /// The number of batches per trial.
    var rounds: Int { shape.batch * shape.byteCount > 100_000 ? 100 : 300 }

    /// The number of blocks that a batch occupies in a segment.
    var blocks: Int {
      let records = shape.batch * (shape.byteCount + LogEntry.overhead + 5)
      return (records + 600 + records / 63 + 4095) / 4096
    }
  }

  private func measure(_ load: Load, into table: Table) throws {
    let path = directory + "/journal.bench"
    defer {
      try? Self.remove(path)
      try? Directory(at: directory).remove(BaselineLoop.name)
    }
    let baselineLoop = try BaselineLoop(in: directory, blocks: load.blocks)
    let journalLoop = try JournalLoop(
      at: path,
      as: identity,
      usesIOUring: load.usesIOUring,
      inFlight: load.inFlight
    )
    var results: [(baseline: Result, journal: Result)] = []
    for _ in 0..<Load.trialCount {
      let baselineResult = try Result(of: load.rounds) { try baselineLoop.run(rounds: load.rounds) }
      let batches = journalLoop.batches(load.shape, rounds: load.rounds)
      let journalResult = try Result(of: load.rounds) {
        try journalLoop.run(batches, pipelineDepth: load.pipelineDepth)
      }
      results.append((baselineResult, journalResult))
    }
    let (baseline, journal) = (
      Result.median(results.map(\.baseline)), Result.median(results.map(\.journal))
    )
    let overhead = (journal.cpuSeconds - baseline.cpuSeconds) * 1e6 / Double(load.shape.batch)
    table.row([
      "\(load.shape.batch)", "\(load.shape.byteCount)", load.usesIOUring ? "ring" : "thread",
      "\(load.pipelineDepth)", "\(load.inFlight ?? journalLoop.maxConcurrentWrites)",
      (1 / journal.wallSeconds).digits(0),
      (Double(load.shape.batch) / journal.wallSeconds).digits(0),
      (journal.wallSeconds * 1e6).digits(1),
      (journal.cpuSeconds * 1e6).digits(1), (1 / baseline.wallSeconds).digits(0),
      (baseline.cpuSeconds * 1e6).digits(1),
      (baseline.wallSeconds / journal.wallSeconds * 100).digits(0),
      overhead.digits(3),
    ])
  }

  private struct Result {
    /// The wall-clock time per batch.
    var wallSeconds: Double
    var cpuSeconds: Double

    init(wallSeconds: Double, cpuSeconds: Double) {
      self.wallSeconds = wallSeconds
      self.cpuSeconds = cpuSeconds
    }

    init(of rounds: Int, _ body: () throws -> Void) rethrows {
      let meter = Meter()
      try body()
      wallSeconds = meter.wallSeconds / Double(rounds)
      cpuSeconds = meter.cpuSeconds / Double(rounds)
    }

    static func median(_ results: [Result]) -> Result {
      let middle = results.count / 2
      return Result(
        wallSeconds: results.map(\.wallSeconds).sorted()[middle],
        cpuSeconds: results.map(\.cpuSeconds).sorted()[middle]
      )
    }
  }

  static func entry(_ index: UInt64, _ payload: [UInt8]) -> LogEntry {
    LogEntry(
      term: Term(1),
      index: LogIndex(index),
      time: ClusterTime(index),
      kind: .requests,
      payload: payload
    )
  }

  /// Waits for a disk completion and returns the ticket of the newest durable write.
  ///
  /// Returns `nil` if no additional write became durable.
  static func waitForDisk(_ journal: Journal, _ disk: FileDisk) throws -> UInt64? {
    var pollDescriptor = pollfd(fd: disk.notificationDescriptor, events: Int16(POLLIN), revents: 0)
    // SAFETY: The pointer refers to a single `pollfd`, matching the count of 1.
    _ = unsafe poll(&pollDescriptor, 1, -1)
    disk.clearNotification()
    var durableTicket: UInt64?
    for case .persisted(let ticket) in try journal.poll() { durableTicket = ticket }
    return durableTicket
  }

  /// Removes a directory and its files.
  static func remove(_ path: String) throws {
    let files = try Directory(at: path)
    for name in try files.names() { try files.remove(name) }
    _ = unsafe rmdir(path)
  }
}

/// A baseline that only calls `write` and `fdatasync`.
private final class BaselineLoop {
  static let name = "bare.bench"

  private let file: File
  private let bytes: [UInt8]
  private let fileSize: Int
  private var offset = 0

  init(in directory: String, blocks: Int) throws {
    let byteCount = blocks * 4096
    fileSize = max(byteCount, 64 << 20) / byteCount * byteCount
    file = try Directory(at: directory).open(Self.name, for: .creating)
    let zeros = [UInt8](repeating: 0, count: byteCount)
    for offset in stride(from: 0, to: fileSize, by: byteCount) { try file.write(zeros, at: offset) }
    try file.sync()
    bytes = [UInt8](repeating: 7, count: byteCount)
  }

  func run(rounds: Int) throws {
    for _ in 0..<rounds {
      try file.write(bytes, at: offset)
      try file.sync()
      offset = (offset + bytes.count) % fileSize
    }
  }
}

/// Appends batches to a journal in a loop.
private final class JournalLoop {
  private let disk: FileDisk
  var maxConcurrentWrites: Int { disk.maxConcurrentWrites }
  private let journal: Journal
  private var index: UInt64 = 0
  private var ticket: UInt64 = 0
  private var durable: UInt64 = 0

  init(at path: String, as identity: JournalIdentity, usesIOUring: Bool, inFlight: Int?) throws {
    disk = try FileDisk(at: path, ring: usesIOUring)
    let settings = JournalSettings(inFlightLimit: inFlight)
    (journal, _) = try Journal.open(on: disk, as: identity, settings: settings)
    // Wait for the first spare segment to be allocated.
    _ = try JournalBenchmark.waitForDisk(journal, disk)
  }

  /// Builds the batches in advance so that creating entries isn't measured.
  func batches(_ shape: JournalBenchmark.Shape, rounds: Int) -> [[LogEntry]] {
    let payload = [UInt8](repeating: 7, count: shape.byteCount)
    return (0..<rounds).map { _ in
      (0..<shape.batch).map { _ in
        index += 1
        return JournalBenchmark.entry(index, payload)
      }
    }
  }

  func run(_ batches: [[LogEntry]], pipelineDepth: Int) throws {
    for entries in batches {
      ticket += 1
      journal.append(ticket: ticket, entries: entries)
      while ticket - durable > UInt64(pipelineDepth) {
        durable = try JournalBenchmark.waitForDisk(journal, disk) ?? durable
      }
    }
    while durable < ticket { durable = try JournalBenchmark.waitForDisk(journal, disk) ?? durable }
  }
}
