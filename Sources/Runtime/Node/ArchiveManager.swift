import RoostBase
import RoostDisk
import RoostJournal
import RoostPlatform

/// Looks after the archive in a data directory, on a thread of its own: notes the calendar, and removes what is too old.
final class ArchiveManager {
  /// How often the calendar is noted at least, in nanoseconds.
  static let interval: UInt64 = 60_000_000_000
  private static let minInterval: UInt64 = 1_000_000_000
  /// It is noted sooner if the cluster's time is so far, in nanoseconds, from where the last note leads.
  ///
  /// That time stands still while there is no leader, or while the leader's process does.
  private static let tolerance: UInt64 = 200_000_000
  /// The archive gives way when less than this is free on its disk.
  private static let minFreeBytes: UInt64 = 1 << 30

  private let worker: Worker
  private let path: String
  private let seconds: Int
  private let log: (@Sendable (LogLevel, String) -> Void)?
  private var nextSampleAt: UInt64 = 0
  private var last = (moment: 0, time: ClusterTime.zero)

  init(
    in dataDirectory: String,
    keeping duration: Duration,
    log: (@Sendable (LogLevel, String) -> Void)?
  ) throws(SystemError) {
    path = "\(dataDirectory)/\(Archive.folder)"
    seconds = Int(duration.components.seconds)
    self.log = log
    worker = try Worker(named: "archive")
  }

  /// Called again and again with what time it is in the cluster, and at which moment, in milliseconds since 1970; never waits.
  func recordClockSample(_ time: ClusterTime, at moment: Int, now: UInt64) {
    let passed = UInt64(max(0, moment - last.moment)).multipliedReportingOverflow(by: 1_000_000)
    let expected = last.time.rawValue &+ passed.partialValue
    let error = max(expected, time.rawValue) - min(expected, time.rawValue)
    let isSoon = now + Self.interval < nextSampleAt + Self.minInterval
    guard now >= nextSampleAt || error > Self.tolerance && !isSoon else { return }
    nextSampleAt = now + Self.interval
    last = (moment, time)
    let (path, seconds, log) = (path, seconds, log)
    worker.queue.perform {
      do throws(SystemError) {
        let files = try ArchiveFiles(at: path)
        try files.appendClockSample(moment, time)
        try files.prune(before: moment / 1000 - seconds, leaving: Self.minFreeBytes, log)
      } catch {
        log?(.warning, "the archive can't be looked after: \(error)")
      }
    }
  }
}

/// The files of an archive.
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

  func appendClockSample(_ moment: Int, _ time: ClusterTime) throws(SystemError) {
    let file = try directory.open(Archive.clock, for: .creating)
    let line = ClockSamples.line(moment: UInt64(max(0, moment)), time)
    try file.write(line, at: try file.byteCount())
  }

  /// Removes what nobody needs for a moment after `start`, and more if the disk is nearly full.
  func prune(
    before start: Int,
    leaving freeBytes: UInt64,
    _ log: (@Sendable (LogLevel, String) -> Void)?
  ) throws(SystemError) {
    let names = try directory.names().filter { $0 != Archive.clock }.sorted()
    var seconds: [String: Int] = [:]
    for name in names { seconds[name] = try directory.open(name, for: .reading).modificationTime() }
    let old = Archive.expiredFiles(among: names, in: self) { seconds[$0, default: .max] < start }
    for name in old { try directory.remove(name) }
    var left = names.filter { !old.contains($0) }.sorted {
      seconds[$0, default: 0] < seconds[$1, default: 0]
    }
    var removed = 0
    while let name = left.first, let free = ResourceUsage.freeByteCount(at: directory.path),
      free < freeBytes
    {
      left.removeFirst()
      try directory.remove(name)
      removed += 1
    }
    if removed > 0 {
      log?(
        .warning,
        "the disk is nearly full: the \(removed) oldest files of the archive were removed"
      )
    }
  }
}

/// An archive, and the journal that it belongs to if that lies around it, for reading alone.
final class ArchiveDisk: Disk {
  private let folders: [DataFiles]

  /// Opens a folder with archived files, or a data directory that has an archive.
  init(at path: String) throws(DiskError) {
    var folders = [try DataFiles(inspecting: path)]
    if try Self.names(in: folders[0]).contains(Archive.folder) {
      folders.append(try DataFiles(inspecting: "\(path)/\(Archive.folder)"))
    }
    self.folders = folders
  }

  private static func names(in files: DataFiles) throws(DiskError) -> [String] {
    do throws(SystemError) {
      return try files.list()
    } catch {
      throw DiskError("list", files.path, error)
    }
  }

  private func folder(of name: String) throws(DiskError) -> DataFiles {
    for folder in folders where try Self.names(in: folder).contains(name) { return folder }
    throw DiskError(operation: "read", file: name, reason: .missing, code: 0)
  }

  /// Which moment was which cluster time.
  func clock() throws(DiskError) -> ClockSamples {
    ClockSamples(try read(Archive.clock, at: 0, byteCount: 1 << 30))
  }

  func list() throws(DiskError) -> [String] {
    var names: Set<String> = []
    for folder in folders { names.formUnion(try Self.names(in: folder)) }
    return names.sorted()
  }

  func byteCount(of name: String) throws(DiskError) -> Int {
    let folder = try folder(of: name)
    do throws(SystemError) {
      return try folder.open(name, for: .reading).byteCount()
    } catch {
      throw DiskError("read", name, error)
    }
  }

  func read(_ name: String, at offset: Int, byteCount: Int) throws(DiskError) -> [UInt8] {
    try folder(of: name).read(name, at: offset, byteCount: byteCount)
  }

  func open(_ name: String) throws(DiskError) -> any OpenFile {
    try folder(of: name).open(name)
  }

  func identity(of name: String) throws(DiskError) -> FileIdentity {
    try folder(of: name).identity(of: name)
  }

  func waitForEarlierWrites(to names: [String]) throws(DiskError) {}
  func takeCompletions() -> [DiskCompletion] { [] }

  func perform(_ operation: DiskOperation) throws(DiskError) {
    throw DiskError(operation: "change", file: folders[0].path, reason: .readOnly, code: 0)
  }
  func submit(_ work: any DiskWork, number: UInt64) {
    preconditionFailure("an archive is not changed by who reads it")
  }
  func write(_ buffer: DiskBuffer, to name: String, at offset: Int, number: UInt64) {
    preconditionFailure("an archive is not changed by who reads it")
  }
}
