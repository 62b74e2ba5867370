import RoostBase
import RoostDisk
import RoostJournal
import RoostPlatform

/// Maintains the log archive on a background thread by recording clock samples, copying the recent
/// log, and pruning expired files.
final class ArchiveManager {
  /// The maximum interval between clock samples, in nanoseconds.
  static let interval: UInt64 = 60_000_000_000
  private static let minInterval: UInt64 = 1_000_000_000
  /// The interval between updates of the latest sample, in nanoseconds.
  ///
  /// After a crash, a restore can reach this close to the time at which an idle member last ran.
  private static let latestSampleInterval: UInt64 = 250_000_000
  /// The time without updates of the latest sample that counts as an outage, in nanoseconds.
  private static let minOutage: UInt64 = 5_000_000_000
  /// The drift between cluster time and wall-clock time that triggers an early sample, in
  /// nanoseconds.
  ///
  /// Cluster time stops in two cases: while there is no leader, and while the leader's process is
  /// paused.
  private static let driftTolerance: UInt64 = 200_000_000
  /// The free disk space below which archived files are deleted before they expire.
  static let minFreeBytes: UInt64 = 1 << 30

  private let worker: Worker
  private let copier: RecentLogCopier
  private var nextCopyAt: UInt64 = 0
  private let path: String
  private let retention: Duration
  private let log: (@Sendable (RoostLogLevel, String) -> Void)?
  private var nextSampleAt: UInt64 = 0
  private var lastSample = (wallTime: 0, time: ClusterTime.zero)
  /// The cluster time of the last call, or `nil` until the member has been up to date once.
  private var lastSeenTime: ClusterTime?
  /// The most recent sample with an applied index, which may not have been written yet.
  private var latestSample: (wallTime: Int, time: ClusterTime, applied: LogIndex)?
  private var latestSampleWrittenAt: UInt64 = 0

  init(
    in dataDirectory: String,
    keeping duration: Duration,
    log: (@Sendable (RoostLogLevel, String) -> Void)?
  ) throws(SystemError) {
    path = "\(dataDirectory)/\(Archive.directoryName)"
    retention = duration
    self.log = log
    copier = RecentLogCopier(in: dataDirectory, log: log)
    worker = try Worker(named: "archive", drainsOnShutdown: true)
  }

  deinit { writeLatestSample() }

  /// Records a clock sample and prunes the archive in the background, unless no sample is due yet.
  ///
  /// `wallTime` is in milliseconds since the Unix epoch. `applied` is the member's applied index,
  /// or `nil` if it may lack committed entries.
  func recordClockSample(_ time: ClusterTime, at wallTime: Int, applied: LogIndex?, now: UInt64) {
    // A member that is catching up may not have learned the current cluster time yet.
    guard applied != nil || time > lastSeenTime ?? time else { return }
    lastSeenTime = time
    let followsOutage = applied != nil && now > latestSampleWrittenAt + Self.minOutage
    if followsOutage { nextSampleAt = 0 }
    appendSampleIfDue(time, at: wallTime, applied: applied, now: now)
    guard let applied else { return }
    latestSample = (wallTime, time, applied)
    guard now >= latestSampleWrittenAt + Self.latestSampleInterval else { return }
    latestSampleWrittenAt = now
    writeLatestSample()
  }

  private func writeLatestSample() {
    guard let (wallTime, time, applied) = latestSample else { return }
    let line = ClockSamples.line(timestamp: UInt64(max(0, wallTime)), time, applied: applied)
    worker.queue.perform { [path] in
      // The periodic sample goes to the same directory and reports any lasting failure.
      try? ArchiveFiles(at: path).replaceLatestSample(line)
    }
  }

