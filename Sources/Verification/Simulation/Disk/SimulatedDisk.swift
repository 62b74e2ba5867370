package import RoostBase
package import RoostJournal

/// A disk in memory that knows what was synced, and that can do what disks do to those who trust them.
///
/// What is submitted waits until its virtual time has come (``advance(to:)``) or until it is asked for
/// (``step(_:)``). A crash loses the unsynced changes in any choice, sector by sector and name by
/// name; writes that are under way land in part. After a kill they land at once, later or never.
/// Beyond that it fails calls, runs full, is slow, stalls, flips bits and loses sectors as it is told.
package final class SimulatedDisk: Disk {
  /// How long operations take, in nanoseconds.
  package struct Latency: Equatable, Sendable {
    package var write: ClosedRange<UInt64>
    package var background: ClosedRange<UInt64>

    package init(
      write: ClosedRange<UInt64> = 50_000...150_000,
      background: ClosedRange<UInt64> = 100_000...5_000_000
    ) {
      self.write = write
      self.background = background
    }
  }

  /// What was submitted and is not complete.
  private struct Job {
    let number: UInt64
    var work: Work
    /// When the first of the steps is done.
    var due: Instant
  }

  private enum Work {
    case operations(any DiskWork)
    case write(String, offset: Int, bytes: [UInt8])
  }

  /// A write of a process that was killed, which the kernel still has.
  private struct LateWrite {
    /// The file's number: it may have another name when the write lands.
    let file: Int
    let offset: Int
    let bytes: [UInt8]
    let due: Instant
  }

  /// How long after a kill the last writes land, in nanoseconds.
  private static let lateness: ClosedRange<UInt64> = 0...2_000_000_000

  private var contents = SimulatedDirectory()
  private var jobs: [Job] = []
  private var lateWrites: [LateWrite] = []
  private var completions: [DiskCompletion] = []
  private var random: SplitMix64
  private var now = Instant(nanoseconds: 0)
  package var latency: Latency
  /// While time passes, nothing completes before this moment.
  private var stalledUntil = Instant(nanoseconds: 0)

  /// The most bytes that all files may have together.
  package var capacity: Int?
  /// The next write or sync of the log fails like this.
  package var nextWriteFailure: DiskError.Reason?
  /// An operation beside the log fails like this: the next one, or a later one.
  package var nextOperationFailure: DiskError.Reason?
  /// How many operations still succeed before the one that fails.
  package var operationsBeforeFailure = 0
  /// How many of the next syncs of new snapshots do nothing and say that they are done.
  package var lyingSyncs = 0
  /// How many of the next reads of the log, while the node runs, find damage or nothing; or of the next files that it keeps open find
  /// damage in some places.
  package var badReads = 0
  private var isWorking = false
  /// The longest of the writes that went past the page cache, which are those of the log.
  package private(set) var longestWrite = 0
  /// What was done so far, for tests that count crash points.
  package private(set) var stepCount = 0

  package init(random: SplitMix64 = SplitMix64(seed: 1), latency: Latency = Latency()) {
    self.random = random
    self.latency = latency
  }

  /// Bytes in all files.
  package var usedByteCount: Int { contents.byteCount }

  /// A disk with the same content and nothing under way: to try something on.
  package func copy() -> SimulatedDisk {
    let copy = SimulatedDisk(random: random, latency: latency)
    copy.contents = contents
    copy.jobs = jobs
    copy.lateWrites = lateWrites
    copy.stalledUntil = stalledUntil
    copy.now = now
    return copy
  }

  // MARK: Disk

  package func list() throws(DiskError) -> [String] { contents.names }

  package func byteCount(of name: String) throws(DiskError) -> Int {
    try contents.file(name).current.count
  }

  /// Every file has the same inode, as if each had taken the place of one that is gone.
  package func identity(of name: String) throws(DiskError) -> FileIdentity {
    FileIdentity(inode: 12, birth: UInt64(try contents.number(of: name)))
  }

  package func read(
    _ name: String,
    at offset: Int,
    byteCount: Int
  ) throws(DiskError) -> [UInt8] {
    let content = try contents.file(name).current
    guard offset < content.count else { return [] }
    var bytes = [UInt8](content[offset..<min(content.count, offset + byteCount)])
    guard isWorking, badReads > 0, name.hasSuffix(".log") else { return bytes }
    badReads -= 1
    guard random.chance(2, in: 3) else {
      throw DiskError(operation: "read", file: name, reason: .missing, code: 0)
    }
    bytes[Int(random.below(UInt64(bytes.count)))] ^= 1 << UInt8(random.below(8))
    return bytes
  }

  package func open(_ name: String) throws(DiskError) -> any OpenFile {
    let content = try contents.file(name).current
    guard isWorking, badReads > 0 else { return SimulatedOpenFile(content) }
    badReads -= 1
    return SimulatedOpenFile(content, isFailing: true)
  }

  /// Time stands still for who waits: all of them land now.
  package func waitForEarlierWrites(to names: [String]) throws(DiskError) { landLateWrites() }

  package func perform(_ operation: DiskOperation) throws(DiskError) {
    stepCount += 1
    if nextOperationFailure != nil, operationsBeforeFailure > 0 {
      operationsBeforeFailure -= 1
    } else if let reason = nextOperationFailure {
      nextOperationFailure = nil
      throw DiskError(operation: "perform", file: "simulated", reason: reason, code: 0)
    }
    try contents.perform(operation, capacity: capacity)
  }

  package func submit(_ work: any DiskWork, number: UInt64) {
    start(number, .operations(work), latency.background)
  }

  package func write(_ buffer: DiskBuffer, to name: String, at offset: Int, number: UInt64) {
    let bytes = buffer.withSpan { $0.copied() }
    longestWrite = max(longestWrite, bytes.count)
    start(number, .write(name, offset: offset, bytes: bytes), latency.write)
  }

  package func takeCompletions() -> [DiskCompletion] {
    defer { completions.removeAll() }
    return completions
  }

  private func start(_ number: UInt64, _ work: Work, _ latency: ClosedRange<UInt64>) {
    let due = now.advanced(byNanoseconds: random.draw(from: latency))
    jobs.append(Job(number: number, work: work, due: due))
  }
}

