import RoostBase
import RoostDisk
import RoostJournal
import RoostPlatform
import RoostRaft
import RoostStorage
import RoostStore
import RoostWire

/// The first start of a founding member whose cluster begins with a backup.
extension NodeStart {
  /// Makes a journal that begins with the state of a backup, unless there is one already.
  static func restore(
    _ path: String,
    on disk: FileDisk,
    _ configuration: NodeConfiguration
  ) throws(NodeError) {
    let identity = JournalIdentity(
      cluster: ClusterID(configuration.cluster),
      node: NodeID(configuration.id)
    )
    let directory = configuration.dataDirectory
    do throws(JournalError) {
      if try Journal.finishReplacement(on: disk, as: identity) { return }
      guard try !Journal.exists(on: disk) else {
        configuration.log?(
          .warning,
          "\(directory) is in use already and stays as it is: \(path) is not restored. To restore it, name an empty directory"
        )
        return
      }
    } catch .replacementUnfinished {
      // Nothing of it counts yet: it begins anew.
    } catch {
      throw .storage("\(directory): \(error)")
    }
    let seed = try seed(from: path, configuration)
    do throws(JournalError) {
      let journal = seed.journal(
        of: identity,
        incarnation: Incarnation(SystemRandom.next() | 1)
      )
      try Journal.replace(on: disk, by: journal, settings: journalSettings(configuration))
    } catch {
      throw .storage("\(path) was not restored into \(directory): \(error)")
    }
    do throws(SystemError) {
      var audit = try AuditTrail(in: directory, log: configuration.log)
      audit.add(Array(#""user":null,"action":"restore","outcome":"done""#.utf8), from: nil)
      audit.flush()
    } catch {
      throw .system("\(error)")
    }
  }

  private static func seed(
    from path: String,
    _ configuration: NodeConfiguration
  ) throws(NodeError) -> ClusterSeed {
    configuration.log?(.info, "restores \(path)")
    if (try? Directory(at: path)) != nil { return try seed(fromArchive: path, configuration) }
    guard configuration.restoresUntil == nil else {
      throw .configuration("\(path) is a backup of one moment; --restore-until is for an archive")
    }
    var report = ProgressReport(of: "of \(path) read", to: configuration.log)
    let content: BackupContent
    do throws(BackupFile.ReadError) {
      content = try BackupFile(at: path).read { report.update($0, of: $1) }
    } catch {
      throw .storage("\(error)")
    }
    try requireNewClusterID(of: content.cluster, path, configuration)
    return try seed(from: path, configuration) { () throws(ClusterSeed.SeedError) in
      try content.seed()
    }
  }

  /// Members and clients of the old cluster must never take the new one for theirs.
  private static func requireNewClusterID(
    of old: ClusterID,
    _ path: String,
    _ configuration: NodeConfiguration
  ) throws(NodeError) {
    guard old.rawValue == configuration.cluster else { return }
    throw .configuration(
      """
      \(path) is a backup of cluster \(old) itself. Give the new cluster another number (--cluster-id): members and clients of the old \
      one must never take it for theirs
      """
    )
  }

  private static func seed(
    from path: String,
    _ configuration: NodeConfiguration,
    _ make: () throws(ClusterSeed.SeedError) -> ClusterSeed
  ) throws(NodeError) -> ClusterSeed {
    do throws(ClusterSeed.SeedError) {
      let seed = try make()
      configuration.log?(
        .info,
        """
        has \(seed.state.status.keys) keys, through entry \(seed.position.index). Revisions go on at \(seed.state.revision), above all \
        that were given before
        """
      )
      return seed
    } catch {
      throw .storage("\(path): \(error)")
    }
  }
}

/// Archives: every moment of the time that they keep.
extension NodeStart {
  /// What an archive held at the moment that is asked for.
  private static func seed(
    fromArchive path: String,
    _ configuration: NodeConfiguration
  ) throws(NodeError) -> ClusterSeed {
    let disk: ArchiveDisk
    let clock: ClockSamples
    do throws(DiskError) {
      disk = try ArchiveDisk(at: path)
      clock = try disk.clock()
    } catch {
      throw .storage("\(path) is no archive: \(error)")
    }
    let end = try end(of: path, clock, configuration.restoresUntil)
    let content: SurvivingMember
    do throws(JournalError) {
      let inspection = try JournalInspection(ofArchive: disk, at: end)
      content = try SurvivingMember(reading: inspection, machine: configuration.machine, until: end)
      {
        name in
        configuration.log?(.info, "reads \(name)")
      }
    } catch {
      throw .storage("\(path): \(error)")
    }
    guard !content.isTruncated, content.last.index > .zero else {
      let reasons = content.findings.map { "\($0)" }.joined(separator: "; ")
      throw .storage(
        "\(path) has a gap behind entry \(content.last.index), before the moment that is asked for. \(reasons)"
      )
    }
    try requireNewClusterID(of: content.identity.cluster, path, configuration)
    return try seed(from: path, configuration) { () throws(ClusterSeed.SeedError) in
      try content.seed()
    }
  }

  /// The cluster time at the moment that is asked for.
  private static func end(
    of path: String,
    _ clock: ClockSamples,
    _ text: String?
  ) throws(NodeError) -> ClusterTime {
    guard let text else { return ClusterTime(.max) }
    guard let moment = CalendarTime(text) else {
      throw .usage("--restore-until takes a moment such as 2026-12-17T13:59:00Z, not '\(text)'")
    }
    guard let time = clock.time(at: moment.second * 1000) else {
      let first = clock.notes.first.map { "\(CalendarTime(second: $0.moment / 1000))" } ?? "never"
      throw .storage("\(path) begins after \(text), at \(first)")
    }
    return time
  }
}

/// A log line every few seconds about work that takes long.
struct ProgressReport {
  private static let interval: UInt64 = 5_000_000_000

  private let what: String
  private let log: (@Sendable (LogLevel, String) -> Void)?
  private var next = SystemClock.monotonicNanoseconds() + ProgressReport.interval

  init(of what: String, to log: (@Sendable (LogLevel, String) -> Void)?) {
    self.what = what
    self.log = log
  }

  mutating func update(_ done: Int, of all: Int) {
    let now = SystemClock.monotonicNanoseconds()
    guard now >= next else { return }
    next = now + Self.interval
    log?(.info, "\(done >> 20) of \(all >> 20) MB \(what)")
  }
}
