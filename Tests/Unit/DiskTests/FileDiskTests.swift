import RoostBase
import RoostDisk
import RoostJournal
import RoostPlatform
import RoostRaft
import Foundation
import RoostLibc
import Synchronization
import TestSupport
import Testing

/// A directory that goes when the test does.
final class Scratch {
  let path: String

  init(in parent: String = NSTemporaryDirectory()) throws {
    path = parent + "/roost-" + UUID().uuidString
    try FileManager.default.createDirectory(atPath: path, withIntermediateDirectories: true)
  }

  deinit { try? FileManager.default.removeItem(atPath: path) }
}

@Suite struct FileDiskTests {
  static let identity = JournalIdentity(cluster: ClusterID(5), node: NodeID(1))
  static let settings = JournalSettings(
    segmentByteCount: 1 << 20,
    inFlightLimit: 4,
    groupByteLimit: 1 << 16,
    payloadLimit: 1 << 16
  )

  static func entry(_ index: UInt64, byteCount: Int) -> LogEntry {
    LogEntry(
      term: Term(1),
      index: LogIndex(index),
      time: ClusterTime(index),
      kind: .requests,
      payload: [UInt8](repeating: UInt8(truncatingIfNeeded: index), count: byteCount)
    )
  }

  /// Waits until the disk has something to tell.
  static func wait(for disk: FileDisk, atMost milliseconds: Int32 = 10_000) {
    var place = pollfd(fd: disk.notificationDescriptor, events: Int16(POLLIN), revents: 0)
    // SAFETY: one place is given and counted.
    _ = unsafe poll(&place, 1, milliseconds)
    disk.clearNotification()
  }

  /// ramfs writes nothing past the page cache, so io_uring as the log uses it is refused there.
  // Invariants: H8.
  @Test func whereTheRingIsRefusedAThreadWrites() throws {
    let scratch = try Scratch()
    // SAFETY: the strings live until the call has returned.
    guard unsafe mount("ramfs", scratch.path, "ramfs", 0, nil) == 0 else {
      print("not permitted to mount here")
      return
    }
    // SAFETY: as above.
    defer { _ = unsafe umount2(scratch.path, Int32(MNT_DETACH)) }
    let disk = try FileDisk(at: scratch.path)
    guard case .thread(let reason) = disk.backend else {
      Issue.record("\(disk.backend) on a file system that refuses it")
      return
    }
    #expect(!reason.isEmpty && disk.maxConcurrentWrites == 1)
    let (journal, _) = try Journal.open(
      on: disk,
      as: Self.identity,
      incarnation: Incarnation(9),
      settings: Self.settings
    )
    journal.append(
      ticket: 1,
      hardState: HardState(term: Term(1), vote: NodeID(1)),
      entries: [Self.entry(1, byteCount: 100)]
    )
    var durable: UInt64 = 0
    for _ in 0..<10 where durable == 0 {
      Self.wait(for: disk)
      durable = journal.poll().durable ?? 0
    }
    #expect(durable == 1)
  }

  // Invariants: D22.
  @Test(arguments: [true, false])
  func whatIsAcknowledgedIsInTheFiles(ring: Bool) throws {
    let scratch = try Scratch()
    let entries = (1...3000).map { Self.entry(UInt64($0), byteCount: $0 % 1500) }
    do {
      let disk = try FileDisk(at: scratch.path, ring: ring)
      if ring, case .thread(let reason) = disk.backend { print("no io_uring here: \(reason)") }
      let (journal, _) = try Journal.open(
        on: disk,
        as: Self.identity,
        incarnation: Incarnation(9),
        settings: Self.settings
      )
      for ticket in 1...300 {
        let first = (ticket - 1) * 10
        journal.append(
          ticket: UInt64(ticket),
          hardState: HardState(term: Term(1), vote: NodeID(UInt64(ticket))),
          entries: Array(entries[first..<first + 10])
        )
      }
      var durable: UInt64 = 0
      while durable < 300 {
        Self.wait(for: disk)
        let report = journal.poll()
        try #require(report.failure == nil)
        durable = max(durable, report.durable ?? 0)
      }
    }
    let disk = try FileDisk(at: scratch.path, ring: ring)
    let (_, recovered) = try Journal.open(
      on: disk,
      as: Self.identity,
      incarnation: Incarnation(8),
      settings: Self.settings
    )
    #expect(recovered.entries == entries)
    #expect(recovered.hardState == HardState(term: Term(1), vote: NodeID(300)))
    #expect(recovered.incarnation == Incarnation(9))
    #expect(recovered.findings.isEmpty)
  }

