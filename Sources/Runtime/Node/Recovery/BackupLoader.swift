import RoostBase
import RoostDisk
import RoostJournal
import RoostPlatform
import RoostRaft
import RoostReplica
import RoostRestore
import RoostStorage
import RoostStore
import RoostWire

/// Converts a backup file, an etcd snapshot, or an archive into the initial data of a new cluster.
struct BackupLoader {
  private let configuration: NodeConfiguration
  private let revisionBump: UInt64
  private var options: RestoreOptions
  /// The messages that were logged, for the operator who requested the restore.
  private var notes: [String] = []

  /// Creates a loader that passes a line of text to `progress` every few seconds.
  init(
    _ configuration: NodeConfiguration,
    revisionBump: UInt64,
    salvages: Bool,
    progress: @escaping (String) -> Void
  ) {
    self.configuration = configuration
    self.revisionBump = revisionBump
    options = RestoreOptions(budget: configuration.limits.memoryBudget, salvages: salvages)
    options.progress = RestoreReporter(emit: progress).update
  }

  /// Loads a file or an archive, where `time` is the point to which an archive is restored.
  mutating func load(from path: String, until time: String?) throws(NodeError) -> InitialData {
    guard revisionBump <= StartMode.maxRevisionBump else {
      throw .configuration(
        "revision bump \(revisionBump) exceeds the limit of \(StartMode.maxRevisionBump)"
      )
    }
    configuration.log?(.info, "restoring from \(path)")
    guard (try? Directory(at: path)) == nil else {
      guard revisionBump == 0 else {
        throw .configuration("\(ClusterSeed.SeedError.needlessRevisionBump)")
      }
      return finish(try seed(fromArchive: path, until: time), isImport: false)
    }
    guard time == nil else {
      throw .configuration("--restore-until requires an archive, but \(path) is not a directory")
    }
    return try load(BackupFile(at: path))
  }

  mutating func load(_ file: BackupFile) throws(NodeError) -> InitialData {
    var content: BackupContent
    do throws(BackupFile.ReadError) {
      content = try file.read(machine: configuration.machine, options: options)
    } catch {
      if case .readFailed(let reason) = error { throw .disk(reason) }
      guard case .damaged = error, !options.salvages else { throw .storage("\(error)") }
      throw .storage("\(error). Use an intact copy, or pass --salvage to keep what is readable")
    }
    for line in content.warnings { note(.warning, line) }
    for line in content.salvageReport { note(.warning, "salvage: \(line)") }
    do throws(ClusterSeed.SeedError) {
      let wallClock = SystemClock.wallClockMicroseconds()
      let seed = try content.takeSeed(wallClock: wallClock, revisionBump: revisionBump)
      return finish(seed, isImport: content.kind == .etcdSnapshot)
    } catch {
      if error == .needlessRevisionBump { throw .configuration("\(error)") }
      throw .storage("cannot restore the backup: \(error)")
    }
  }

  private mutating func finish(_ seed: ClusterSeed, isImport: Bool) -> InitialData {
    if let warning = seed.summary.clockWarning { note(.warning, warning) }
    if isImport { describeImport(of: seed) } else { describe(seed) }
    var data = seed.initialData
    data.notes = notes
    Memory.releaseFreeMemory()
    return data
  }

  private mutating func note(_ level: RoostLogLevel, _ text: String) {
    configuration.log?(level, text)
    notes.append(level == .info ? text : "\(level.rawValue): \(text)")
  }

  private mutating func describeImport(of seed: ClusterSeed) {
    let status = seed.state.status
    if revisionBump == 0 {
      note(
        .warning,
        """
        keeping etcd's revision, which is safe only if writes stopped before the snapshot was \
        saved. Otherwise, clients have seen revisions that will be reused; restore into empty \
        data directories with --bump-revision 1000000000 instead
        """
      )
    }
    note(
      .info,
      """
      imported \(status.keys) keys and \(status.leases) leases from etcd at revision \
      \(status.revision), and leases restart with their full TTL
      """
    )
  }

  private mutating func describe(_ seed: ClusterSeed) {
    for line in seed.summary.droppedKeys { note(.warning, line) }
    note(
      .info,
      """
      loaded \(seed.state.status.keys) keys up to index \(seed.position.index); revisions resume \
      at \(seed.state.revision). \(seed.summary.leaseCount) leases and TTLs restart in full, and \
      \(seed.summary.delayedLockCount) locks stay unavailable until their holders' sessions would \
      have expired
      """
    )
  }
}

