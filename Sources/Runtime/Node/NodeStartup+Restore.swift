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

/// Bootstrapping a new cluster from a backup.
extension NodeStartup {
  /// Restores the configured backup, and removes a new data directory again if that fails.
  static func restoreIfRequested(
    on disk: FileDisk,
    isNewDirectory: Bool,
    _ configuration: NodeConfiguration,
    _ audit: AuditLog
  ) throws(NodeError) {
    guard let path = configuration.backup else { return }
    do throws(NodeError) {
      try restore(path, on: disk, configuration, audit)
    } catch {
      // A leftover directory has no data, so failing to remove it is harmless.
      if isNewDirectory { try? removeUnusedDirectory(at: configuration.dataDirectory) }
      throw error
    }
    Memory.releaseFreeMemory()
  }

  /// Removes a data directory if it has only the files that every start creates.
  private static func removeUnusedDirectory(at path: String) throws(SystemError) {
    let directory = try Directory(at: path)
    let names = try directory.names()
    guard Set(names).isSubset(of: ["lock", CommandRecorder.fileName]) else { return }
    for name in names { try directory.remove(name) }
    try Directory.removeEmpty(at: path)
  }

  /// Creates a journal from a backup, unless the data directory already contains a journal.
  private static func restore(
    _ path: String,
    on disk: FileDisk,
    _ configuration: NodeConfiguration,
    _ audit: AuditLog
  ) throws(NodeError) {
    let identity = JournalIdentity(
      cluster: ClusterID(configuration.cluster),
      node: NodeID(configuration.id.rawValue)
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
      throw NodeError(error, "\(directory): \(error)")
    }
    let reporter = RestoreReporter { configuration.log?(.info, $0) }
    var options = RestoreOptions(budget: configuration.limits.memoryBudget)
    options.salvages = configuration.salvages
    options.progress = reporter.update
    let seed = try seed(from: path, configuration, options)
    do throws(JournalError) {
      let journal = seed.journal(
        of: identity,
        incarnation: Incarnation(SystemRandom.next() | 1)
      )
      try Journal.replace(on: disk, with: journal, settings: journalSettings(configuration)) {
        reporter.update(seed.progress(afterWriting: $0))
      }
    } catch {
      let message = "failed to restore \(path) into \(directory): \(error.restoreDescription)"
      throw NodeError(error, message)
    }
    audit.restart(because: "restore")
  }

  private static func seed(
    from path: String,
    _ configuration: NodeConfiguration,
    _ options: RestoreOptions
  ) throws(NodeError) -> ClusterSeed {
    let bump = configuration.revisionBump
    guard bump <= StartMode.maxRevisionBump else {
      throw .configuration(
        "revision bump \(bump) exceeds the limit of \(StartMode.maxRevisionBump)"
      )
    }
    configuration.log?(.info, "restoring from \(path)")
    var seed: ClusterSeed
    var kind = BackupContent.Kind.backup
    if (try? Directory(at: path)) != nil {
      seed = try Self.seed(fromArchive: path, configuration, options)
    } else {
      (seed, kind) = try Self.seed(fromFile: path, configuration, options)
    }
    seed.bumpRevision(by: bump)
    if kind == .etcdSnapshot {
      logImport(of: seed, configuration)
    } else {
      log(seed, configuration)
    }
    return seed
  }

