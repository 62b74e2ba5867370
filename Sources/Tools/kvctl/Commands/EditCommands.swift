import RoostReports
import RoostBase
import RoostCLI
import RoostClient
import RoostPlatform
import RoostWire

/// Implements `kvctl edit`, `diff`, and `history`.
enum EditCommands {
  static let all = [
    CLICommand(
      "edit KEY",
      summary: "Edit a value in your editor",
      help: """
        Opens the value in $VISUAL, $EDITOR, or vi, then prints a diff and saves it. If
        the key changed in the meantime, keeps your edits in a file and exits with 4.
        """,
      .remote(edit)
    ),
    CLICommand(
      "diff KEY [VALUE]",
      summary: "Compare a value with a file or an earlier revision",
      help: """
        Prints a line diff from the key's value to VALUE, which may be - or @FILE, or
        between two revisions. Exits with 4 if they differ.

          kvctl diff config/mailer @mailer.json
        """,
      options: [
        Option("from", .number("REVISION"), help: "The older revision, instead of VALUE"),
        Option("to", .number("REVISION"), help: "The newer revision (default: latest)"),
      ],
      .remote(diff)
    ),
    CLICommand(
      "history KEY",
      summary: "List a key's past changes",
      help: """
        Prints the changes to KEY that haven't been compacted, newest first. Use 'kvctl
        get KEY --at REVISION' to read one version.
        """,
      options: [.limit],
      .remote(history)
    ),
  ]

  private static func edit(_ arguments: inout Arguments, _ target: Target) async throws -> Report {
    let key = try arguments.nextBytes("KEY")
    let cluster = try ClusterClient(target.configuration)
    let entry = try await cluster.get(key)
    let old = entry?.value ?? []
    let directory = try Directory.makeTemporary(named: "kvctl-edit")
    // The directory stays if it holds text that wasn't saved.
    defer { try? Directory.removeEmpty(at: directory) }
    let path = "\(directory)/\(draftName(for: key))"
    let location = "Your text is in \(path)."
    try WholeFile.write(old, to: path)
    guard try await openEditor(path) else {
      WholeFile.remove(path)
      throw Diagnostic("the editor failed; nothing was changed")
    }
    guard let edited = try WholeFile.read(Array(path.utf8), limit: InputValue.limit) else {
      let problem = "value exceeds the limit of \(InputValue.limit) bytes; nothing was changed"
      throw Diagnostic(problem, details: [location])
    }
    // Most editors add a trailing newline.
    let value = edited.last == 10 && old.last != 10 ? Array(edited.dropLast()) : edited
    var report = Report(.members(("revision", entry.map { .number($0.modified.rawValue) })))
    report.notes = ["nothing was changed"]
    if value != entry?.value {
      let condition = entry.map { Condition.modified(Revision($0.modified.rawValue)) } ?? .absent
      let options = PutOptions(if: condition, expiration: entry == nil ? .unbounded : .kept)
      do {
        report = Report(try await cluster.put(key, value, options))
      } catch let error as RoostError where error.code == .conditionFailed {
        throw Diagnostic(
          "\(Escaping.field(key)) was modified concurrently. \(location)",
          ExitCode.checkFailed,
          code: error.code.rawValue,
          hint: target.hint("diff \(Output.shellQuoted(key)) @\(Output.shellQuoted(path))")
        )
      } catch let error as RoostError {
        var diagnostic = target.diagnostic(for: error)
        diagnostic.details.append(location)
        throw diagnostic
      }
      let diff = TextDiff.report(from: old, to: value).lines.map { $0 + "\n" }.joined()
      report.lines[0] = diff + report.lines[0]
      report.piped = report.piped.map { diff + $0 }
    }
    WholeFile.remove(path)
    return report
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

  private static func diff(_ arguments: inout Arguments, _ target: Target) async throws -> Report {
    let from = try arguments.number(of: "from")
    let to = try arguments.number(of: "to")
    guard to == nil || from != nil else {
      throw UsageError("--to needs --from", hint: "kvctl help diff")
    }
    let key = try arguments.nextBytes("KEY")
    var new = from == nil ? try InputValue.read(arguments.nextBytes("VALUE")) : nil
    try arguments.finish()
    return try await target.run { cluster in
      let old = try await cluster.get(key, at: from ?? 0)?.value
      if new == nil { new = try await cluster.get(key, at: to ?? 0)?.value }
      guard old != nil || new != nil else { throw Diagnostic.keyNotFound(key) }
      var report = TextDiff.report(from: old ?? [], to: new ?? [])
      if old ?? [] != new ?? [] { report.exitCode = ExitCode.checkFailed }
      return report
    }
  }

  private static func history(_ arguments: inout Arguments, _ target: Target) async throws -> Report
  {
    let limit = Int(clamping: try arguments.number(of: "limit") ?? .max)
    let key = try arguments.nextBytes("KEY")
    let name = Escaping.field(key)
    return try await target.run { cluster in
      let changes = try await cluster.history(of: .key(Key(bytes: key)))
      // The key may still exist if its last change has been compacted.
      if changes.isEmpty, try await cluster.get(key) == nil {
        throw Diagnostic.notFound("key not found in the current state or retained history: \(name)")
      }
      var rows = Rows("changes", ["REVISION", "CHANGE", "SIZE", "VALUE"])
      for change in changes.reversed().prefix(limit) {
        let fields: [Field] =
          change.rawEntry.map { [.text("put"), .size(UInt64($0.value.count)), .bytes($0.value)] }
          ?? [.text("delete"), .none, .none]
        rows.add([.number(change.revision.rawValue)] + fields, change.json)
      }
      return Report(rows, ifEmpty: "\(name) has no changes in the retained history")
    }
  }
}

extension Change<[UInt8]> {
  /// The change in the JSON format of HTTP watch events.
  var json: JSON {
    .members(
      ("type", .string(rawEntry == nil ? "delete" : "put")),
      ("key", JSON(bytes: key.bytes)),
      ("value", rawEntry.map { JSON(bytes: $0.value) }),
      ("revision", .number(revision.rawValue)),
      ("version", rawEntry.map { .number($0.version) }),
      ("previous", rawPrevious.map(\.wire.json))
    )
  }
}
