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

/// A temporary directory that is deleted on deinitialization.
final class ScratchDirectory {
  let path: String

  init(in parent: String = NSTemporaryDirectory()) throws {
    path = parent + "/roost-" + UUID().uuidString
    try FileManager.default.createDirectory(atPath: path, withIntermediateDirectories: true)
  }

  deinit { try? FileManager.default.removeItem(atPath: path) }
}

extension Capability {
  static let ringBackend = Capability(
    "io_uring and direct I/O in the temporary directory",
    isAvailable: {
      guard let scratch = try? ScratchDirectory() else { return false }
      return withExtendedLifetime(scratch) { (try? FileDisk(at: scratch.path))?.backend == .ring }
    }()
  )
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

  /// Waits until the disk signals a completion or the timeout expires.
  static func wait(for disk: FileDisk, atMost milliseconds: Int32 = 10_000) {
    var pollDescriptor = pollfd(fd: disk.notificationDescriptor, events: Int16(POLLIN), revents: 0)
    // SAFETY: The pointer refers to one `pollfd`, which matches the count.
    _ = unsafe poll(&pollDescriptor, 1, milliseconds)
    disk.clearNotification()
  }

  @Test func uncachedReadsNeedNoAlignment() throws {
    let scratch = try ScratchDirectory()
    let bytes = (0..<10_000).map { UInt8($0 % 251) }
    try Data(bytes).write(to: URL(fileURLWithPath: scratch.path + "/file"))
    let files = try DataFiles(inspecting: scratch.path)
    for (offset, count) in [
      (0, 4096), (1, 4096), (4097, 10), (9000, 5000), (10_000, 1), (20_000, 1),
    ] {
      let expected = Array(bytes.dropFirst(offset).prefix(count))
      #expect(try files.readUncached("file", at: offset, byteCount: count) == expected)
    }
    #expect(try files.status(of: "file").byteCount == bytes.count)
    #expect(throws: DiskError.self) { try files.readUncached("missing", at: 0, byteCount: 1) }
  }