/// Point-in-time restore from an archive.
extension BackupLoader {
  /// Rebuilds the state from an archive as of the requested restore time.
  private mutating func seed(
    fromArchive path: String,
    until text: String?
  ) throws(NodeError) -> ClusterSeed {
    let disk: ArchiveDisk
    let timeline: ArchiveTimeline
    do throws(DiskError) {
      disk = try ArchiveDisk(at: path)
      timeline = ArchiveTimeline(
        path: path,
        clock: try disk.readClockSamples(),
        startTimes: try Archive.startTimes(on: disk)
      )
    } catch {
      throw NodeError(error, "cannot read the archive \(path): \(error)")
    }
    var end: ClockSamples.Point?
    if let text { end = try timeline.point(at: text) }
    options.maxIndex = end?.maxIndex ?? LogIndex(.max)
    var content: SurvivingMember
    do throws(JournalError) {
      let inspection = try JournalInspection(
        ofArchive: disk,
        at: end?.time ?? ClusterTime(.max),
        maxIndex: options.maxIndex
      )
      content = try SurvivingMember(
        reading: inspection,
        machine: configuration.machine,
        until: end?.time,
        options: options
      )
    } catch .identityMissing {
      throw .storage("\(path) is not a valid archive: it contains no log segments")
    } catch {
      throw NodeError(error, "\(path): \(error.restoreDescription)")
    }
    for line in content.salvageReport { note(.warning, "salvage: \(line)") }
    let lastEntryTime = content.state.time
    let seed = try content.takeSeed(of: path)
    guard !content.hasReachedEndTime else { return seed }
    let reach = max(
      lastEntryTime,
      timeline.clock.latestTime(coveredBy: seed.position.index) ?? .zero
    )
    if let end, end.time > reach || end.minIndex > seed.position.index {
      throw timeline.error(for: end.time, reaching: reach)
    }
    if end == nil, timeline.clock.samples.last?.applied ?? .zero > seed.position.index {
      note(
        .warning,
        "\(path) ends at \(timeline.text(reach)); later writes are not restored"
      )
    }
    return seed
  }
}

/// The times that an archive covers.
private struct ArchiveTimeline {
  let path: String
  let clock: ClockSamples
  /// The cluster times from which the log can be replayed, in ascending order.
  let startTimes: [ClusterTime]

  /// Converts `--restore-until` to a place in the log.
  ///
  /// If the wall clock showed the timestamp more than once, a suffix such as `/2` selects one.
  func point(at text: String) throws(NodeError) -> ClockSamples.Point {
    let parts = text.split(separator: "/", maxSplits: 1, omittingEmptySubsequences: false)
    guard let timestamp = CalendarTime(String(parts[0])) else {
      throw .usage("invalid --restore-until '\(text)': expected a time like 2026-12-17T13:59:00Z")
    }
    guard !clock.samples.isEmpty, let start = startTimes.first else {
      throw .storage("\(path) has no archive; --restore-until requires --log-retention")
    }
    let points = clock.points(at: timestamp.second * 1000)
    let times = points.map(\.time)
    let choice = parts.count > 1 ? Int(parts[1]) ?? 0 : times.count > 1 ? 0 : 1
    guard times.isEmpty || (1...times.count).contains(choice) else {
      throw ambiguity(of: "\(parts[0])", times)
    }
    guard !times.isEmpty, case let point = points[choice - 1], point.time >= start else {
      let earliest = self.text(start, roundingUp: true)
      throw .storage("archive \(path) begins after \(text) (earliest timestamp: \(earliest))")
    }
    guard let gap = point.gap else { return point }
    throw .storage(
      """
      archive \(path) has a gap from \(CalendarTime(second: gap.lowerBound / 1000)) to \
      \(CalendarTime(second: gap.upperBound / 1000 + 1)); use one of those times, or another \
      member's archive
      """
    )
  }

  private func ambiguity(of timestamp: String, _ times: [ClusterTime]) -> NodeError {
    let end = clock.samples.map(\.time).max()?.rawValue ?? 0
    let candidates = times.enumerated().map { index, time in
      let age = (end - min(end, time.rawValue)) / 1_000_000_000
      return "\(timestamp)/\(index + 1) (\(age) s of cluster time before the archive ends)"
    }
    let list = candidates.joined(separator: " or ")
    let reason = times.count > 1 ? "is ambiguous, because the wall clock stepped back" : "is unique"
    return .usage("--restore-until \(timestamp) \(reason); use \(list)")
  }

  /// Returns the error for a requested time that is after `reach`, where the log ends.
  func error(for time: ClusterTime, reaching reach: ClusterTime) -> NodeError {
    let start = text(startTimes.first ?? .zero, roundingUp: true)
    let advice =
      startTimes.first { $0 > time }.map {
        "It has a gap until \(text($0, roundingUp: true)); use another member's archive"
      } ?? "For a later time, restore from the data directory of a member that ran until then"
    return .storage(
      "archive \(path) does not reach the requested time: it covers \(start) to \(text(reach)). "
        + advice
    )
  }

  func text(_ time: ClusterTime, roundingUp: Bool = false) -> String {
    let milliseconds = (clock.timestamp(at: time) ?? 0) + (roundingUp ? 999 : 0)
    return "\(CalendarTime(second: milliseconds / 1000))"
  }
}

extension SurvivingMember {
  /// Moves the state into a seed, or throws if the data at `path` is damaged or empty.
  mutating func takeSeed(of path: String) throws(NodeError) -> ClusterSeed {
    guard last.index > .zero || isTruncated else {
      let reasons = salvageReport.map { "; \($0)" }.joined()
      throw .storage("\(path) contains no recoverable data\(reasons)")
    }
    do throws(ClusterSeed.SeedError) {
      return try takeSeed(wallClock: SystemClock.wallClockMicroseconds())
    } catch {
      guard case .damaged = error else { throw .storage("\(path): \(error)") }
      throw .storage("\(path): \(error). \(JournalError.salvageAdvice)")
    }
  }
}

extension JournalError {
  static let salvageAdvice =
    "Nothing was changed. Use an intact copy, or pass --salvage to keep what is readable"

  /// A description that advises salvaging instead of replacing the node.
  var restoreDescription: String {
    switch self {
    case .corruptSnapshot(let corruption), .inconsistentData(let corruption),
      .unrecoverableCorruption(let corruption):
      "\(corruption). \(Self.salvageAdvice)"
    default: description
    }
  }
}
