import RoostBase
import RoostDisk
import RoostJournal
import RoostPlatform

/// Maintains the log archive on a background thread by recording clock samples and pruning expired
/// files.
final class ArchiveManager {
  /// The maximum interval between clock samples, in nanoseconds.
  static let interval: UInt64 = 60_000_000_000
  private static let minInterval: UInt64 = 1_000_000_000
  /// The drift between cluster time and wall-clock time that triggers an early sample, in
  /// nanoseconds.
  ///
  /// Cluster time stops in two cases: while there is no leader, and while the leader's process is
  /// paused.
  private static let driftTolerance: UInt64 = 200_000_000
  /// The free disk space below which archived files are deleted before they expire.
  private static let minFreeBytes: UInt64 = 1 << 30

  private let worker: Worker
  private let path: String
  private let retentionSeconds: Int
  private let log: (@Sendable (LogLevel, String) -> Void)?
  private var nextSampleAt: UInt64 = 0
  private var lastSample = (wallTime: 0, time: ClusterTime.zero)

  init(
    in dataDirectory: String,
    keeping duration: Duration,
    log: (@Sendable (LogLevel, String) -> Void)?
  ) throws(SystemError) {
    path = "\(dataDirectory)/\(Archive.directoryName)"
    retentionSeconds = Int(duration.components.seconds)
    self.log = log
    worker = try Worker(named: "archive")
  }

  /// Records a clock sample and prunes the archive in the background, unless no sample is due yet.
  ///
  /// `wallTime` is in milliseconds since the Unix epoch.
  func recordClockSample(_ time: ClusterTime, at wallTime: Int, now: UInt64) {
    let elapsed = UInt64(max(0, wallTime - lastSample.wallTime)).multipliedReportingOverflow(
      by: 1_000_000
    )
    let expected = lastSample.time.rawValue &+ elapsed.partialValue
    let drift = max(expected, time.rawValue) - min(expected, time.rawValue)
    let isTooSoon = now + Self.interval < nextSampleAt + Self.minInterval
    guard now >= nextSampleAt || drift > Self.driftTolerance && !isTooSoon else { return }
    nextSampleAt = now + Self.interval
    lastSample = (wallTime, time)
    let (path, retentionSeconds, log) = (path, retentionSeconds, log)
    worker.queue.perform {
      do throws(SystemError) {
        let files = try ArchiveFiles(at: path)
        // Prune first, because the sample can't be written to a full disk.
        try files.prune(before: wallTime / 1000 - retentionSeconds, leaving: Self.minFreeBytes, log)
        try files.appendClockSample(wallTime, time)
      } catch {
        log?(.warning, "archive maintenance failed: \(error)")
      }
    }
  }

  /// Deletes the oldest files in the background until the disk has `byteCount` bytes free.
  func free(_ byteCount: Int) {
    let (path, log) = (path, log)
    worker.queue.perform {
      // If the directory can't be created, the disk is full and there is nothing to delete.
      guard let files = try? ArchiveFiles(at: path) else { return }
      do throws(SystemError) {
        try files.prune(before: 0, leaving: UInt64(byteCount), log)
      } catch {
        log?(.warning, "archive maintenance failed: \(error)")
      }
    }
  }
}

private final class ArchiveFiles: ReadableFiles {
  private let directory: Directory

  init(at path: String) throws(SystemError) { directory = try Directory(at: path, creating: true) }

  func read(_ name: String, at offset: Int, byteCount: Int) throws(DiskError) -> [UInt8] {
    do throws(SystemError) {
      return try directory.open(name, for: .reading).read(at: offset, byteCount: byteCount)
    } catch {
      throw DiskError("read", name, error)
    }
  }

  func open(_ name: String) throws(DiskError) -> any OpenFile {
    do throws(SystemError) {
      return try DataFile(try directory.open(name, for: .reading))
    } catch {
      throw DiskError("read", name, error)
    }
  }

  func appendClockSample(_ wallTime: Int, _ time: ClusterTime) throws(SystemError) {
    let file = try directory.open(Archive.clockFileName, for: .creating)
    let line = ClockSamples.line(timestamp: UInt64(max(0, wallTime)), time)
    try file.write(line, at: try file.byteCount())
  }

  /// Deletes the files that are only needed for restore points before `cutoff`.
  ///
  /// While free disk space is below `freeBytes`, this also deletes the oldest remaining files.
  func prune(
    before cutoff: Int,
    leaving freeBytes: UInt64,
    _ log: (@Sendable (LogLevel, String) -> Void)?
  ) throws(SystemError) {
    let names = try directory.names().filter { $0 != Archive.clockFileName }.sorted()
    var modificationTimes: [String: Int] = [:]
    for name in names {
      modificationTimes[name] = try directory.open(name, for: .reading).modificationTime()
    }
    let expired = Archive.expiredFiles(among: names, in: self) {
      modificationTimes[$0, default: .max] < cutoff
    }
    for name in expired { try directory.remove(name) }
    var remaining = names.filter { !expired.contains($0) }.sorted {
      modificationTimes[$0, default: 0] < modificationTimes[$1, default: 0]
    }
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
    if try Self.names(in: directories[0]).contains(Archive.directoryName) {
      directories.append(try DataFiles(inspecting: "\(path)/\(Archive.directoryName)"))
    }
    self.directories = directories
  }

  private static func names(in files: DataFiles) throws(DiskError) -> [String] {
    do throws(SystemError) {
      return try files.list()
    } catch {
      throw DiskError("list", files.path, error)
    }
  }

  private func directory(of name: String) throws(DiskError) -> DataFiles {
    for directory in directories where try Self.names(in: directory).contains(name) {
      return directory
    }
    throw DiskError(operation: "read", file: name, reason: .notFound, code: 0)
  }

  /// Reads the samples that map wall-clock time to cluster time.
  func readClockSamples() throws(DiskError) -> ClockSamples {
    ClockSamples(try read(Archive.clockFileName, at: 0, byteCount: 1 << 30))
  }

  func list() throws(DiskError) -> [String] {
    var names: Set<String> = []
    for directory in directories { names.formUnion(try Self.names(in: directory)) }
    return names.sorted()
  }

  func byteCount(of name: String) throws(DiskError) -> Int {
    let directory = try directory(of: name)
    do throws(SystemError) {
      return try directory.open(name, for: .reading).byteCount()
    } catch {
      throw DiskError("read", name, error)
    }
  }

  func read(_ name: String, at offset: Int, byteCount: Int) throws(DiskError) -> [UInt8] {
    try directory(of: name).read(name, at: offset, byteCount: byteCount)
  }

  func open(_ name: String) throws(DiskError) -> any OpenFile {
    try directory(of: name).open(name)
  }

  func identity(of name: String) throws(DiskError) -> FileIdentity {
    try directory(of: name).identity(of: name)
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
