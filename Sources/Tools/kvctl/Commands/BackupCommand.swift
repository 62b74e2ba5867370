import RoostBase
import RoostCLI
import RoostClient
import RoostDisk
import RoostPlatform
import RoostReports

/// Implements `kvctl backup`.
enum BackupCommand {
  static let command = CLICommand(
    name: "backup",
    summary: "Create or verify a backup",
    argumentKinds: [.file],
    help: """
      usage: kvctl backup FILE [OPTIONS]
             kvctl backup check FILE

      Writes a consistent backup of a running cluster to FILE, or to standard output
      if FILE is -. It includes every write acknowledged before the command started.
      An existing FILE is replaced only after the new backup has been verified by
      loading it, as a restore would. Standard output is not verified; run 'check' on
      the result.

      If FILE has a higher revision, or is from another cluster or from before a
      restore, it is kept and the exit code is 4. To replace it anyway, move or delete
      it first.

      Requires the 'backup' permission. A backup contains every key and value, and all
      users with the hashes of their tokens.

      --local works without a majority. It copies the reachable node that has applied
      the most writes, so the backup may lack writes that were acknowledged.

      'check' verifies a backup and summarizes its contents. Exits with 9 if the file
      is corrupt. It also accepts the output of 'etcdctl snapshot save'. To restore a
      backup, use 'kvctl init --restore FILE'.
      See Docs/operations/OPERATING.md.
      """,
    options: [
      Option(
        "rate",
        .size((1 << 20)...(1 << 40), defaultUnit: "MiB"),
        default: "50MiB",
        help: "Maximum amount to read per second"
      ),
      Option("local", help: "Copy one node's state without a leader; may be stale"),
    ],
    run: run
  )

  /// The maximum number of attempts to write a backup file when the source node fails.
  private static let maxAttempts = 3

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let target = try Target(&arguments)
    let rate = try arguments.size("rate")
    let isLocal = arguments.flag("local")
    let path = try arguments.next("FILE, - or check")
    if path == "check" {
      let path = try arguments.next("FILE")
      try arguments.finish()
      return check(path)
    }
    try arguments.finish()
    guard path == "-" || Directory.isRegularFileOrMissing(at: path) else {
      throw UsageError(
        "\(path) is not a regular file",
        hint: "kvctl backup \(path)/NAME, or kvctl backup - for a pipe"
      )
    }
    guard path != "-" || !Process.outputIsTerminal else {
      throw UsageError("refusing to write a backup to a terminal", hint: "kvctl backup FILE")
    }
    return await target.run(reportsDelay: false) { (cluster) async throws in
      do {
        return try await createBackup(from: cluster, to: path, isLocal: isLocal, rate: rate)
      } catch let error as RoostError {
        let local = target.hint("backup --local \(Output.shellQuoted(Array(path.utf8)))")
        return target.report(error, quorumHint: isLocal ? nil : local)
      } catch let error as NewerBackupError {
        error.diagnostic.emit(asJSON: target.format.isJSON)
        return ExitCode.checkFailed
      } catch let error as SystemError {
        Process.printError(
          "error: cannot write to \(path == "-" ? "standard output" : path): \(error.reason)"
        )
        Process.printError(
          path == "-" ? "The output is incomplete." : "No backup was created."
        )
        return ExitCode.failed
      } catch let error as BackupFile.ReadError {
        Process.printError(
          "error: backup verification failed: \(error); check the destination disk"
        )
        return ExitCode.corrupted
      }
    }
  }

  private static func createBackup(
    from cluster: ClusterClient,
    to path: String,
    isLocal: Bool,
    rate bytesPerSecond: Int
  ) async throws -> Int32 {
    let startTimeText = LocalTime.text(nanosecondsAgo: 0)
    let start = ContinuousClock.now
    var attempt = 1
    while true {
      let output = path == "-" ? nil : try StagedFile(at: path)
      var hasStarted = false
      do {
        var backup =
          isLocal
          ? try await cluster.admin.beginLocalBackup() : try await cluster.admin.beginBackup()
        hasStarted = true
        try await copy(&backup, to: output, bytesPerSecond: bytesPerSecond)
        if let output {
          try output.sync()
          try requireNoNewerBackup(at: path, than: try verify(output.temporaryPath))
          try output.commit()
        }
        let (size, time) = (
          HumanFormat.bytes(UInt64(backup.byteCount)),
          HumanFormat.time((ContinuousClock.now - start).wholeNanoseconds)
        )
        let outcome =
          output == nil
          ? "Transfer complete. Not verified; run 'kvctl backup check' on the file."
          : "Backup verified."
        let content =
          isLocal
          ? "from \(backup.address) at revision \(HumanFormat.count(backup.revision.rawValue))"
          : "with all writes acknowledged before \(startTimeText)"
        let text = "\(size) in \(time), \(content). \(outcome)"
        if output == nil { Process.printError(text) } else { Output.line(text) }
        if isLocal { warnAboutMissingWrites(of: backup) }
        return ExitCode.success
      } catch let error as RoostError
        where error.isTransient && output != nil && attempt < maxAttempts
      {
        attempt += 1
        output?.discard()
        if hasStarted { Process.printError("restarting the backup from another node: \(error)") }
      } catch {
        output?.discard()
        throw error
      }
    }
  }

  /// Throws if the file at `path` may have writes that `new` lacks.
  private static func requireNoNewerBackup(
    at path: String,
    than new: BackupFile.Content
  ) throws(NewerBackupError) {
    guard WholeFile.exists(path) else { return }
    if let identity = BackupFile(at: path).identity, identity != new.identity {
      throw .otherCluster(path, identity: identity, new)
    }
    let old: BackupFile.Content
    do throws(BackupFile.ReadError) {
      old = try verify(path)
    } catch {
      if case .unrecognized = error { return }
      return Diagnostic.note("warning: replacing a file that failed verification: \(error)")
    }
    guard old.identity == new.identity else {
      throw .otherCluster(path, identity: old.identity, new)
    }
    if old.revision > new.revision { throw .higherRevision(path, revision: old.revision, new) }
  }

  private static func warnAboutMissingWrites(of backup: BackupStream) {
    Diagnostic.note("warning: a local backup may lack writes that were acknowledged")
    guard let node = backup.source, node.lastIndex > node.applied else { return }
    let count = node.lastIndex - node.applied
    Diagnostic.note(
      """
      warning: the backup omits the last \(count == 1 ? "entry" : "\(count) entries") in the log \
      of node \(node.id), which may have been committed; keep its data directory
      """
    )
  }

  private static func copy(
    _ backup: inout BackupStream,
    to output: StagedFile?,
    bytesPerSecond: Int
  ) async throws {
    var progress = ByteProgress("copying")
    let start = ContinuousClock.now
    while let bytes = try await backup.next() {
      if let output { try output.append(bytes) } else { try Process.write(bytes) }
      progress.show(backup.byteCount, of: max(backup.contentBytes, backup.byteCount))
      let targetElapsed = Duration.seconds(Double(backup.byteCount) / Double(bytesPerSecond))
      let throttleDelay = targetElapsed - (ContinuousClock.now - start)
      if throttleDelay > .milliseconds(2) { try await Task.sleep(for: throttleDelay) }
    }
    progress.clear()
  }

  private static func verify(_ path: String) throws(BackupFile.ReadError) -> BackupFile.Content {
    var progress = ByteProgress("verifying")
    defer { progress.clear() }
    return try BackupFile(at: path).check { progress.show($0, of: $1) }
  }

  private static func check(_ path: String) -> Int32 {
    do throws(BackupFile.ReadError) {
      let content = try verify(path)
      for warning in content.warnings { Process.printError("warning: \(warning)") }
      // An empty store is at revision 1 in etcd, instead of 0.
      let (source, revision) =
        content.cluster == 0
        ? ("etcd", content.revision + 1)
        : ("cluster \(ClusterID(content.cluster))", content.revision)
      Output.line(
        """
        \(HumanFormat.bytes(UInt64(content.bytes))), valid: \
        \(ExportCommand.formatKeyCount(content.keys)) from \(source) at revision \
        \(HumanFormat.count(revision))
        """
      )
      return ExitCode.success
    } catch {
      Process.printError("error: \(error)")
      switch error {
      case .unreadable, .readFailed: return ExitCode.failed
      case .damaged, .damagedSnapshot, .unrecognized: return ExitCode.corrupted
      }
    }
  }
}

