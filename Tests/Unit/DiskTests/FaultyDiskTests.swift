import TestSupport
import RoostDisk
import RoostJournal
import Foundation
import RoostLibc
import Testing

/// A `FileDisk` wrapper that injects log write failures.
final class FaultyDisk: Disk {
  let files: FileDisk
  /// The number of log writes that succeed before writes start failing with `reason`.
  var writesBeforeFailure = Int.max
  var reason = DiskError.Reason.failed
  private var failedCompletions: [DiskCompletion] = []

  init(_ files: FileDisk) { self.files = files }

  var maxConcurrentWrites: Int { files.maxConcurrentWrites }

  func space() -> DiskSpace? { files.space() }

  func list() throws(DiskError) -> [String] { try files.list() }

  func byteCount(of name: String) throws(DiskError) -> Int { try files.byteCount(of: name) }

  func read(_ name: String, at offset: Int, byteCount: Int) throws(DiskError) -> [UInt8] {
    try files.read(name, at: offset, byteCount: byteCount)
  }

  func identity(of name: String) throws(DiskError) -> FileIdentity {
    try files.identity(of: name)
  }

  func waitForEarlierWrites(to names: [String]) throws(DiskError) {
    try files.waitForEarlierWrites(to: names)
  }

  func perform(_ operation: DiskOperation) throws(DiskError) { try files.perform(operation) }

  func submit(_ work: any DiskWork, id: UInt64) { files.submit(work, id: id) }

  func write(_ buffer: DiskBuffer, to name: String, at offset: Int, id: UInt64) {
    guard writesBeforeFailure > 0 else {
      let error = DiskError(operation: "write", file: name, reason: reason, code: 5)
      return failedCompletions.append(DiskCompletion(id: id, error: error))
    }
    writesBeforeFailure -= 1
    files.write(buffer, to: name, at: offset, id: id)
  }

  func takeCompletions() -> [DiskCompletion] {
    defer { failedCompletions.removeAll() }
    return files.takeCompletions() + failedCompletions
  }
}

@Suite(.realTime, .hangTimeout) struct FaultyDiskTests {
  /// Appends entries until a write fails, and returns the last acknowledged index.
  private static func run(_ disk: FaultyDisk, failingAfter writes: Int) throws -> UInt64 {
    let (journal, recovered) = try Journal.open(
      on: disk,
      as: FileDiskTests.identity,
      settings: FileDiskTests.settings
    )
    disk.writesBeforeFailure = writes
    let base = UInt64(recovered.entries.count)
    var acknowledged = base
    var next = base + 1
    while true {
      journal.append(ticket: next, entries: [FileDiskTests.entry(next, byteCount: 700)])
      next += 1
      FileDiskTests.wait(for: disk.files, atMost: 20)
      do {
        acknowledged = try journal.pollDurableTicket() ?? acknowledged
      } catch {
        return acknowledged
      }
      try #require(next - base < 10_000, "write failure was not reported")
    }
  }

  // Invariants: D1.
  @Test(arguments: [true, false], [DiskError.Reason.failed, .noSpace])
  func acknowledgedEntriesSurviveWriteFailure(
    ring: Bool,
    reason: DiskError.Reason
  ) throws {
    let scratch = try ScratchDirectory()
    for round in 0..<scaled(4, full: 12) {
      let acknowledged: UInt64
      // The disk's threads keep changing the directory until the disk is deinitialized.
      do {
        let disk = FaultyDisk(try FileDisk(at: scratch.path, ring: ring))
        disk.reason = reason
        acknowledged = try Self.run(disk, failingAfter: round * 3)
      }
      let (_, recovered) = try Journal.open(
        on: try FileDisk(at: scratch.path, ring: false),
        as: FileDiskTests.identity,
        settings: FileDiskTests.settings
      )
      #expect(recovered.entries.count >= Int(acknowledged))
      #expect(recovered.findings.isEmpty)
    }
  }