  private static func seed(
    fromFile path: String,
    _ configuration: NodeConfiguration,
    _ options: RestoreOptions
  ) throws(NodeError) -> (ClusterSeed, BackupContent.Kind) {
    guard configuration.restoresUntil == nil else {
      throw .configuration("--restore-until requires an archive, but \(path) is not a directory")
    }
    var content: BackupContent
    do throws(BackupFile.ReadError) {
      content = try BackupFile(at: path).read(machine: configuration.machine, options: options)
    } catch {
      if case .readFailed(let reason) = error { throw .disk(reason) }
      guard case .damaged = error, !options.salvages else { throw .storage("\(error)") }
      throw .storage("\(error). \(JournalError.salvageAdvice)")
    }
    if content.kind == .backup {
      try requireNewClusterID(of: content.cluster, path, configuration)
    } else if content.cluster.rawValue == configuration.cluster {
      // Procedures that were written for etcd restore with an unchanged configuration.
      configuration.log?(
        .warning,
        """
        \(path) is a snapshot of cluster \(content.cluster), and the new cluster has the same ID; \
        make sure that no member of the old cluster runs again, or choose another --cluster-id
        """
      )
    }
    for line in content.warnings { configuration.log?(.warning, line) }
    for line in content.salvageReport { configuration.log?(.warning, "salvage: \(line)") }
    do throws(ClusterSeed.SeedError) {
      return (try content.takeSeed(), content.kind)
    } catch {
      throw .storage("\(path): \(error)")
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

  private static func logImport(of seed: ClusterSeed, _ configuration: NodeConfiguration) {
    let (status, bump) = (seed.state.status, configuration.revisionBump)
    if bump == 0 {
      configuration.log?(
        .warning,
        """
        keeping etcd's revision, which is safe only if writes stopped before the snapshot was \
        saved. Otherwise, clients have seen revisions that will be reused; restore into an empty \
        data directory with --bump-revision 1000000000 instead
        """
      )
    }
    // An empty store is at revision 1 in etcd, instead of 0.
    configuration.log?(
      .info,
      """
      imported \(status.keys) keys and \(status.leases) leases from etcd; etcd clients see \
      revision \(status.revision + 1), and leases restart with their full TTL
      """
    )
  }

  private static func log(_ seed: ClusterSeed, _ configuration: NodeConfiguration) {
    for line in seed.summary.droppedKeys { configuration.log?(.warning, line) }
    configuration.log?(
      .info,
      """
      loaded \(seed.state.status.keys) keys up to index \(seed.position.index); revisions resume \
      at \(seed.state.revision), above any issued by the old cluster. \(seed.summary.leaseCount) \
      leases and TTLs restart in full, and \(seed.summary.delayedLockCount) locks stay unavailable \
      until their holders' sessions would have expired
      """
    )
  }
}

/// Point-in-time restore from an archive.
extension NodeStartup {
  /// Rebuilds the state from an archive as of the requested restore time.
  private static func seed(
    fromArchive path: String,
    _ configuration: NodeConfiguration,
    _ options: RestoreOptions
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
    var endTime: ClusterTime?
    if let text = configuration.restoresUntil { endTime = try timeline.clusterTime(at: text) }
    var content: SurvivingMember
    do throws(JournalError) {
      let inspection = try JournalInspection(ofArchive: disk, at: endTime ?? ClusterTime(.max))
      content = try SurvivingMember(
        reading: inspection,
        machine: configuration.machine,
        until: endTime,
        options: options
      )
    } catch .identityMissing {
      throw .storage("\(path) is not a valid archive: it contains no log segments")
    } catch {
      throw NodeError(error, "\(path): \(error.restoreDescription)")
    }
    try requireNewClusterID(of: content.identity.cluster, path, configuration)
    for line in content.salvageReport { configuration.log?(.warning, "salvage: \(line)") }
    let lastEntryTime = content.state.time
    let seed = try content.takeSeed(of: path)
    guard !content.hasReachedEndTime else { return seed }
    let reach = max(
      lastEntryTime,
      timeline.clock.latestTime(coveredBy: seed.position.index) ?? .zero
    )
    if let endTime, endTime > reach { throw timeline.error(for: endTime, reaching: reach) }
    if endTime == nil, timeline.clock.samples.last?.applied ?? .zero > seed.position.index {
      configuration.log?(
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

  /// Converts the `--restore-until` timestamp to cluster time.
  func clusterTime(at text: String) throws(NodeError) -> ClusterTime {
    guard let timestamp = CalendarTime(text) else {
      throw .usage("invalid --restore-until '\(text)': expected a time like 2026-12-17T13:59:00Z")
    }
    guard !clock.samples.isEmpty, let start = startTimes.first else {
      throw .storage("\(path) has no archive; --restore-until requires --log-retention")
    }
    guard let time = clock.time(at: timestamp.second * 1000), time >= start else {
      let earliest = self.text(start, roundingUp: true)
      throw .storage("archive \(path) begins after \(text) (earliest timestamp: \(earliest))")
    }
    return time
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
      return try takeSeed()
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