  private func appendSampleIfDue(
    _ time: ClusterTime,
    at wallTime: Int,
    applied: LogIndex?,
    now: UInt64
  ) {
    let elapsed = UInt64(max(0, wallTime - lastSample.wallTime)).multipliedReportingOverflow(
      by: 1_000_000
    )
    let expected = lastSample.time.rawValue &+ elapsed.partialValue
    let drift = max(expected, time.rawValue) - min(expected, time.rawValue)
    let isTooSoon = now + Self.interval < nextSampleAt + Self.minInterval
    guard now >= nextSampleAt || drift > Self.driftTolerance && !isTooSoon else { return }
    nextSampleAt = now + Self.interval
    lastSample = (wallTime, time)
    // Unlike the wall clock, cluster time can't jump ahead and expire the whole archive.
    let cutoff = ClusterTime(time.rawValue - min(time.rawValue, retention.wholeNanoseconds))
    let (path, log) = (path, log)
    worker.queue.perform {
      do throws(SystemError) {
        let files = try ArchiveFiles(at: path)
        // Prune first, because the sample can't be written to a full disk.
        try files.prune(before: cutoff, leaving: Self.minFreeBytes, log)
        try files.appendClockSample(wallTime, time, applied: applied)
      } catch {
        log?(.warning, "archive maintenance failed: \(error)")
      }
    }
  }

  /// Copies the files in use to the archive in the background, unless no copy is due yet.
  ///
  /// The interval grows from 5 to 60 seconds with the size of the newest segment, which is copied
  /// again after every change.
  func copyRecentLog(through end: Archive.LogEnd?, now: UInt64) {
    guard now >= nextCopyAt, let end else { return }
    nextCopyAt = now + min(Self.interval, UInt64(5 + end.byteCount >> 20) * 1_000_000_000)
    worker.queue.perform { [copier] in copier.copy(through: end) }
  }

  /// Deletes the oldest files in the background until the disk has `byteCount` bytes free.
  func free(_ byteCount: Int) {
    let (path, log) = (path, log)
    worker.queue.perform {
      // If the directory can't be created, the disk is full and there is nothing to delete.
      guard let files = try? ArchiveFiles(at: path) else { return }
      do throws(SystemError) {
        try files.prune(before: .zero, leaving: UInt64(byteCount), log)
      } catch {
        log?(.warning, "archive maintenance failed: \(error)")
      }
    }
  }
}

/// The files in an archive directory.
final class ArchiveFiles: ReadableFiles {
  private static let maxLineByteCount = 64

  private let directory: Directory

  init(at path: String) throws(SystemError) { directory = try Directory(at: path, creating: true) }

  func read(_ name: String, at offset: Int, byteCount: Int) throws(DiskError) -> [UInt8] {
    do throws(SystemError) {
      return try directory.open(name, for: .reading).read(at: offset, byteCount: byteCount)
    } catch {
      throw DiskError("read", name, error)
    }
  }

  func status(of name: String) throws(DiskError) -> FileStatus {
    do throws(SystemError) {
      let byteCount = try directory.open(name, for: .reading).byteCount()
      return FileStatus(byteCount: byteCount, identity: nil)
    } catch {
      throw DiskError("read", name, error)
    }
  }

  /// Appends a sample, preceded by the latest one, which may mark the start of an outage.
  func appendClockSample(
    _ wallTime: Int,
    _ time: ClusterTime,
    applied: LogIndex?
  ) throws(SystemError) {
    let file = try directory.open(Archive.clockFileName, for: .creating)
    var lines = ClockSamples.line(timestamp: UInt64(max(0, wallTime)), time, applied: applied)
    let latest = try? read(Archive.latestSampleFileName, at: 0, byteCount: Self.maxLineByteCount)
    if let sample = ClockSamples(latest ?? []).samples.first {
      lines =
        ClockSamples.line(timestamp: sample.timestamp, sample.time, applied: sample.applied)
        + lines
      try directory.remove(Archive.latestSampleFileName)
    }
    try file.write(lines, at: try file.byteCount())
  }

  /// Overwrites the latest sample, padded with spaces so that nothing remains of a longer one.
  func replaceLatestSample(_ line: [UInt8]) throws(SystemError) {
    let padding = [UInt8](repeating: UInt8(ascii: " "), count: Self.maxLineByteCount - line.count)
    try directory.open(Archive.latestSampleFileName, for: .creating).write(line + padding, at: 0)
  }