/// A refusal to replace a backup with one that may lack some of its writes.
private enum NewerBackupError: Error {
  case otherCluster(_ path: String, identity: UInt64, _ new: BackupFile.Content)
  case higherRevision(_ path: String, revision: UInt64, _ new: BackupFile.Content)

  var diagnostic: Diagnostic {
    let outcome = "No backup was created. Choose another name, or move or delete the file first."
    switch self {
    case .otherCluster(let path, let identity, let new):
      let cause = "It is from another cluster, or from before this one was restored."
      return Diagnostic(
        """
        refusing to replace \(path): it has identity \(ClusterIdentity(identity)), but this \
        cluster has identity \(ClusterIdentity(new.identity))
        """,
        details: [cause, outcome]
      )
    case .higherRevision(let path, let revision, let new):
      return Diagnostic(
        """
        refusing to replace \(path): it has revision \(HumanFormat.count(revision)) of this \
        cluster, but the new backup has only revision \(HumanFormat.count(new.revision))
        """,
        details: ["A --local backup may have come from a stale node.", outcome]
      )
    }
  }
}

/// A temporary file that atomically replaces its destination when committed.
private final class StagedFile {
  private let directory: Directory
  private let file: File
  private let name: String
  private let temporaryName: String
  private var byteCount = 0

  init(at path: String) throws(SystemError) {
    let components = Directory.split(path)
    name = components.name
    temporaryName = "\(name).\(Process.id).partial"
    directory = try Directory(at: components.directory)
    // Remove any file left by a killed backup process that had the same PID.
    try directory.remove(temporaryName)
    file = try directory.open(temporaryName, for: .creating)
  }

  var temporaryPath: String { "\(directory.path)/\(temporaryName)" }

  func append(_ bytes: [UInt8]) throws(SystemError) {
    try file.write(bytes, at: byteCount)
    byteCount += bytes.count
  }

  func sync() throws(SystemError) { try file.sync() }

  func commit() throws(SystemError) {
    try directory.rename(temporaryName, to: name)
    try directory.sync()
  }

  /// Deletes the partial file, which may have filled the disk.
  func discard() { try? directory.remove(temporaryName) }
}
