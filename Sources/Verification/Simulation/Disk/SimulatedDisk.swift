package import RoostBase
package import RoostJournal

/// An in-memory disk that tracks unsynced data and supports fault injection.
///
/// Submitted work runs when virtual time reaches its deadline (``advance(to:)``) or on demand
/// (``step(_:)``). A crash independently keeps or loses each unsynced sector and directory entry,
/// so in-flight writes can be torn. After a process is killed, its in-flight writes complete
/// immediately, later, or never.
///
/// The disk can also simulate I/O errors, running out of space, high latency, stalls, bit flips,
/// and lost sectors.
package final class SimulatedDisk: Disk {
  /// Operation latencies, in nanoseconds.
  package struct Latency: Equatable, Sendable {
    package var write: ClosedRange<UInt64> = 50_000...150_000
    package var background: ClosedRange<UInt64> = 100_000...5_000_000
  }

  /// Submitted work that hasn't completed.
  private struct Job {
    let id: UInt64
    var work: Work
    /// The time at which the job's next step completes.
    var deadline: Instant
  }

  private enum Work {
    case operations(any DiskWork)
    case write(String, offset: Int, bytes: [UInt8])
  }

  /// A write that is still pending in the kernel after its process was killed.
  private struct LateWrite {
    /// The file's ID, used because the file may be renamed before the write completes.
    let fileID: Int
    let offset: Int
    let bytes: [UInt8]
    let deadline: Instant
  }

  /// The delay before a killed process's pending writes complete, in nanoseconds.
  private static let lateWriteDelay: ClosedRange<UInt64> = 0...2_000_000_000

  private var contents = SimulatedDirectory()
  private var jobs: [Job] = []
  private var lateWrites: [LateWrite] = []
  private var completions: [DiskCompletion] = []
  private var random: SplitMix64
  private var now = Instant(nanoseconds: 0)
  package var latency: Latency
  /// The bytes per second at which the log is written, or `nil` if unlimited.
  var writeBandwidth: UInt64?
  /// The time at which that bandwidth will have served all writes so far.
  private var writesEndAt = Instant(nanoseconds: 0)
  /// The time before which ``advance(to:)`` completes no work.
  private var stalledUntil = Instant(nanoseconds: 0)

  /// The maximum total size of all files in bytes, or `nil` if unlimited.
  package var capacity: Int?
  /// The size of the file system if other programs' files can take up part of it.
  ///
  /// Those files then account for the difference between this value and `capacity`.
  package var size: Int?
  /// The error to inject into the next log write or sync.
  package var nextWriteFailure: DiskError.Reason?
  /// The error to inject into a background operation, after `operationsBeforeFailure` successes.
  package var nextOperationFailure: DiskError.Reason?
  /// The number of operations that succeed before `nextOperationFailure` is injected.
  package var operationsBeforeFailure = 0
  /// Whether one of those errors has been injected since the process started.
  private(set) var hasInjectedError = false
  /// The number of upcoming snapshot fsyncs that report success without persisting anything.
  package var syncsToDrop = 0 { didSet { isDamaged = isDamaged || syncsToDrop > 0 } }
  /// The number of read faults left to inject into background work.
  ///
  /// Each fault makes one read of the log fail or return corrupt data.
  package var readFaultCount = 0 { didSet { isDamaged = isDamaged || readFaultCount > 0 } }
  private var isRunningJob = false
  /// Whether any fault so far may have affected synced data.
  private(set) var isDamaged = false
  /// The size of the largest direct I/O write so far, in bytes.
  ///
  /// Only the log uses direct I/O.
  package private(set) var maxWriteSize = 0

  package init(random: SplitMix64 = SplitMix64(seed: 1), latency: Latency = Latency()) {
    self.random = random
    self.latency = latency
  }

  /// The total size of all files.
  package var usedByteCount: Int { contents.byteCount }

  /// Returns an independent copy of the disk's contents and in-flight work.
  package func copy() -> SimulatedDisk {
    let copy = SimulatedDisk(random: random, latency: latency)
    copy.contents = contents
    copy.jobs = jobs
    copy.lateWrites = lateWrites
    copy.stalledUntil = stalledUntil
    copy.now = now
    copy.isDamaged = isDamaged
    return copy
  }

  // MARK: Disk

  package func list() throws(DiskError) -> [String] { contents.names }

  package func byteCount(of name: String) throws(DiskError) -> Int {
    try contents.file(name).current.count
  }

  package func space() -> DiskSpace? {
    guard let limit = capacity ?? size else { return nil }
    return DiskSpace(totalByteCount: size ?? limit, freeByteCount: max(0, limit - usedByteCount))
  }

  /// Returns a file's identity, using the same inode for every file to simulate inode reuse.
  package func identity(of name: String) throws(DiskError) -> FileIdentity {
    FileIdentity(inode: 12, birthTime: UInt64(try contents.fileID(of: name)))
  }

  package func read(
    _ name: String,
    at offset: Int,
    byteCount: Int
  ) throws(DiskError) -> [UInt8] {
    let content = try contents.file(name).current
    guard offset < content.count else { return [] }
    var bytes = [UInt8](content[offset..<min(content.count, offset + byteCount)])
    guard isRunningJob, readFaultCount > 0, name.hasSuffix(".log") else { return bytes }
    readFaultCount -= 1
    guard random.chance(2, in: 3) else {
      throw DiskError(operation: "read", file: name, reason: .notFound, code: 0)
    }
    bytes[Int(random.below(UInt64(bytes.count)))] ^= 1 << UInt8(random.below(8))
    return bytes
  }

  /// Immediately completes all writes that killed processes left pending.
  ///
  /// This method can't wait for them, because virtual time doesn't advance during a blocking call.
  package func waitForEarlierWrites(to names: [String]) throws(DiskError) { completeLateWrites() }

  package func perform(_ operation: DiskOperation) throws(DiskError) {
    if nextOperationFailure != nil, operationsBeforeFailure > 0 {
      operationsBeforeFailure -= 1
    } else if let reason = nextOperationFailure {
      nextOperationFailure = nil
      hasInjectedError = true
      throw DiskError(operation: "perform", file: "simulated", reason: reason, code: 0)
    }
    try contents.perform(operation, capacity: capacity)
  }

  package func submit(_ work: any DiskWork, id: UInt64) {
    start(id, .operations(work), latency.background)
  }

  package func write(_ buffer: DiskBuffer, to name: String, at offset: Int, id: UInt64) {
    let bytes = buffer.withSpan { $0.copied() }
    maxWriteSize = max(maxWriteSize, bytes.count)
    start(id, .write(name, offset: offset, bytes: bytes), latency.write)
    guard let writeBandwidth else { return }
    let duration = UInt64(bytes.count) * 1_000_000_000 / writeBandwidth
    writesEndAt = max(writesEndAt, now).advanced(byNanoseconds: duration)
    jobs[jobs.count - 1].deadline = max(jobs[jobs.count - 1].deadline, writesEndAt)
  }

  /// Whether the notification descriptor of a real disk would be readable.
  var hasCompletions: Bool { !completions.isEmpty }

  package func takeCompletions() -> [DiskCompletion] { exchange(&completions, with: []) }

  private func start(_ jobID: UInt64, _ work: Work, _ latency: ClosedRange<UInt64>) {
    let deadline = now.advanced(byNanoseconds: random.draw(from: latency))
    jobs.append(Job(id: jobID, work: work, deadline: deadline))
  }
}

