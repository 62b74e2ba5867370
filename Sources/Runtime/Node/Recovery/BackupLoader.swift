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

/// Converts a backup file, an etcd snapshot, or a data directory into a new cluster's initial data.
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

  /// Loads a file or a stopped member's data directory.
  mutating func load(from path: String) throws(NodeError) -> InitialData {
    configuration.log?(.info, "restoring from \(path)")
    guard (try? Directory(at: path)) == nil else {
      return finish(try seed(fromDirectory: path), isImport: false)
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
      if case .revisionTooHigh = error { throw .configuration("\(error)") }
      throw .storage("cannot restore the backup: \(error)")
    }
  }

  private mutating func seed(fromDirectory path: String) throws(NodeError) -> ClusterSeed {
    let disk: ReadOnlyFileDisk
    do throws(DiskError) {
      disk = try ReadOnlyFileDisk(at: path)
    } catch {
      let reason = error.reason == .locked ? "its node is running; stop it first" : "\(error)"
      throw NodeError(error, "cannot read \(path): \(reason)")
    }
    var member: SurvivingMember
    do throws(JournalError) {
      let inspection =
        if let intact = try? JournalInspection(of: disk) { intact } else {
          try JournalInspection(ofLogOn: disk)
        }
      member = try SurvivingMember(
        reading: inspection,
        machine: configuration.machine,
        options: options
      )
    } catch .identityMissing {
      throw .storage("\(path) is not a data directory: it contains no log segments")
    } catch {
      throw NodeError(error, "\(path): \(error.restoreDescription)")
    }
    for line in member.salvageReport { note(.warning, "salvage: \(line)") }
    return try member.takeSeed(of: path, revisionBump: revisionBump)
  }

  private mutating func finish(_ seed: ClusterSeed, isImport: Bool) -> InitialData {
    for warning in seed.summary.warnings { note(.warning, warning) }
    if seed.state.isAuthEnabled {
      note(
        .warning,
        """
        users, tokens, and passwords are as they were in the backup; repeat any later change, \
        because a token that was revoked since then works again
        """
      )
    }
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
    for line in seed.summary.droppedKeyDescriptions { note(.warning, line) }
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

extension SurvivingMember {
  /// Moves the state into a seed, or throws if the data at `path` is damaged or empty.
  mutating func takeSeed(of path: String, revisionBump: UInt64) throws(NodeError) -> ClusterSeed {
    guard last.index > .zero || isTruncated else {
      let reasons = salvageReport.map { "; \($0)" }.joined()
      throw .storage("\(path) contains no recoverable data\(reasons)")
    }
    do throws(ClusterSeed.SeedError) {
      return try takeSeed(
        wallClock: SystemClock.wallClockMicroseconds(),
        revisionBump: revisionBump
      )
    } catch {
      if case .revisionTooHigh = error { throw .configuration("\(error)") }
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