  /// Deletes the files that are only needed for restore points before `cutoff`.
  ///
  /// While free disk space is below `freeBytes`, this also deletes the oldest remaining files.
  func prune(
    before cutoff: ClusterTime,
    leaving freeBytes: UInt64,
    _ log: (@Sendable (RoostLogLevel, String) -> Void)?
  ) throws(SystemError) {
    let clockFiles = [Archive.clockFileName, Archive.latestSampleFileName]
    let names = try directory.names().filter { !clockFiles.contains($0) }.sorted()
    let expired = Archive.expiredFiles(among: names, in: self, before: cutoff)
    for name in expired { try directory.remove(name) }
    guard ResourceUsage.freeByteCount(at: directory.path) ?? .max < freeBytes else { return }
    var remaining = Archive.oldestFirst(names.filter { !expired.contains($0) }, in: self)
    var removedCount = 0
    while let name = remaining.first, let free = ResourceUsage.freeByteCount(at: directory.path),
      free < freeBytes
    {
      remaining.removeFirst()
      try directory.remove(name)
      removedCount += 1
    }
    if removedCount > 0 {
      log?(
        .warning,
        "disk is nearly full; deleted the \(removedCount) oldest archive files"
      )
    }
  }
}

/// A read-only view of an archive, combined with the journal in the enclosing data directory if
/// there is one.
final class ArchiveDisk: Disk {
  private let directories: [DataFiles]

  /// Opens an archive directory, or a data directory that contains one.
  init(at path: String) throws(DiskError) {
    var directories = [try DataFiles(inspecting: path)]
    if try directories[0].list().contains(Archive.directoryName) {
      directories.append(try DataFiles(inspecting: "\(path)/\(Archive.directoryName)"))
    }
    self.directories = directories
  }

  /// Returns the location of a file, or of its copy if the file isn't in the archive yet.
  private func locate(_ name: String) throws(DiskError) -> (directory: DataFiles, name: String) {
    for storedName in [name, Archive.copyPrefix + name] {
      for directory in directories where try directory.list().contains(storedName) {
        return (directory, storedName)
      }
    }
    throw DiskError(operation: "read", file: name, reason: .notFound, code: 0)
  }

  /// Reads the samples that map wall-clock time to cluster time, if there are any.
  func readClockSamples() throws(DiskError) -> ClockSamples {
    var samples = ClockSamples()
    let names = try list()
    for name in [Archive.clockFileName, Archive.latestSampleFileName] where names.contains(name) {
      samples.append(ClockSamples(try read(name, at: 0, byteCount: try byteCount(of: name))))
    }
    return samples
  }

  func list() throws(DiskError) -> [String] {
    var names: Set<String> = []
    for directory in directories { names.formUnion(try directory.list()) }
    // A data directory has the original files, so any other copies in its archive are obsolete.
    guard directories.count == 1 else { return names.sorted() }
    let copies = names.filter { $0.hasPrefix(Archive.copyPrefix) }
    return names.union(copies.map { String($0.dropFirst(Archive.copyPrefix.count)) }).sorted()
  }

  func byteCount(of name: String) throws(DiskError) -> Int {
    let (directory, name) = try locate(name)
    return try directory.byteCount(of: name)
  }

  func read(_ name: String, at offset: Int, byteCount: Int) throws(DiskError) -> [UInt8] {
    let (directory, name) = try locate(name)
    return try directory.read(name, at: offset, byteCount: byteCount)
  }

  func identity(of name: String) throws(DiskError) -> FileIdentity {
    let (directory, name) = try locate(name)
    return try directory.identity(of: name)
  }

  func waitForEarlierWrites(to names: [String]) throws(DiskError) {}
  func takeCompletions() -> [DiskCompletion] { [] }

  func perform(_ operation: DiskOperation) throws(DiskError) {
    throw DiskError(operation: "change", file: directories[0].path, reason: .readOnly, code: 0)
  }
  func submit(_ work: any DiskWork, id: UInt64) {
    preconditionFailure("cannot write to a read-only archive")
  }
  func write(_ buffer: DiskBuffer, to name: String, at offset: Int, id: UInt64) {
    preconditionFailure("cannot write to a read-only archive")
  }
}