// MARK: Time

extension SimulatedDisk {
  /// The time of the next job step, or `distantFuture` if the disk is idle.
  package var nextDeadline: Instant {
    guard let next = jobs.map(\.deadline).min() else { return .distantFuture }
    return max(next, stalledUntil)
  }

  /// Whether I/O is currently stalled.
  package var isStalled: Bool { now < stalledUntil }

  /// Stalls all I/O until `end` or until ``resume()`` is called.
  package func stall(until end: Instant = .distantFuture) { stalledUntil = end }

  /// Ends a stall, so that overdue work completes on the next call to ``advance(to:)``.
  package func resume() { stalledUntil = now }

  /// The IDs of in-flight jobs, in submission order.
  package var pendingJobIDs: [UInt64] { jobs.map(\.id) }

  /// Advances the clock and performs all work that is due, in deadline order.
  package func advance(to time: Instant) {
    now = max(now, time)
    guard !isStalled else { return }
    while let jobIndex = nextJobIndex {
      completeLateWrites(dueBy: jobs[jobIndex].deadline)
      step(at: jobIndex)
    }
    completeLateWrites(dueBy: now)
  }

  /// Completes each write that a killed process left pending, if the write is due by `time`.
  package func completeLateWrites(dueBy time: Instant = .distantFuture) {
    guard !lateWrites.isEmpty else { return }
    for write in lateWrites where write.deadline <= time {
      contents.completeLateWrite(write.bytes, in: write.fileID, at: write.offset)
    }
    lateWrites.removeAll { $0.deadline <= time }
  }