// MARK: Time

extension SimulatedDisk {
  /// When the next completion, or a step on the way to one, is due.
  package var nextDeadline: Instant {
    guard let next = jobs.map(\.due).min() else { return .distantFuture }
    return max(next, stalledUntil)
  }

  /// Whether the disk stalls: who starts now would wait until it goes on.
  package var isStalled: Bool { now < stalledUntil }

  /// Lets nothing complete until a moment, or until ``release()``, however much time passes.
  package func stall(until end: Instant = .distantFuture) { stalledUntil = end }

  /// Ends a stall: what was due meanwhile completes with the next ``advance(to:)``.
  package func release() { stalledUntil = now }

  /// What is under way, in the order in which it was submitted.
  package var pending: [UInt64] { jobs.map(\.number) }

  /// Performs everything that is due by then, in the order of its time.
  package func advance(to time: Instant) {
    now = max(now, time)
    guard !isStalled else { return }
    while let place = nextJob {
      landLateWrites(dueBy: jobs[place].due)
      step(at: place)
    }
    landLateWrites(dueBy: now)
  }

  /// Lets writes land that processes left behind when they were killed.
  package func landLateWrites(dueBy time: Instant = .distantFuture) {
    guard !lateWrites.isEmpty else { return }
    for write in lateWrites where write.due <= time {
      contents.land(write.bytes, in: write.file, at: write.offset)
    }
    lateWrites.removeAll { $0.due <= time }
  }

  /// The place of the job that is due first, if any is.
  private var nextJob: Int? {
    var place: Int?
    var due = now
    for index in jobs.indices where jobs[index].due <= due {
      if place != nil, jobs[index].due == due { continue }
      place = index
      due = jobs[index].due
    }
    return place
  }

  /// Performs the next step of what was submitted under a number.
  package func step(_ number: UInt64) {
    guard let index = jobs.firstIndex(where: { $0.number == number }) else { return }
    step(at: index)
  }

  private func step(at index: Int) {
    let number = jobs[index].number
    do throws(DiskError) {
      guard try performNextOperation(&jobs[index].work) else {
        let delay = random.draw(from: latency.background)
        jobs[index].due = jobs[index].due.advanced(byNanoseconds: delay)
        return
      }
      var work: (any DiskWork)?
      if case .operations(var rest) = jobs[index].work {
        rest.releaseResources()
        work = rest
      }
      completions.append(DiskCompletion(number: number, work: work, error: nil))
    } catch {
      completions.append(DiskCompletion(number: number, error: error))
    }
    jobs.remove(at: index)
  }

  /// Performs everything that is under way.
  package func finish() {
    while let job = jobs.first { step(job.number) }
  }

  /// Performs the next operation; answers whether it was the last.
  private func performNextOperation(_ work: inout Work) throws(DiskError) -> Bool {
    switch work {
    case .operations(var rest):
      // Not two owners of what it holds: that would be copied.
      work = .operations(OperationList([]))
      isWorking = true
      defer {
        work = .operations(rest)
        isWorking = false
      }
      guard let operation = rest.next(reading: self) else { return true }
      if operation == .pause { return false }
      if case .sync(let name) = operation, lyingSyncs > 0,
        name.hasSuffix(".snapshot.new") || name.hasSuffix(".partial")
      {
        lyingSyncs -= 1
      } else {
        try perform(operation)
      }
      return false
    case .write(let name, let offset, let bytes):
      stepCount += 1
      if let reason = nextWriteFailure {
        nextWriteFailure = nil
        throw DiskError(operation: "write", file: name, reason: reason, code: 0)
      }
      try contents.writeThrough(bytes, to: name, at: offset)
      return true
    }
  }
}