  /// As container run-times have it.
  // Invariants: H8.
  @Test func whereTheKernelRefusesIOUringAThreadWrites() throws {
    let scratch = try Scratch()
    let path = scratch.path
    try withoutIOUring {
      do {
        let disk = try FileDisk(at: path)
        guard case .thread(let reason) = disk.backend else {
          Issue.record("\(disk.backend) where io_uring is refused")
          return
        }
        #expect(reason.contains("io_uring"), "\(reason)")
        let (journal, _) = try Journal.open(on: disk, as: Self.identity, settings: Self.settings)
        journal.append(ticket: 1, entries: [Self.entry(1, byteCount: 100)])
        var durable: UInt64?
        while durable == nil {
          Self.wait(for: disk)
          durable = journal.poll().durable
        }
      } catch {
        Issue.record("\(error)")
      }
    }
    let (_, recovered) = try Journal.open(
      on: try FileDisk(at: path),
      as: Self.identity,
      settings: Self.settings
    )
    #expect(recovered.entries == [Self.entry(1, byteCount: 100)])
  }

  private struct Weak {
    weak var buffer: DiskBuffer?
  }

  /// Only the thread that started a write through the ring learns when the kernel has finished it.
  ///
  /// A fast disk may complete a write before the call that starts it returns. So disks are dropped until one leaves a
  /// buffer that the kernel still had.
  // Invariants: D30.
  @Test func aDiskThatIsDroppedElsewhereDoesNotFreeWhatTheKernelStillReads() throws {
    let scratch = try Scratch()
    for _ in 0..<200 {
      var written: [Weak] = []
      guard let address = try Self.diskWithWrites(at: scratch.path, of: &written) else {
        return print("no io_uring here")
      }
      try onAnotherThread {
        guard let pointer = unsafe UnsafeRawPointer(bitPattern: address) else { return }
        // SAFETY: this is the only reference.
        unsafe Unmanaged<FileDisk>.fromOpaque(pointer).release()
      }
      if written.contains(where: { $0.buffer != nil }) { return }
    }
    Issue.record("each buffer was freed with its disk")
  }

  /// The address of a disk that nobody else holds, with writes under way; nil without io_uring.
  private static func diskWithWrites(
    at path: String,
    of written: inout [Weak]
  ) throws -> UInt? {
    let disk = try FileDisk(at: path)
    guard disk.backend == .ring else { return nil }
    let (count, byteCount) = (4, 64 * DiskBuffer.alignment)
    try disk.perform(.fill("file", byteCount: count * byteCount))
    for place in 0..<count {
      let buffer = DiskBuffer(capacity: byteCount)
      buffer.reset(byteCount: byteCount)
      disk.write(buffer, to: "file", at: place * byteCount, number: UInt64(2 * place))
      written.append(Weak(buffer: buffer))
    }
    return unsafe UInt(bitPattern: Unmanaged.passRetained(disk).toOpaque())
  }

  // Invariants: D19.
  @Test(.inTurn) func aSecondProcessIsRefused() throws {
    let scratch = try Scratch()
    let disk = try FileDisk(at: scratch.path)
    let error = #expect(throws: DiskError.self) { try FileDisk(at: scratch.path) }
    #expect(error?.reason == .locked)
    withExtendedLifetime(disk) {}
  }

  /// What a start said while it waited.
  private final class Lines: Sendable {
    private let lines = Mutex<[String]>([])

    var all: [String] { lines.withLock { $0 } }

    func patience(of limit: Duration) -> DirectoryLockPolicy {
      DirectoryLockPolicy(limit: limit) { line in self.lines.withLock { $0.append(line) } }
    }
  }

