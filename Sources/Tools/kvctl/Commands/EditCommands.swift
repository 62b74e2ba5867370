import RoostReports
import RoostBase
import RoostCLI
import RoostClient
import RoostPlatform

/// Implements `kvctl edit`.
enum EditCommand {
  static let command = CLICommand(
    name: "edit",
    summary: "Edit a value in your editor",
    argumentKinds: [.key],
    help: """
      usage: kvctl edit KEY

      Opens the value in $VISUAL, $EDITOR, or vi, then prints a diff and saves it. If
      the key changed in the meantime, keeps your edits in a file and exits with 4.
      """,
    run: run
  )

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let target = try Target(&arguments)
    let key = try arguments.nextBytes("KEY")
    try arguments.finish()
    return await target.run(reportsDelay: false) { (cluster) async throws in
      let entry = try await cluster.get(key)
      let directory = try Directory.makeTemporary(named: "kvctl-edit")
      // The directory stays if it holds text that wasn't saved.
      defer { try? Directory.removeEmpty(at: directory) }
      let draftPath = "\(directory)/\(Self.draftName(for: key))"
      try WholeFile.write(entry?.value ?? [], to: draftPath)
      guard try await openEditor(draftPath) else {
        Diagnostic("the editor failed; nothing was changed").emit(asJSON: false)
        WholeFile.remove(draftPath)
        return ExitCode.failed
      }
      guard let edited = try WholeFile.read(Array(draftPath.utf8), limit: InputValue.limit) else {
        let problem = "value exceeds the limit of \(InputValue.limit) bytes"
        Diagnostic("\(problem); nothing was changed. Your text is in \(draftPath)").emit(
          asJSON: false
        )
        return ExitCode.failed
      }
      let value = withoutAddedNewline(edited, entry?.value ?? [])
      guard TextDiff.printDiff(from: entry?.value ?? [], to: value) || entry == nil else {
        WholeFile.remove(draftPath)
        Diagnostic.note("nothing was changed")
        return ExitCode.success
      }
      let condition = entry.map { WriteCondition.modified($0.modified) } ?? .absent
      let options = PutOptions(if: condition, expiration: entry == nil ? .unbounded : .kept)
      do {
        PutCommand.printResult(try await cluster.put(key, value, options), target.format)
        WholeFile.remove(draftPath)
        return ExitCode.success
      } catch let error as RoostError where error.code == .conditionFailed {
        let name = Escaping.field(key)
        Diagnostic.note("\(name) was modified concurrently. Your text is in \(draftPath).")
        Diagnostic.hint(
          target.hint(
            "diff \(Output.shellQuoted(key)) @\(Output.shellQuoted(Array(draftPath.utf8)))"
          )
        )
        return ExitCode.checkFailed
      } catch {
        Diagnostic.note("your text is in \(draftPath)")
        throw error
      }
    }
  }

  /// Returns a file name that resembles the key's last component.
  private static func draftName(for key: [UInt8]) -> String {
    let lastComponent = key.split(separator: UInt8(ascii: "/")).last ?? []
    let name = lastComponent.map { byte in
      let isAlphanumeric =
        (48...57).contains(byte) || (65...90).contains(byte) || (97...122).contains(byte)
      return isAlphanumeric || byte == UInt8(ascii: ".") ? String(UnicodeScalar(byte)) : "-"
    }.joined().prefix(40)
    return "\(name.isEmpty ? "value" : String(name)).edit"
  }

  private static func openEditor(_ path: String) async throws -> Bool {
    let configuredEditor = Process.environment("VISUAL") ?? Process.environment("EDITOR")
    let editor = configuredEditor.flatMap { $0.isEmpty ? nil : $0 } ?? "vi"
    // The editor variable may include arguments, so let the shell parse it.
    let process = try ChildProcess(
      ["/bin/sh", "-c", "\(editor) \"$1\"", "sh", path],
      inOwnGroup: false
    )
    return await process.waitForExit() == 0
  }

  /// Strips the trailing newline that most editors add, unless the original value had one.
  private static func withoutAddedNewline(_ edited: [UInt8], _ old: [UInt8]) -> [UInt8] {
    edited.last == 10 && old.last != 10 ? edited.dropLast() : edited
  }
}

