import RoostBase
import RoostCLI
import RoostClient
import RoostDisk
import RoostPlatform
import RoostReports

/// Implements `kvctl backup`.
enum BackupCommands {
  static let noun = CLICommand(
    "backup",
    summary: "Create, verify, or list backups",
    .verbs([
      CLICommand(
        "backup create FILE",
        help: """
          Writes a consistent backup of a running cluster to FILE, or to standard output
          if FILE is -. It includes every write acknowledged before the command started.
          An existing FILE is replaced only after the new backup has been verified by
          loading it, as a restore would. Standard output is not verified.

          If FILE has a higher revision, or is from another cluster or from before a
          restore, it is kept and the exit code is 4. To replace it anyway, move or delete
          it first.

          Requires the 'backup' permission. A backup contains every key and value, and all
          users with the hashes of their tokens. 'kvctl init --restore' restores it.

          --local works without a majority. It copies the reachable node that has applied
          the most writes, so the backup may lack writes that were acknowledged.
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
        .remote(create)
      ),
      CLICommand(
        "backup check FILE",
        help: """
          Verifies a backup and summarizes its contents. Exits with 9 if the file is
          corrupt. It also accepts the output of 'etcdctl snapshot save'.
          """,
        .local(check)
      ),
      CLICommand(
        "backup list [DIR]",
        help: "Lists the Roost backups in DIR (default: .), without verifying them.",
        .local(list)
      ),
    ])
  )

  /// The maximum number of attempts to write a backup file when the source node fails.
  private static let maxAttempts = 3

  private static func create(_ arguments: inout Arguments, _ target: Target) async throws -> Report
  {
    let rate = try arguments.size("rate")
    let isLocal = arguments.flag("local")
    let path = try arguments.next("FILE")
    guard path == "-" || Directory.isRegularFileOrMissing(at: path) else {
      throw UsageError(
        "\(path) is not a regular file",
        hint: "kvctl backup create \(path)/NAME, or kvctl backup create - for a pipe"
      )
    }
    guard path != "-" || !Process.outputIsTerminal && !Output.format.isJSON else {
      let place = Output.format.isJSON ? "JSON output" : "a terminal"
      throw UsageError("refusing to write a backup to \(place)", hint: "kvctl backup create FILE")
    }
    do {
      let cluster = try ClusterClient(target.configuration)
      return try await createBackup(from: cluster, to: path, isLocal: isLocal, rate: rate)
    } catch let error as RoostError {
      let local = target.hint("backup create --local \(Output.shellQuoted(path))")
      throw target.diagnostic(for: error, quorumHint: isLocal ? nil : local)
    } catch let error as SystemError {
      throw Diagnostic(
        "cannot write to \(path == "-" ? "standard output" : path): \(error.reason)",
        details: [path == "-" ? "The output is incomplete." : "No backup was created."]
      )
    } catch let error as BackupFile.ReadError {
      let message = "backup verification failed: \(error); check the destination disk"
      throw Diagnostic(message, ExitCode.corrupted)
    }
  }

  private static func createBackup(
    from cluster: ClusterClient,
    to path: String,
    isLocal: Bool,
    rate bytesPerSecond: Int
  ) async throws -> Report {
    let startTimeText = LocalTime.text(nanosecondsAgo: 0)
    let start = ContinuousClock.now
    var attempt = 1
    while true {
      let output = path == "-" ? nil : try StagedFile(at: path)
      defer { output?.discard() }
      var hasStarted = false
      do {
        var backup =
          isLocal
          ? try await cluster.admin.beginLocalBackup() : try await cluster.admin.beginBackup()
        hasStarted = true
        try await copy(&backup, to: output, bytesPerSecond: bytesPerSecond)
        let scope =
          isLocal
          ? "from \(backup.address) at revision \(HumanFormat.count(backup.revision.rawValue))"
          : "with all writes acknowledged before \(startTimeText)"
        let size = HumanFormat.bytes(UInt64(backup.byteCount))
        let text = "\(size) in \((ContinuousClock.now - start).displayText), \(scope)."
        var report = Report()
        if let output {
          try output.sync()
          let content = try verify(output.temporaryPath)
          report = Report(json(content, at: path), "\(text) Backup verified.")
          report.warnings = try requireNoNewerBackup(at: path, than: content)
          try output.commit()
        } else {
          report.notes = ["\(text) Not verified; run 'kvctl backup check' on the file."]
        }
        if isLocal { report.warnings += missingWrites(of: backup) }
        return report
      } catch let error as RoostError
        where error.isTransient
        && (hasStarted || ContinuousClock.now - start < cluster.configuration.timeout)
        && output != nil && attempt < maxAttempts
      {
        attempt += 1
        if hasStarted { Output.note("restarting the backup from another node: \(error)") }
      }
    }
  }

  /// Throws if the file at `path` may have writes that `new` lacks, and otherwise returns warnings.
  private static func requireNoNewerBackup(
    at path: String,
    than new: BackupFile.Content
  ) throws -> [String] {
    func refusal(_ reason: String, _ cause: String) -> Diagnostic {
      let outcome = "No backup was created. Choose another name, or move or delete the file first."
      let message = "refusing to replace \(path): \(reason)"
      return Diagnostic(message, ExitCode.checkFailed, details: [cause, outcome])
    }
    func requireIdentity(_ identity: UInt64) throws {
      guard identity != new.identity else { return }
      let old = ClusterIdentity(identity)
      let new = ClusterIdentity(new.identity)
      throw refusal(
        "it has identity \(old), but this cluster has identity \(new)",
        "It is from another cluster, or from before this one was restored."
      )
    }
    guard WholeFile.exists(path) else { return [] }
    if let identity = BackupFile(at: path).identity { try requireIdentity(identity) }
    let old: BackupFile.Content
    do throws(BackupFile.ReadError) {
      old = try verify(path)
    } catch {
      if case .unrecognized = error { return [] }
      return ["replacing a file that failed verification: \(error)"]
    }
    try requireIdentity(old.identity)
    guard old.revision > new.revision else { return [] }
    throw refusal(
      """
      it has revision \(HumanFormat.count(old.revision)) of this cluster, but the new backup has \
      only revision \(HumanFormat.count(new.revision))
      """,
      "A --local backup may have come from a stale node."
    )
  }

  /// Returns the warnings for a local backup.
  private static func missingWrites(of backup: BackupStream) -> [String] {
    let warning = "a local backup may lack writes that were acknowledged"
    guard let node = backup.source, node.lastIndex > node.applied else { return [warning] }
    let count = node.lastIndex - node.applied
    return [
      warning,
      """
      the backup omits the last \(count == 1 ? "entry" : "\(count) entries") in the log of node \
      \(node.id), which may have been committed; keep its data directory
      """,
    ]
  }

  private static func copy(
    _ backup: inout BackupStream,
    to output: StagedFile?,
    bytesPerSecond: Int
  ) async throws {
    var progress = ProgressMeter(activity: "copying")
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
    var progress = ProgressMeter(activity: "verifying")
    defer { progress.clear() }
    return try BackupFile(at: path).check { progress.show($0, of: $1) }
  }

  private static func json(_ content: BackupFile.Content, at path: String) -> JSON {
    let isEtcd = content.cluster == 0
    return .members(
      ("file", .string(path)),
      ("sizeBytes", .number(content.bytes)),
      ("keyCount", .number(content.keys)),
      ("revision", .number(content.revision)),
      ("clusterId", isEtcd ? nil : .string("\(ClusterID(content.cluster))")),
      ("identity", isEtcd ? nil : .string("\(ClusterIdentity(content.identity))"))
    )
  }

  private static func check(_ arguments: inout Arguments) async throws -> Report {
    let path = try arguments.next("FILE")
    let content: BackupFile.Content
    do throws(BackupFile.ReadError) {
      content = try verify(path)
    } catch {
      switch error {
      case .unreadable, .readFailed: throw Diagnostic("\(error)")
      case .damaged, .damagedSnapshot, .unrecognized:
        throw Diagnostic("\(error)", ExitCode.corrupted)
      }
    }
    let source = content.cluster == 0 ? "etcd" : "cluster \(ClusterID(content.cluster))"
    var report = Report(
      json(content, at: path),
      """
      \(HumanFormat.bytes(UInt64(content.bytes))), valid: \
      \(HumanFormat.count(UInt64(content.keys), "key")) from \(source) at revision \
      \(HumanFormat.count(content.revision))
      """
    )
    report.warnings = content.warnings
    return report
  }

  private static func list(_ arguments: inout Arguments) async throws -> Report {
    let path = arguments.hasPositional ? try arguments.next("DIR") : "."
    let directory = try Directory(at: path)
    var rows = Rows("backups", ["FILE", "SIZE", "IDENTITY"])
    for name in try directory.names().sorted() where !name.hasSuffix(".partial") {
      let file = path == "." ? name : path + (path.hasSuffix("/") ? "" : "/") + name
      // Opening a FIFO would block.
      guard Directory.isRegularFileOrMissing(at: file),
        let identity = BackupFile(at: file).identity.map({ "\(ClusterIdentity($0))" })
      else { continue }
      let size = UInt64(try directory.open(name, for: .reading).byteCount())
      rows.add(
        [.bytes(Array(file.utf8)), .size(size), .text(identity)],
        .members(
          ("file", .string(file)),
          ("sizeBytes", .number(size)),
          ("identity", .string(identity))
        )
      )
    }
    return Report(rows, ifEmpty: "no backups in \(path)")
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

  /// Deletes the file unless it was committed, because it may have filled the disk.
  func discard() { try? directory.remove(temporaryName) }
}