  /// Fills a 4 MiB tmpfs, frees some space, and checks that writes resume.
  // Invariants: D14.
  @Test(.requires(.mounting)) func journalRecoversFromFullFileSystem() throws {
    let scratch = try ScratchDirectory()
    try #require(Self.mountSmallTmpfs(at: scratch.path))
    defer { _ = unsafe umount2(scratch.path, Int32(MNT_DETACH)) }
    let ballast = scratch.path + "/ballast"
    try Data(count: 2 << 20).write(to: URL(filePath: ballast))
    let disk = try FileDisk(at: scratch.path + "/data")
    let (journal, _) = try Journal.open(
      on: disk,
      as: FileDiskTests.identity,
      settings: FileDiskTests.settings
    )
    var ticket: UInt64 = 0
    func write() throws {
      ticket += 1
      journal.append(ticket: ticket, entries: [FileDiskTests.entry(ticket, byteCount: 9000)])
      try Self.wait(for: ticket, journal, disk)
    }
    // The write that hits the full disk may not fit, in which case it stays pending.
    while journal.admitsWrites {
      ticket += 1
      journal.append(ticket: ticket, entries: [FileDiskTests.entry(ticket, byteCount: 9000)])
      var isDurable = false
      while !isDurable, journal.admitsWrites {
        FileDiskTests.wait(for: disk)
        isDurable = try journal.pollDurableTicket() == ticket
      }
      try #require(ticket < 400, "full disk was not detected")
    }
    try FileManager.default.removeItem(atPath: ballast)
    // Operations that were in flight when space was freed can still fail, so keep retrying.
    while !journal.admitsWrites {
      journal.retry()
      FileDiskTests.wait(for: disk)
      _ = try journal.poll()
    }
    for _ in 0..<60 { try write() }
  }

  private static func wait(for ticket: UInt64, _ journal: Journal, _ disk: FileDisk) throws {
    while true {
      FileDiskTests.wait(for: disk)
      if try journal.pollDurableTicket() == ticket { return }
    }
  }

  private static func mountSmallTmpfs(at path: String) -> Bool {
    // SAFETY: All strings are null-terminated and outlive the call.
    unsafe "size=4m".withCString { options in
      unsafe mount("tmpfs", path, "tmpfs", 0, options) == 0
    }
  }
}

/// Tests offline inspection of data directories.
@Suite struct DataDirectoryTests {
  @Test func distinguishesIntactTornAndCorruptDirectories() throws {
    let scratch = try ScratchDirectory()
    do {
      let disk = try FileDisk(at: scratch.path, ring: false)
      let (journal, _) = try Journal.open(
        on: disk,
        as: FileDiskTests.identity,
        settings: FileDiskTests.settings
      )
      for ticket in UInt64(1)...3 {
        journal.append(ticket: ticket, entries: [FileDiskTests.entry(ticket, byteCount: 5000)])
        while try journal.pollDurableTicket() != ticket { FileDiskTests.wait(for: disk) }
      }
      var lines: [String] = []
      #expect(DataDirectory(at: scratch.path).check { lines.append($0) } == .refused)
      #expect(lines.first?.contains("another process") == true)
      // Wait for the spare segment to be preallocated before closing the directory.
      while try !disk.list().contains("0000000000000002.log") {
        _ = try journal.poll()
        FileDiskTests.wait(for: disk, atMost: 100)
      }
    }
    var lines: [String] = []
    #expect(DataDirectory(at: scratch.path).check { lines.append($0) } == .valid)
    #expect(lines.contains("3 entries, last index 3 in term 1"))
    let log = scratch.path + "/0000000000000001.log"
    let intactBytes = try Data(contentsOf: URL(filePath: log))
    // Simulate a torn write by zeroing a sector of the last group.
    var tornBytes = intactBytes
    tornBytes.replaceSubrange(4096 + 16384 + 1024..<4096 + 16384 + 1536, with: Data(count: 512))
    try tornBytes.write(to: URL(filePath: log))
    #expect(DataDirectory(at: scratch.path).check { _ in } == .tornTail)
    var corruptBytes = intactBytes
    corruptBytes[4096 + 700] ^= 4
    try corruptBytes.write(to: URL(filePath: log))
    #expect(DataDirectory(at: scratch.path).check { _ in } == .damaged)
    var lineCount = 0
    #expect(DataDirectory(at: scratch.path).dump { _ in lineCount += 1 } == .valid)
    #expect(lineCount > 4)
    #expect(DataDirectory(at: scratch.path + "/nowhere").check { _ in } == .refused)
  }
}