  /// The kernel keeps a file open, with its lock, until the last write of a killed process has landed.
  // Invariants: D29.
  @Test(.inTurn) func aStartWaitsForWritesThatAKilledProcessLeftBehind() throws {
    let scratch = try Scratch()
    let path = scratch.path
    do {
      _ = try Journal.open(
        on: try FileDisk(at: path),
        as: Self.identity,
        settings: Self.settings
      )
    }
    let lines = Lines()
    func open(within limit: Duration) throws {
      let disk = try FileDisk(at: path, lockPolicy: lines.patience(of: limit))
      _ = try Journal.open(on: disk, as: Self.identity, settings: Self.settings)
    }
    do {
      let writing = try Directory(at: path).open("0000000000000001.log", for: .writing)
      try writing.lock(.shared)
      let error = #expect(throws: JournalError.self) { try open(within: .milliseconds(600)) }
      guard case .disk(let reason)? = error, reason.reason == .unsettled else {
        Issue.record("\(error as Any)")
        return
      }
      #expect(lines.all.count == 1 && lines.all[0].contains("0000000000000001.log"))
      _ = writing.number
    }
    try open(within: .milliseconds(600))
  }

  /// The ring's files carry that lock while the log is written.
  // Invariants: D29.
  @Test func aWriterThroughTheRingLocksItsFile() throws {
    let scratch = try Scratch()
    let disk = try FileDisk(at: scratch.path)
    guard disk.backend == .ring else { return print("no io_uring here: \(disk.backend)") }
    let (journal, _) = try Journal.open(on: disk, as: Self.identity, settings: Self.settings)
    journal.append(ticket: 1, entries: [Self.entry(1, byteCount: 100)])
    while journal.poll().durable == nil { Self.wait(for: disk) }
    let file = try Directory(at: scratch.path).open("0000000000000001.log", for: .reading)
    let error = #expect(throws: SystemError.self) { try file.lock(.exclusive) }
    #expect(error?.isLocked == true)
    withExtendedLifetime(disk) {}
  }

  // Invariants: D19.
  @Test(.inTurn) func whoWaitsForADirectorySaysForWhichProcess() throws {
    let scratch = try Scratch()
    let disk = try FileDisk(at: scratch.path)
    let lines = Lines()
    let patience = lines.patience(of: .milliseconds(600))
    let error = #expect(throws: DiskError.self) {
      try FileDisk(at: scratch.path, lockPolicy: patience)
    }
    #expect(error?.reason == .locked)
    #expect(lines.all.count == 1)
    #expect(lines.all.first?.contains("for process \(getpid()), which has") == true)
    withExtendedLifetime(disk) {}
  }

  /// What `cp` makes is another file, also when the original is gone and its inode is given out again.
  // Invariants: D23.
  @Test func aCopiedDirectoryIsRefusedAndARenamedOneIsNot() throws {
    let scratch = try Scratch()
    let (original, other) = (scratch.path + "/original", scratch.path + "/other")
    func open(_ path: String) throws {
      let disk = try FileDisk(at: path)
      _ = try Journal.open(on: disk, as: Self.identity, settings: Self.settings)
    }
    try open(original)
    try FileManager.default.moveItem(atPath: original, toPath: other)
    try open(other)
    try FileManager.default.copyItem(atPath: other, toPath: original)
    #expect(throws: JournalError.copied) { try open(original) }
    try FileManager.default.removeItem(atPath: other)
    try FileManager.default.copyItem(atPath: original, toPath: other)
    #expect(throws: JournalError.copied) { try open(other) }
  }

  @Test func aReadOnlyFileSystemIsRefusedWithTheSentenceThatHelps() throws {
    let scratch = try Scratch()
    // SAFETY: the strings live until the call has returned.
    guard unsafe mount("tmpfs", scratch.path, "tmpfs", 0, nil) == 0 else {
      print("not permitted to mount here")
      return
    }
    // SAFETY: as above.
    defer { _ = unsafe umount2(scratch.path, Int32(MNT_DETACH)) }
    do {
      let disk = try FileDisk(at: scratch.path)
      _ = try Journal.open(on: disk, as: Self.identity, settings: Self.settings)
    }
    // SAFETY: as above. Mounted again (32), read-only (1).
    let remounted = unsafe mount("tmpfs", scratch.path, "tmpfs", 33, nil)
    try #require(remounted == 0)
    let error = #expect(throws: DiskError.self) { try FileDisk(at: scratch.path) }
    #expect(error?.reason == .readOnly)
    #expect(error.map { "\($0)" }?.contains("mount it for writing") == true)
  }

  @Test func aDirectoryThatCannotBeMadeIsSaidSo() throws {
    let error = #expect(throws: DiskError.self) { try FileDisk(at: "/proc/nowhere/data") }
    #expect(error?.reason == .missing)
  }
}
