import RoostCLI
import RoostBase
import RoostPlatform
import RoostReports

/// A table cell with both human-readable and machine-readable representations.
enum Field {
  /// A key, a value or a label.
  case bytes([UInt8])
  case text(String)
  case number(UInt64)
  /// A size in bytes.
  case size(UInt64)
  /// A duration in nanoseconds.
  case time(UInt64)
  case none

  static func milliseconds(_ count: UInt64) -> Field { .time(count &* 1_000_000) }

  /// The human-readable text, with units and thousands separators.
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

  /// The machine-readable text, with sizes in bytes and durations in seconds.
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

/// A list in the selected output format.
///
/// Line-based formats are streamed, so the output doesn't need to fit in memory. A table shows only
/// the first 100 rows.
struct Rows {
  private static let maxTableRows = 100
  private static let bufferLimit = 1 << 16

  /// Additional JSON members to write before the array.
  var members: [JSON.Member] = []
  private let format = Output.format
  private let name: String
  private let headers: [String]
  private var table: [[Field]] = []
  private(set) var count = 0
  /// The output that hasn't been written yet.
  ///
  /// In JSON format, the buffer holds all array elements, so an error leaves no partial object.
  private var buffer: [UInt8] = []

  /// Creates an empty list, where `name` is the JSON key of the array.
  init(_ name: String, _ headers: [String]) {
    self.name = name
    self.headers = headers
  }

  /// Adds a row, where `json` is the item's HTTP API representation.
  mutating func add(_ row: [Field], _ json: @autoclosure () -> JSON) {
    count += 1
    switch format {
    case .table:
      if table.count < Self.maxTableRows { table.append(row) }
      return
    case .tsv:
      for (column, field) in row.enumerated() {
        if column > 0 { buffer.append(UInt8(ascii: "\t")) }
        buffer += field.rawText.utf8
      }
    case .name: buffer += (row.first?.rawText ?? "").utf8
    case .json:
      if count > 1 { buffer.append(UInt8(ascii: ",")) }
      return json().encode(into: &buffer)
    case .jsonl: json().encode(into: &buffer)
    }
    buffer.append(10)
    guard buffer.count >= Self.bufferLimit else { return }
    Output.write(buffer)
    buffer.removeAll(keepingCapacity: true)
  }

  /// Writes any remaining output.
  func finish() {
    switch format {
    case .table: printTable()
    case .tsv, .name, .jsonl: Output.write(buffer)
    case .json:
      var head = JSON.object(members).encoded()
      head.removeLast()
      if !members.isEmpty { head.append(UInt8(ascii: ",")) }
      head += JSON.string(name).encoded() + ":[".utf8
      Output.write(head + buffer + "]}\n".utf8)
    }
  }

  // MARK: Tables

  /// Prints the table, letting the last field of a short row span the remaining columns.
  private func printTable() {
    guard !table.isEmpty else { return }
    let style = Style.standardOutput
    let width = Process.outputIsTerminal ? Process.terminalWidth : .max
    let rows = table.map { $0.map(\.displayText) }
    func length(_ cell: String) -> Int {
      // Counting characters is slow for a large value.
      cell.utf8.allSatisfy { $0 < 0x80 } ? cell.utf8.count : cell.count
    }
    let fullRows = table.indices.filter { table[$0].count == headers.count }
    let isNumber = headers.indices.map { column in fullRows.contains { table[$0][column].isNumber }
    }
    let widths = headers.indices.map { column in
      let cells = rows.filter { column < $0.count - 1 || $0.count == headers.count }
      return max(headers[column].count, cells.map { length($0[column]) }.max() ?? 0)
    }
    func line(_ cells: [String]) -> String {
      var text = ""
      for (column, cell) in cells.enumerated() {
        let isRightAligned = isNumber[column] && cells.count == headers.count
        let isPadded = isRightAligned || column < cells.count - 1
        let gap = isPadded ? max(0, widths[column] - length(cell)) : 0
        let padding = String(
          decoding: Array(repeating: UInt8(ascii: " "), count: gap),
          as: UTF8.self
        )
        text += (column > 0 ? "  " : "") + (isRightAligned ? padding + cell : cell + padding)
      }
      while text.last == " " { text.removeLast() }
      let ellipsis = Process.supportsUTF8 ? "…" : "~"
      return length(text) > width ? text.prefix(width - 1) + ellipsis : text
    }
    var lines = [style(.dim, line(headers))]
    lines += rows.map { row in
      let text = line(row)
      // Highlight the leader.
      guard style.isEnabled, let range = text.firstRange(of: "  leader ") else { return text }
      let leader = "  " + style(.bold, "leader") + " "
      return text[..<range.lowerBound] + leader + text[range.upperBound...]
    }
    if count > table.count {
      lines.append("and \(HumanFormat.count(UInt64(count - table.count))) more")
    }
    Output.write(Array((lines.joined(separator: "\n") + "\n").utf8))
  }
}
