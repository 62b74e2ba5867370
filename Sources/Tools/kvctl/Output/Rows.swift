import RoostCLI
import RoostBase
import RoostPlatform
import RoostReports

/// One field of an answer: as people read it, and bare for programs.
enum Field {
  /// A key, a value or a label.
  case bytes([UInt8])
  case text(String)
  case number(UInt64)
  /// A size in bytes.
  case size(UInt64)
  /// A time in nanoseconds.
  case time(UInt64)
  case none

  static func text(_ key: String, _ isShown: Bool) -> Field { isShown ? .text(key) : .none }

  /// With units and commas.
  var displayText: String {
    switch self {
    case .bytes(let bytes): Escaping.field(bytes)
    case .text(let text): text
    case .number(let number): HumanFormat.count(number)
    case .size(let bytes): HumanFormat.bytes(bytes)
    case .time(let nanoseconds): HumanFormat.time(nanoseconds)
    case .none: ""
    }
  }

  /// Bytes, seconds and digits.
  var rawText: String {
    switch self {
    case .number(let number), .size(let number): "\(number)"
    case .time(let nanoseconds): Decimal.seconds(nanoseconds)
    case .bytes, .text, .none: displayText
    }
  }

  var isNumber: Bool {
    switch self {
    case .number, .size, .time: true
    case .bytes, .text, .none: false
    }
  }
}

/// An answer of many rows, in the format that is wanted.
///
/// Lines leave as they are made, so that a pipe may read more than fits into memory; a table keeps its first hundred rows.
struct Rows {
  private static let maxTableRows = 100
  private static let bufferLimit = 1 << 16

  private let format: Format
  private let headers: [String]
  private var table: [[Field]] = []
  private(set) var count = 0
  /// Lines that have not left yet, or all items of a JSON list.
  private var buffer: [UInt8] = []

  init(_ headers: [String], _ format: Format) {
    self.headers = headers
    self.format = format
  }

  /// Adds a row; `json` is what the HTTP API says of the same thing.
  mutating func add(_ row: [Field], _ json: @autoclosure () -> JSON) {
    count += 1
    switch format {
    case .table:
      if table.count < Self.maxTableRows { table.append(row) }
      return
    case .tsv: buffer += row.map(\.rawText).joined(separator: "\t").utf8
    case .name: buffer += (row.first?.rawText ?? "").utf8
    case .json:
      if count > 1 { buffer.append(UInt8(ascii: ",")) }
      return json().encode(into: &buffer)
    case .jsonl: json().encode(into: &buffer)
    }
    buffer.append(10)
    if buffer.count >= Self.bufferLimit { flush() }
  }

  private mutating func flush() {
    Output.write(buffer)
    buffer.removeAll(keepingCapacity: true)
  }

  /// Ends the answer.
  ///
  /// - Parameters:
  ///   - name: How the HTTP API calls the list.
  ///   - members: What else stands in its object, before the list.
  mutating func finish(_ name: String, _ members: [JSON.Member] = []) {
    switch format {
    case .table: printTable()
    case .tsv, .name, .jsonl: flush()
    case .json:
      var head = JSON.object(members).encoded()
      head.removeLast()
      if !members.isEmpty { head.append(UInt8(ascii: ",")) }
      head += JSON.text(name).encoded() + ":[".utf8
      Output.write(head + buffer + "]}\n".utf8)
    }
  }

  // MARK: Tables

  /// A row may end early: its last field then runs on over the columns behind it.
  private func printTable() {
    guard !table.isEmpty else { return }
    let style = Style.standardOutput
    let rows = table.map { $0.map(\.displayText) }
    let whole = table.indices.filter { table[$0].count == headers.count }
    let isNumber = headers.indices.map { column in whole.contains { table[$0][column].isNumber } }
    let widths = headers.indices.map { column in
      let cells = rows.filter { column < $0.count - 1 || $0.count == headers.count }
      return max(headers[column].count, cells.map { $0[column].count }.max() ?? 0)
    }
    let width = Process.outputIsTerminal ? Process.terminalWidth : .max
    func line(_ cells: [String]) -> String {
      var text = ""
      for (column, cell) in cells.enumerated() {
        let padding = String(repeating: " ", count: max(0, widths[column] - cell.count))
        let isRight = isNumber[column] && cells.count == headers.count
        text += (column > 0 ? "  " : "") + (isRight ? padding + cell : cell + padding)
      }
      while text.last == " " { text.removeLast() }
      let end = Process.supportsUTF8 ? "…" : "~"
      return text.count > width ? text.prefix(width - 1) + end : text
    }
    var lines = [style(.dim, line(headers))]
    lines += rows.map { row in
      let text = line(row)
      // The one word that a reader looks for.
      guard let place = text.firstRange(of: "  leader ") else { return text }
      let leader = "  " + style(.bold, "leader") + " "
      return text[..<place.lowerBound] + leader + text[place.upperBound...]
    }
    if count > table.count {
      lines.append("and \(HumanFormat.count(UInt64(count - table.count))) more")
    }
    Output.write(Array((lines.joined(separator: "\n") + "\n").utf8))
  }
}