  /// The io_uring backend requires direct I/O, which ramfs doesn't support.
  // Invariants: H8.
  @Test(.requires(.mounting)) func fallsBackToThreadWithoutDirectIO() throws {
    let scratch = try ScratchDirectory()
    // SAFETY: The strings outlive the call.
    let mountResult = unsafe mount("ramfs", scratch.path, "ramfs", 0, nil)
    try #require(mountResult == 0)
    // SAFETY: The path outlives the call.
    defer { _ = unsafe umount2(scratch.path, Int32(MNT_DETACH)) }
    let disk = try FileDisk(at: scratch.path)
    guard case .thread(let reason) = disk.backend else {
      Issue.record("expected the thread backend on ramfs, got \(disk.backend)")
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
    while durable == 0 {
      Self.wait(for: disk)
      durable = try journal.pollDurableTicket() ?? 0
    }
    #expect(durable == 1)
  }

  // Invariants: D22.
  @Test(arguments: [true, false])
  func persistsAcknowledgedWrites(ring: Bool) throws {
    let scratch = try ScratchDirectory()
    let entries = (1...3000).map { Self.entry(UInt64($0), byteCount: $0 % 1500) }
    do {
      let disk = try FileDisk(at: scratch.path, ring: ring)
      if ring, case .thread(let reason) = disk.backend { print("io_uring unavailable: \(reason)") }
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
        durable = max(durable, try journal.pollDurableTicket() ?? 0)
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

  /// Container runtimes commonly block io_uring.
  // Invariants: H8.
  @Test func fallsBackToThreadWhenIOUringIsBlocked() throws {
    let scratch = try ScratchDirectory()
    let path = scratch.path
    try withoutIOUring {
      do {
        let disk = try FileDisk(at: path)
        guard case .thread(let reason) = disk.backend else {
          Issue.record("expected the thread backend, got \(disk.backend)")
          return
        }
        #expect(reason.contains("io_uring"), "\(reason)")
        let (journal, _) = try Journal.open(on: disk, as: Self.identity, settings: Self.settings)
        journal.append(ticket: 1, entries: [Self.entry(1, byteCount: 100)])
        var durable: UInt64?
        while durable == nil {
          Self.wait(for: disk)
          durable = try journal.pollDurableTicket()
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

  private struct WeakBuffer {
    weak var buffer: DiskBuffer?
  }

  /// Only the thread that submitted an io_uring write can observe its completion.
  ///
  /// A fast disk may complete a write during submission, so the test repeats until it releases a
  /// disk with a write still in flight.
  // Invariants: D30.
  @Test(.requires(.ringBackend)) func deinitOnAnotherThreadKeepsInFlightBuffersAlive() throws {
    let scratch = try ScratchDirectory()
    for _ in 0..<200 {
      var buffers: [WeakBuffer] = []
      let address = try Self.diskWithWrites(at: scratch.path, of: &buffers)
      try onAnotherThread {
        guard let pointer = unsafe UnsafeRawPointer(bitPattern: address) else { return }
        // SAFETY: This balances `passRetained` and releases the only reference.
        unsafe Unmanaged<FileDisk>.fromOpaque(pointer).release()
      }
      if buffers.contains(where: { $0.buffer != nil }) { return }
    }
    Issue.record("expected an in-flight buffer to outlive its disk")
  }

  /// Returns the address of a retained disk with writes in flight.
  private static func diskWithWrites(
    at path: String,
    of buffers: inout [WeakBuffer]
  ) throws -> UInt {
    let disk = try FileDisk(at: path)
    try #require(disk.backend == .ring)
    let count = 4
    let byteCount = 64 * DiskBuffer.alignment
    try disk.perform(.fill("file", byteCount: count * byteCount))
    for index in 0..<count {
      let buffer = DiskBuffer(capacity: byteCount)
      buffer.reset(byteCount: byteCount)
      disk.write(buffer, to: "file", at: index * byteCount, id: UInt64(2 * index))
      buffers.append(WeakBuffer(buffer: buffer))
    }
    return unsafe UInt(bitPattern: Unmanaged.passRetained(disk).toOpaque())
  }

  // Invariants: D19.
  @Test(.realTime, arguments: [false, true])
  func rejectsLockedDirectory(removesLockFile: Bool) throws {
    let scratch = try ScratchDirectory()
    let disk = try FileDisk(at: scratch.path)
    if removesLockFile { try FileManager.default.removeItem(atPath: scratch.path + "/lock") }
    let error = #expect(throws: DiskError.self) { try FileDisk(at: scratch.path) }
    #expect(error?.reason == .locked)
    withExtendedLifetime(disk) {}
  }

  /// Collects the messages logged while waiting for a lock.
  private final class LogCollector: Sendable {
    private let lines = Mutex<[String]>([])

    var all: [String] { lines.withLock { $0 } }

    func lockPolicy(timeout limit: Duration) -> DirectoryLockPolicy {
      DirectoryLockPolicy(limit: limit) { line in self.lines.withLock { $0.append(line) } }
    }
  }

  /// The kernel keeps a killed process's file open and locked until its last write completes.
  // Invariants: D29.
  @Test(.realTime) func startupWaitsForWritesFromKilledProcess() throws {
    let scratch = try ScratchDirectory()
    let path = scratch.path
    do {
      _ = try Journal.open(
        on: try FileDisk(at: path),
        as: Self.identity,
        settings: Self.settings
      )
    }
    let lines = LogCollector()
    func open(within limit: Duration) throws {
      let disk = try FileDisk(at: path, lockPolicy: lines.lockPolicy(timeout: limit))
      _ = try Journal.open(on: disk, as: Self.identity, settings: Self.settings)
    }
    do {
      let lockedFile = try Directory(at: path).open("0000000000000001.log", for: .writing)
      try lockedFile.lock(.shared)
      let error = #expect(throws: JournalError.self) { try open(within: .milliseconds(600)) }
      guard case .disk(let reason)? = error, reason.reason == .writesInFlight else {
        Issue.record("\(error as Any)")
        return
      }
      #expect(lines.all.count == 1 && lines.all[0].contains("0000000000000001.log"))
      _ = lockedFile.fd
    }
    try open(within: .milliseconds(600))
  }

  /// The io_uring backend holds the file lock that a later startup waits for.
  // Invariants: D29.
  @Test(.requires(.ringBackend)) func ioUringWriterLocksSegmentFile() throws {
    let scratch = try ScratchDirectory()
    let disk = try FileDisk(at: scratch.path)
    try #require(disk.backend == .ring)
    let (journal, _) = try Journal.open(on: disk, as: Self.identity, settings: Self.settings)
    journal.append(ticket: 1, entries: [Self.entry(1, byteCount: 100)])
    while try journal.pollDurableTicket() == nil { Self.wait(for: disk) }
    let file = try Directory(at: scratch.path).open("0000000000000001.log", for: .reading)
    let error = #expect(throws: SystemError.self) { try file.lock(.exclusive) }
    #expect(error?.isLocked == true)
    withExtendedLifetime(disk) {}
  }

  // Invariants: D19.
  @Test(.realTime) func logsLockHolderPIDWhileWaiting() throws {
    let scratch = try ScratchDirectory()
    let disk = try FileDisk(at: scratch.path)
    let lines = LogCollector()
    let policy = lines.lockPolicy(timeout: .milliseconds(600))
    let error = #expect(throws: DiskError.self) {
      try FileDisk(at: scratch.path, lockPolicy: policy)
    }
    #expect(error?.reason == .locked)
    #expect(lines.all.count == 1)
    #expect(lines.all.first?.contains("for process \(getpid()) to unlock") == true)
    withExtendedLifetime(disk) {}
  }

  /// A copy must be detected even if the original was deleted and its inode number reused.
  // Invariants: D23.
  @Test func rejectsCopiedDirectoryButAllowsRename() throws {
    let scratch = try ScratchDirectory()
    let original = scratch.path + "/original"
    let other = scratch.path + "/other"
    func open(_ path: String) throws {
      let disk = try FileDisk(at: path)
      _ = try Journal.open(on: disk, as: Self.identity, settings: Self.settings)
    }
    try open(original)
    try FileManager.default.moveItem(atPath: original, toPath: other)
    try open(other)
    try FileManager.default.copyItem(atPath: other, toPath: original)
    #expect(throws: JournalError.copiedDirectory) { try open(original) }
    try FileManager.default.removeItem(atPath: other)
    try FileManager.default.copyItem(atPath: original, toPath: other)
    #expect(throws: JournalError.copiedDirectory) { try open(other) }
  }

  @Test(.requires(.mounting)) func rejectsReadOnlyFileSystemWithHint() throws {
    let scratch = try ScratchDirectory()
    // SAFETY: The strings outlive the call.
    let mountResult = unsafe mount("tmpfs", scratch.path, "tmpfs", 0, nil)
    try #require(mountResult == 0)
    // SAFETY: The path outlives the call.
    defer { _ = unsafe umount2(scratch.path, Int32(MNT_DETACH)) }
    do {
      let disk = try FileDisk(at: scratch.path)
      _ = try Journal.open(on: disk, as: Self.identity, settings: Self.settings)
    }
    // SAFETY: The strings outlive the call.
    let remountResult = unsafe mount(
      "tmpfs",
      scratch.path,
      "tmpfs",
      UInt(MS_REMOUNT | MS_RDONLY),
      nil
    )
    try #require(remountResult == 0)
    let error = #expect(throws: DiskError.self) { try FileDisk(at: scratch.path) }
    #expect(error?.reason == .readOnly)
    #expect(error.map { "\($0)" }?.contains("remount it read-write") == true)
  }

  @Test func reportsDirectoryCreationFailure() throws {
    let error = #expect(throws: DiskError.self) { try FileDisk(at: "/proc/nowhere/data") }
    #expect(error?.reason == .notFound)
  }
}

extension Journal {
  /// Polls the journal, and returns the latest ticket that became durable.
  func pollDurableTicket() throws(DiskError) -> UInt64? {
    try poll().compactMap { if case .persisted(let ticket) = $0 { ticket } else { nil } }.last
  }
}
