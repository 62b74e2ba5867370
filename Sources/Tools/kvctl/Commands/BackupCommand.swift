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
    words: [.file],
    help: """
      usage: kvctl backup FILE [OPTIONS]
             kvctl backup check FILE

      Writes a consistent backup of a running cluster to FILE, or to standard output
      if FILE is -. It includes every write acknowledged before the command started.
      An existing FILE is replaced only after the new backup has been verified.

      'check' verifies a backup and summarizes its contents. Exits with 9 if the file
      is corrupt. To restore a backup, use 'kvd --restore FILE' (Docs/operations/OPERATING.md).
      """,
    options: [
      Option(
        "rate",
        .size((1 << 20)...(1 << 40), defaultUnit: "MiB"),
        default: "50MiB",
        help: "Maximum amount to read per second"
      )
    ],
    run: run
  )

  /// How often a file is begun anew after the node that gave the backup has stopped.
  private static let attempts = 3

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let target = try Target(&arguments)
    let rate = try arguments.size("rate")
    let path = try arguments.next("FILE, - or check")
    if path == "check" {
      let path = try arguments.next("FILE")
      try arguments.finish()
      return check(path)
    }
    try arguments.finish()
    guard path == "-" || Directory.canHoldFile(at: path) else {
      throw UsageError(
        "\(path) is no file",
        hint: "kvctl backup \(path)/NAME, or kvctl backup - for a pipe"
      )
    }
    guard path != "-" || !Process.outputIsTerminal else {
      throw UsageError("a backup is no text for a terminal", hint: "kvctl backup FILE")
    }
    return await target.run(isShort: false) { (cluster) async throws in
      do {
        return try await createBackup(from: cluster, to: path, bytesPerSecond: rate)
      } catch let error as SystemError {
        Process.printError(
          "error: \(path == "-" ? "the output" : path) can't be written: \(error.reason)"
        )
        Process.printError(
          path == "-" ? "What was written is no backup." : "There is no new backup."
        )
        return ExitCode.failed
      } catch let error as BackupFile.ReadError {
        Process.printError(
          "error: what was written reads back wrong, the disk is failing: \(error)"
        )
        return ExitCode.corrupted
      }
    }
  }

  private static func createBackup(
    from cluster: Cluster,
    to path: String,
    bytesPerSecond: Int
  ) async throws -> Int32 {
    let began = LocalTime.text(nanosecondsAgo: 0)
    let start = ContinuousClock.now
    var attempt = 1
    while true {
      let output = path == "-" ? nil : try StagedFile(at: path)
      do {
        let backup = try await copy(from: cluster, to: output, bytesPerSecond: bytesPerSecond)
        if let output {
          try output.sync()
          try BackupFile(at: output.temporaryPath).verify()
          try output.commit()
        }
        let (size, time) = (
          HumanFormat.bytes(UInt64(backup.byteCount)),
          HumanFormat.time((ContinuousClock.now - start).wholeNanoseconds)
        )
        let proof = output == nil ? "Sent whole." : "Read back and sound."
        let text = "\(size) in \(time): all that was acknowledged before \(began). \(proof)"
        if output == nil { Process.printError(text) } else { Output.line(text) }
        return ExitCode.success
      } catch let error as ClientError
        where error.isTransient && output != nil && attempt < attempts
      {
        attempt += 1
        output?.discard()
        Process.printError("begins anew with another node: \(error)")
      } catch {
        output?.discard()
        throw error
      }
    }
  }

  private static func copy(
    from cluster: Cluster,
    to output: StagedFile?,
    bytesPerSecond: Int
  ) async throws -> BackupStream {
    var backup = try await cluster.admin.beginBackup()
    var line = ByteProgress()
    let start = ContinuousClock.now
    while let bytes = try await backup.next() {
      if let output { try output.append(bytes) } else { try Process.write(bytes) }
      line.show(backup.byteCount, of: max(backup.contentBytes, backup.byteCount))
      let due = Duration.seconds(Double(backup.byteCount) / Double(bytesPerSecond))
      let ahead = due - (ContinuousClock.now - start)
      if ahead > .milliseconds(2) { try await Task.sleep(for: ahead) }
    }
    line.clear()
    return backup
  }

  private static func check(_ path: String) -> Int32 {
    var line = ByteProgress()
    do throws(BackupFile.ReadError) {
      let content = try BackupFile(at: path).check { line.show($0, of: $1) }
      line.clear()
      Output.line(
        """
        \(HumanFormat.bytes(UInt64(content.bytes))), sound: \(ExportCommand.keysText(content.keys)) of cluster \
        \(ClusterID(content.cluster)) as of revision \(HumanFormat.count(content.revision))
        """
      )
      return ExitCode.success
    } catch {
      line.clear()
      Process.printError("error: \(error)")
      guard case .damaged = error else { return ExitCode.failed }
      return ExitCode.corrupted
    }
  }
}

/// How many of a file's bytes are done.
private struct ByteProgress {
  private let line = ProgressLine()
  private let start = ContinuousClock.now
  private var next = ContinuousClock.now + .milliseconds(500)

  mutating func show(_ done: Int, of all: Int) {
    let now = ContinuousClock.now
    guard now >= next, all > 0 else { return }
    next = now + .seconds(1)
    let share = Double(done) / Double(all)
    let rate = Double(done) / max((now - start) / .seconds(1), 0.001)
    let left = rate > 0 ? Double(all - done) / rate : 0
    line.show(
      """
      \(ProgressMeter.bar(share, width: 20))  \(Int(share * 100)) %  \(HumanFormat.bytes(UInt64(done))) of \
      \(HumanFormat.bytes(UInt64(all)))  \(HumanFormat.bytes(UInt64(rate)))/s  \(HumanFormat.time(UInt64(left * 1e9))) left
      """
    )
  }

  func clear() { line.clear() }
}

/// A file that gets its name once all of it is written; until then one that had the name before keeps it.
private final class StagedFile {
  private let folder: Directory
  private let file: File
  private let name: String
  private let temporaryName: String
  private var byteCount = 0

  init(at path: String) throws(SystemError) {
    let place = Directory.split(path)
    name = place.name
    temporaryName = "\(name).\(Process.id).partial"
    folder = try Directory(at: place.folder)
    // What a backup that was killed has left, if it had the same process number.
    try folder.remove(temporaryName)
    file = try folder.open(temporaryName, for: .creating)
  }

  var temporaryPath: String { "\(folder.path)/\(temporaryName)" }

  func append(_ bytes: [UInt8]) throws(SystemError) {
    try file.write(bytes, at: byteCount)
    byteCount += bytes.count
  }

  func sync() throws(SystemError) { try file.sync() }

  func commit() throws(SystemError) {
    try folder.rename(temporaryName, to: name)
    try folder.sync()
  }

  /// Removes what there is of it; it may have taken the last space.
  func discard() { try? folder.remove(temporaryName) }
}