/// Implements `kvctl diff`.
enum DiffCommand {
  static let command = CLICommand(
    name: "diff",
    summary: "Compare a value with a file or an earlier revision",
    argumentKinds: [.key, .file],
    help: """
      usage: kvctl diff KEY VALUE
             kvctl diff KEY --from REVISION [--to REVISION]

      Prints a line diff from the key's value to VALUE, which may be - or @FILE, or
      between two revisions. Exits with 4 if they differ.

        kvctl diff config/mailer @mailer.json
      """,
    options: [
      Option("from", .number("REVISION"), help: "The older revision"),
      Option("to", .number("REVISION"), help: "The newer revision (default: latest)"),
    ],
    run: run
  )

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let target = try Target(&arguments)
    let from = try arguments.number(of: "from")
    let to = try arguments.number(of: "to")
    let key = try arguments.nextBytes("KEY")
    let argument = from == nil ? try arguments.nextBytes("VALUE") : nil
    try arguments.finish()
    guard to == nil || from != nil else {
      throw UsageError("--to needs --from", hint: "kvctl help diff")
    }
    let otherValue = if let argument { try InputValue.read(argument) } else { [UInt8]?.none }
    return await target.run { (cluster) async throws in
      let old = try await cluster.get(key, at: from ?? 0)
      let new: [UInt8]?
      if let otherValue {
        new = otherValue
      } else {
        new = try await cluster.get(key, at: to ?? 0)?.value
      }
      guard old != nil || new != nil else {
        Diagnostic.note("key not found: \(Escaping.field(key))")
        return ExitCode.notFound
      }
      return TextDiff.printDiff(from: old?.value ?? [], to: new ?? [])
        ? ExitCode.checkFailed : ExitCode.success
    }
  }
}

/// Implements `kvctl history`.
enum HistoryCommand {
  static let command = CLICommand(
    name: "history",
    summary: "List a key's past changes",
    argumentKinds: [.key],
    help: """
      usage: kvctl history KEY [OPTIONS]

      Prints the changes to KEY that haven't been compacted, newest first. Use 'kvctl
      get KEY --at REVISION' to read one version.
      """,
    options: [.limit],
    run: run
  )

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let target = try Target(&arguments)
    let limit = Int(clamping: try arguments.number(of: "limit") ?? .max)
    let key = try arguments.nextBytes("KEY")
    try arguments.finish()
    return await target.run { (cluster) async throws in
      let changes = try await cluster.history(of: .key(Key(bytes: key)))
      guard !changes.isEmpty || target.format.isJSON else {
        // The key may still exist if its last change has been compacted.
        let entry = try await cluster.get(key)
        let name = Escaping.field(key)
        Diagnostic.note(
          entry == nil
            ? "key not found in the current state or retained history: \(name)"
            : "\(name) has no changes in the retained history"
        )
        return entry == nil ? ExitCode.notFound : ExitCode.success
      }
      var rows = Rows(["REVISION", "CHANGE", "SIZE", "VALUE"], target.format)
      for change in changes.reversed().prefix(limit) {
        let size = change.rawEntry.map { Field.size(UInt64($0.value.count)) } ?? .none
        let operation = change.rawEntry == nil ? "rm" : "put"
        rows.add(
          [
            .number(change.revision.rawValue), .text(operation), size,
            change.rawEntry.map { .bytes($0.value) } ?? .none,
          ],
          change.json
        )
      }
      rows.finish("changes")
      return ExitCode.success
    }
  }
}

extension Change<[UInt8]> {
  /// The change in the JSON format of HTTP watch events.
  var json: JSON {
    .members(
      ("change", .string(rawEntry == nil ? "delete" : "put")),
      ("key", JSON(bytes: key.bytes)),
      ("value", rawEntry.map { JSON(bytes: $0.value) }),
      ("revision", .number(revision.rawValue)),
      ("version", rawEntry.map { .number($0.version) }),
      ("previous", rawPrevious.map(\.wire.json))
    )
  }
}
