import RoostBase
import RoostPlatform

/// The result of a command, in every output format.
///
/// A command that streams prints a report for each item, and returns an empty one.
struct Report {
  /// The JSON result, or `nil` to use the rows.
  var json: JSON?
  /// The text for people, which precedes any rows.
  var lines: [String] = []
  /// The replacement for `lines` in the formats `tsv` and `name`.
  var piped: String?
  /// The replacement for `piped` in the format `name`.
  var name: String?
  /// A stored value, which is escaped on a terminal and otherwise written exactly.
  var value: [UInt8]?
  /// A list, which is the only standard output in the formats `tsv`, `name`, and `jsonl`.
  var rows: Rows?
  /// The text that follows a table.
  var footer: [String] = []
  /// Remarks for standard error, which JSON output omits.
  var notes: [String] = []
  /// Warnings for standard error, which JSON output has in the field `warnings`.
  var warnings: [String] = []
  var hint: String?
  var exitCode = ExitCode.success

  init(exitCode: Int32 = ExitCode.success) { self.exitCode = exitCode }

  init(_ json: @autoclosure () -> JSON, _ text: String? = nil, piped: String? = nil) {
    if Output.format.isJSON { self.json = json() }
    lines = text.map { [$0] } ?? []
    self.piped = piped
  }

  /// Creates the report of a list, with a note that takes the place of an empty table.
  init(_ rows: Rows, ifEmpty note: String? = nil) {
    self.rows = rows
    if rows.count == 0, Output.format == .table, let note { notes = [note] }
  }

  func print() {
    if Output.format.isJSON { return printJSON() }
    if Output.format == .name, let name {
      Output.line(name)
    } else if let value {
      Output.write(Process.outputIsTerminal ? Array("\(Escaping.printable(value))\n".utf8) : value)
    } else if Output.format == .table {
      lines.forEach(Output.line)
      rows?.finish()
      footer.forEach(Output.line)
    } else if let rows {
      rows.finish()
    } else {
      (piped.map { [$0] } ?? lines).forEach(Output.line)
    }
    for warning in warnings { Output.note("warning: \(warning)") }
    notes.forEach(Output.note)
    if let hint { Output.hint(hint) }
  }

  private func printJSON() {
    if let rows, json == nil || Output.format == .jsonl { return rows.finish() }
    guard var json else { return }
    if case .object(let members) = json, !warnings.isEmpty {
      json = .object(members + [JSON.Member("warnings", .strings(warnings))])
    }
    Output.write(json.encoded() + [10])
  }
}

extension JSON {
  static func strings(_ strings: [String]) -> JSON { .array(strings.map { .string($0) }) }
}