  /// The index of the earliest job that is due, or `nil` if none is.
  private var nextJobIndex: Int? {
    let next = jobs.indices.min { jobs[$0].deadline < jobs[$1].deadline }
    return next.flatMap { jobs[$0].deadline <= now ? $0 : nil }
  }

  /// Performs the next step of the given job.
  package func step(_ jobID: UInt64) {
    guard let index = jobs.firstIndex(where: { $0.id == jobID }) else { return }
    step(at: index)
  }

  private func step(at index: Int) {
    let jobID = jobs[index].id
    do throws(DiskError) {
      guard try performNextOperation(&jobs[index].work) else {
        let delay = random.draw(from: latency.background)
        jobs[index].deadline = jobs[index].deadline.advanced(byNanoseconds: delay)
        return
      }
      var work: (any DiskWork)?
      if case .operations(var remainingWork) = jobs[index].work {
        remainingWork.releaseResources()
        work = remainingWork
      }
      completions.append(DiskCompletion(id: jobID, work: work, error: nil))
    } catch {
      completions.append(DiskCompletion(id: jobID, error: error))
    }
    jobs.remove(at: index)
  }

  /// Runs all in-flight jobs to completion.
  package func finish() {
    while let job = jobs.first { step(job.id) }
  }

  /// Performs the next operation and returns whether the work is complete.
  private func performNextOperation(_ work: inout Work) throws(DiskError) -> Bool {
    switch work {
    case .operations(var remainingWork):
      // Drop the second reference to avoid a copy-on-write.
      work = .operations(OperationList([]))
      isRunningJob = true
      defer {
        work = .operations(remainingWork)
        isRunningJob = false
      }
      guard let operation = remainingWork.next(reading: self) else { return true }
      if operation == .pause { return false }
      if case .sync(let name) = operation, syncsToDrop > 0,
        name.hasSuffix(".snapshot.new") || name.hasSuffix(".partial")
      {
        syncsToDrop -= 1
      } else {
        try perform(operation)
      }
      return false
    case .write(let name, let offset, let bytes):
      if let reason = nextWriteFailure {
        nextWriteFailure = nil
        hasInjectedError = true
        throw DiskError(operation: "write", file: name, reason: reason, code: 0)
      }
      try contents.writeThrough(bytes, to: name, at: offset)
      return true
    }
  }
}

// MARK: Faults

extension SimulatedDisk {
  /// Simulates a power failure, calling `shouldKeep` to decide whether each unsynced change
  /// survives.
  package func crash(keeping shouldKeep: () -> Bool) {
    for write in lateWrites { contents.write(write.bytes, in: write.fileID, at: write.offset) }
    lateWrites = []
    for job in jobs {
      guard case .write(let name, let offset, let bytes) = job.work else { continue }
      try? contents.write(bytes, to: name, at: offset)
    }
    endProcess()
    contents.crash(keeping: shouldKeep)
  }