// MARK: Faults

extension SimulatedDisk {
  /// Loses power: what is under way ends, and each unsynced change is kept or lost as `keeps` says.
  package func crash(keeping keeps: () -> Bool) {
    for write in lateWrites { contents.write(write.bytes, in: write.file, at: write.offset) }
    lateWrites = []
    for job in jobs {
      guard case .write(let name, let offset, let bytes) = job.work else { continue }
      try? contents.write(bytes, to: name, at: offset)
    }
    endProcess()
    contents.crash(keeping: keeps)
  }

  /// What belonged to the process is gone, with the faults that were to meet it.
  private func endProcess() {
    jobs = []
    completions = []
    nextWriteFailure = nil
    nextOperationFailure = nil
    operationsBeforeFailure = 0
    lyingSyncs = 0
    badReads = 0
  }

  /// Loses power; the disk's own dice say what is kept.
  package func crash() {
    let numerator = random.below(5)
    crash { random.chance(numerator, in: 4) }
  }

  /// The process ends and the machine goes on.
  ///
  /// Each write of the log that is under way lands now, with its sync or without; or later, when another process may
  /// have the files; or never. The work beside the log ends after one operation more, or none.
  package func kill() {
    let working = jobs.indices.filter {
      if case .operations = jobs[$0].work { true } else { false }
    }
    if let next = working.min(by: { jobs[$0].due < jobs[$1].due }), random.chance(1, in: 2) {
      step(at: next)
    }
    for job in jobs {
      guard case .write(let name, let offset, let bytes) = job.work else { continue }
      switch random.below(5) {
      case 0: break
      case 1: try? contents.write(bytes, to: name, at: offset)
      case 2: try? contents.writeThrough(bytes, to: name, at: offset)
      default:
        guard let file = try? contents.number(of: name) else { continue }
        let due = now.advanced(byNanoseconds: random.draw(from: Self.lateness))
        lateWrites.append(LateWrite(file: file, offset: offset, bytes: bytes, due: due))
      }
    }
    endProcess()
  }

  /// How many choices a crash would make now.
  package var crashChoices: Int {
    var count = 0
    copy().crash {
      count += 1
      return true
    }
    return count
  }

  /// Turns one bit of a file over.
  package func flipBit(_ bit: Int, of name: String) throws(DiskError) {
    try contents.damage(name, bit / 8..<bit / 8 + 1) { $0 ^ 1 << (bit % 8) }
  }

  /// Puts other bytes in a place, as damage to the medium does.
  package func damage(
    _ name: String,
    _ range: Range<Int>,
    _ body: (UInt8) -> UInt8
  ) throws(DiskError) {
    try contents.damage(name, range, body)
  }

  /// The names and bytes of all files, as an operator copies them.
  package struct Backup: Sendable {
    fileprivate let files: [(name: String, bytes: [UInt8])]
  }

  /// Copies all files, as an operator does while no node runs here.
  package func backUp() throws(DiskError) -> Backup {
    var files: [(String, [UInt8])] = []
    for name in contents.names { files.append((name, try contents.file(name).current)) }
    return Backup(files: files)
  }

  /// Puts copies in the place of all files, as an operator does while no node runs here.
  ///
  /// They have the old names and bytes; that they are other files can be seen by ``identity(of:)`` alone.
  package func restore(_ backup: Backup) throws(DiskError) {
    for name in contents.names { try tamper(.remove(name)) }
    for file in backup.files {
      try tamper(.write(file.name, offset: 0, bytes: file.bytes))
      try tamper(.sync(file.name))
    }
  }

  /// Files that were moved to another place, and stay the files that they are.
  package struct MovedFiles: Sendable { fileprivate let contents: SimulatedDirectory }

  /// Moves all files aside and puts copies in their place.
  package func moveAside(putting backup: Backup) throws(DiskError) -> MovedFiles {
    let files = MovedFiles(contents: contents)
    try restore(backup)
    return files
  }

  /// Puts files that were moved aside in the place of those that are there.
  package func moveBack(_ files: MovedFiles) { contents = files.contents }

  /// Changes the directory behind the journal's back: what an operator may do to it.
  package func tamper(_ operation: DiskOperation) throws(DiskError) {
    try contents.perform(operation, capacity: nil)
    try contents.perform(.syncDirectory, capacity: nil)
  }
}
