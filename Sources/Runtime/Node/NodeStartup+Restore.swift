import RoostBase
import RoostDisk
import RoostJournal
import RoostPlatform
import RoostRaft
import RoostStorage
import RoostStore
import RoostWire

/// Bootstrapping a new cluster from a backup.
extension NodeStartup {
  /// Creates a journal from a backup, unless the data directory already contains a journal.
  static func restore(
    _ path: String,
    on disk: FileDisk,
    _ configuration: NodeConfiguration,
    _ audit: AuditLog
  ) throws(NodeError) {
    let identity = JournalIdentity(
      cluster: ClusterID(configuration.cluster),
      node: NodeID(configuration.id)
    )
    let directory = configuration.dataDirectory
    do throws(JournalError) {
      if try Journal.finishReplacement(on: disk, as: identity) {
        return audit.restart(because: "restore")
      }
      guard try !Journal.exists(on: disk) else {
        configuration.log?(
          .warning,
          """
          skipping restore of \(path): \(directory) is already initialized. \
          To restore, use an empty data directory
          """
        )
        return
      }
    } catch .replacementInterrupted {
      // The interrupted restore never took effect, so start over.
    } catch {
      throw .storage("\(directory): \(error)")
    }
    let seed = try seed(from: path, configuration)
    do throws(JournalError) {
      let journal = seed.journal(
        of: identity,
        incarnation: Incarnation(SystemRandom.next() | 1)
      )
      try Journal.replace(on: disk, with: journal, settings: journalSettings(configuration))
    } catch {
      throw .storage("failed to restore \(path) into \(directory): \(error)")
    }
    audit.restart(because: "restore")
  }

  private static func seed(
    from path: String,
    _ configuration: NodeConfiguration
  ) throws(NodeError) -> ClusterSeed {
    configuration.log?(.info, "restoring from \(path)")
    if (try? Directory(at: path)) != nil { return try seed(fromArchive: path, configuration) }
    guard configuration.restoresUntil == nil else {
      throw .configuration("--restore-until requires an archive, but \(path) is not a directory")
    }
    var progress = ProgressLogger(of: "read from \(path)", to: configuration.log)
    let content: BackupContent
    do throws(BackupFile.ReadError) {
      content = try BackupFile(at: path).read { progress.update($0, of: $1) }
    } catch {
      throw .storage("\(error)")
    }
    try requireNewClusterID(of: content.cluster, path, configuration)
    return try seed(from: path, configuration) { () throws(ClusterSeed.SeedError) in
      try content.seed()
    }
  }

  /// Throws if the new cluster has the same ID as the cluster that was backed up.
  ///
  /// With the same ID, the old cluster's members and clients could mistake the new cluster for
  /// their own.
  private static func requireNewClusterID(
    of sourceCluster: ClusterID,
    _ path: String,
    _ configuration: NodeConfiguration
  ) throws(NodeError) {
    guard sourceCluster.rawValue == configuration.cluster else { return }
    throw .configuration(
      """
      \(path) is a backup of cluster \(sourceCluster). Choose a different --cluster-id so that the \
      old cluster's members and clients cannot mistake the new cluster for their own
      """
    )
  }

  private static func seed(
    from path: String,
    _ configuration: NodeConfiguration,
    _ makeSeed: () throws(ClusterSeed.SeedError) -> ClusterSeed
  ) throws(NodeError) -> ClusterSeed {
    do throws(ClusterSeed.SeedError) {
      let seed = try makeSeed()
      configuration.log?(
        .info,
        """
        loaded \(seed.state.status.keys) keys up to index \(seed.position.index); revisions \
        resume at \(seed.state.revision), above any issued by the old cluster
        """
      )
      return seed
    } catch {
      throw .storage("\(path): \(error)")
    }
  }
}

/// Point-in-time restore from an archive.
extension NodeStartup {
  /// Rebuilds the state from an archive as of the requested restore time.
  private static func seed(
    fromArchive path: String,
    _ configuration: NodeConfiguration
  ) throws(NodeError) -> ClusterSeed {
    let disk: ArchiveDisk
    let clock: ClockSamples
    do throws(DiskError) {
      disk = try ArchiveDisk(at: path)
      clock = try disk.readClockSamples()
    } catch {
      throw .storage("\(path) is not a valid archive: \(error)")
    }
    let endTime = try restoreTime(of: path, clock, configuration.restoresUntil)
    let content: SurvivingMember
    do throws(JournalError) {
      let inspection = try JournalInspection(ofArchive: disk, at: endTime)
      content = try SurvivingMember(
        reading: inspection,
        machine: configuration.machine,
        until: endTime
      ) {
        name in
        configuration.log?(.info, "reading \(name)")
      }
    } catch {
      throw .storage("\(path): \(error)")
    }
    guard !content.isTruncated, content.last.index > .zero else {
      let reasons = content.findings.map { "\($0)" }.joined(separator: "; ")
      throw .storage(
        "cannot restore \(path): entries after index \(content.last.index) are missing. \(reasons)"
      )
    }
    try requireNewClusterID(of: content.identity.cluster, path, configuration)
    return try seed(from: path, configuration) { () throws(ClusterSeed.SeedError) in
      try content.seed()
    }
  }

  /// Converts the `--restore-until` timestamp to cluster time, or returns the maximum time if
  /// `text` is `nil`.
  private static func restoreTime(
    of path: String,
    _ clock: ClockSamples,
    _ text: String?
  ) throws(NodeError) -> ClusterTime {
    guard let text else { return ClusterTime(.max) }
    guard let timestamp = CalendarTime(text) else {
      throw .usage("invalid --restore-until '\(text)': expected a time like 2026-12-17T13:59:00Z")
    }
    guard let time = clock.time(at: timestamp.second * 1000) else {
      let earliest =
        clock.samples.first.map { "\(CalendarTime(second: $0.timestamp / 1000))" } ?? "none"
      throw .storage("archive \(path) begins after \(text) (earliest timestamp: \(earliest))")
    }
    return time
  }
}

/// Logs the progress of a long-running operation every few seconds.
struct ProgressLogger {
  private static let interval: UInt64 = 5_000_000_000

  private let label: String
  private let log: (@Sendable (LogLevel, String) -> Void)?
  private var nextLogAt = SystemClock.monotonicNanoseconds() + ProgressLogger.interval

  init(of label: String, to log: (@Sendable (LogLevel, String) -> Void)?) {
    self.label = label
    self.log = log
  }

  mutating func update(_ completedBytes: Int, of totalBytes: Int) {
    let now = SystemClock.monotonicNanoseconds()
    guard now >= nextLogAt else { return }
    nextLogAt = now + Self.interval
    log?(.info, "\(completedBytes >> 20) of \(totalBytes >> 20) MiB \(label)")
  }
}