  /// Discards the process's jobs, completions, and pending faults.
  private func endProcess() {
    jobs = []
    completions = []
    nextWriteFailure = nil
    nextOperationFailure = nil
    operationsBeforeFailure = 0
    hasInjectedError = false
    syncsToDrop = 0
    readFaultCount = 0
  }

  /// Simulates a power failure that keeps a random subset of unsynced changes.
  package func crash() {
    let numerator = random.below(5)
    crash { random.chance(numerator, in: 4) }
  }

  /// Simulates killing the process while the host keeps running.
  ///
  /// Each in-flight log write is dropped, completes immediately (synced or not), or completes
  /// later, when another process may have opened the files. At most one more background operation
  /// runs.
  package func kill() {
    let backgroundJobs = jobs.indices.filter {
      if case .operations = jobs[$0].work { true } else { false }
    }
    if let next = backgroundJobs.min(by: { jobs[$0].deadline < jobs[$1].deadline }),
      random.chance(1, in: 2)
    {
      step(at: next)
    }
    for job in jobs {
      guard case .write(let name, let offset, let bytes) = job.work else { continue }
      switch random.below(5) {
      case 0: break
      case 1: try? contents.write(bytes, to: name, at: offset)
      case 2: try? contents.writeThrough(bytes, to: name, at: offset)
      default:
        guard let fileID = try? contents.fileID(of: name) else { continue }
        let deadline = now.advanced(byNanoseconds: random.draw(from: Self.lateWriteDelay))
        lateWrites.append(
          LateWrite(fileID: fileID, offset: offset, bytes: bytes, deadline: deadline)
        )
      }
    }
    endProcess()
  }

  /// Flips one bit of a file.
  package func flipBit(_ bit: Int, of name: String) throws(DiskError) {
    try corrupt(name, bit / 8..<bit / 8 + 1) { $0 ^ 1 << (bit % 8) }
  }

  /// Discards the end of a file.
  func truncate(_ name: String, to byteCount: Int) throws(DiskError) {
    isDamaged = true
    try contents.truncate(name, to: byteCount)
  }

  /// Simulates media corruption by transforming each byte in `range`.
  package func corrupt(
    _ name: String,
    _ range: Range<Int>,
    _ body: (UInt8) -> UInt8
  ) throws(DiskError) {
    isDamaged = true
    try contents.corrupt(name, range, body)
  }

  /// A copy of the names and contents of all files.
  package struct Backup: Sendable {
    fileprivate let files: [(name: String, bytes: [UInt8])]
    fileprivate let nextFileID: Int
  }

  /// Copies all files, like an offline backup.
  package func backUp() throws(DiskError) -> Backup {
    var files: [(String, [UInt8])] = []
    for name in contents.names { files.append((name, try contents.file(name).current)) }
    return Backup(files: files, nextFileID: contents.nextFileID)
  }

  /// Replaces all files with copies from `backup`, like an offline restore.
  ///
  /// Only ``identity(of:)`` can distinguish the copies from the files that were backed up.
  package func restore(_ backup: Backup) throws(DiskError) {
    for name in contents.names { try tamper(.remove(name)) }
    // A copy is born after its original, even on another disk.
    contents.nextFileID = max(contents.nextFileID, backup.nextFileID)
    for file in backup.files {
      try tamper(.write(file.name, offset: 0, bytes: file.bytes))
      try tamper(.sync(file.name))
    }
  }

  /// Files that were moved out of the directory and retain their identities.
  package struct MovedFiles: Sendable { fileprivate let contents: SimulatedDirectory }

  /// Moves all files aside and restores `backup` in their place.
  package func moveAside(restoring backup: Backup) throws(DiskError) -> MovedFiles {
    let files = MovedFiles(contents: contents)
    try restore(backup)
    return files
  }

  /// Replaces the current files with those previously moved aside.
  package func moveBack(_ files: MovedFiles) { contents = files.contents }

  /// Modifies the directory without going through the journal, as an operator might.
  package func tamper(_ operation: DiskOperation) throws(DiskError) {
    isDamaged = true
    try contents.perform(operation, capacity: nil)
    try contents.perform(.syncDirectory, capacity: nil)
  }
}
