import RoostCLI
import RoostBase
import RoostPlatform
import RoostReports

/// An output format.
enum Format: String, CaseIterable {
  /// A human-readable table with headers, aligned columns, and units.
  case table
  /// Tab-separated rows with unformatted numbers.
  case tsv
  /// The same JSON that the HTTP API returns.
  case json
  /// One JSON value per line.
  case jsonl
  /// Only the first column.
  case name

  var isJSON: Bool { self == .json || self == .jsonl }
}

/// Writes to standard output, which is reserved for command results.
enum Output {
  /// Writes bytes, exiting on failure so that truncated output isn't mistaken for a complete
  /// result.
  static func write(_ bytes: [UInt8]) {
    do throws(SystemError) {
      try Process.write(bytes)
    } catch {
      // A reader such as `head` closed the pipe, which isn't an error.
      if error.isBrokenPipe { Process.exit(ExitCode.success) }
      Process.printError("error: failed to write output: \(error)")
      Process.exit(ExitCode.failed)
    }
  }

  static func line(_ text: some CustomStringConvertible) { write(Array("\(text)\n".utf8)) }

  /// Writes a JSON value as one line.
  static func line(_ json: JSON) { write(json.encoded() + [10]) }

  // MARK: Quoting

  /// Returns `word` quoted as needed for pasting into a shell.
  static func shellQuoted(_ word: [UInt8]) -> String {
    let safeBytes = Set(
      "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_./:,=@%+".utf8
    )
    guard word.isEmpty || !word.allSatisfy({ safeBytes.contains($0) }) else {
      return String(decoding: word, as: UTF8.self)
    }
    let text = Escaping.printable(word)
    guard text.utf8.elementsEqual(word) else {
      let bytes = word.map { byte in
        let needsEscape = byte == UInt8(ascii: "'") || byte == UInt8(ascii: "\\")
        return (0x20..<0x7F).contains(byte) && !needsEscape
          ? String(UnicodeScalar(byte)) : Escaping.escape(byte)
      }
      return "$'" + bytes.joined() + "'"
    }
    return "'"
      + text.split(separator: "'", omittingEmptySubsequences: false).joined(separator: "'\\''")
      + "'"
  }
}

/// Applies ANSI colors when writing to a terminal, unless they are disabled.
///
/// Output must remain understandable without color.
struct Style {
  enum Color: String {
    case green = "32"
    case yellow = "33"
    case red = "31"
    case bold = "1"
    case dim = "2"
  }

  private let isEnabled: Bool

  private init(isTerminal: Bool) {
    let isDisabled = Process.environment("NO_COLOR").map { !$0.isEmpty } ?? false
    isEnabled = isTerminal && !isDisabled && Process.environment("TERM") != "dumb"
  }

  static var successSymbol: String { Process.supportsUTF8 ? "✓" : "ok" }
  static var standardOutput: Style { Style(isTerminal: Process.outputIsTerminal) }
  static var standardError: Style { Style(isTerminal: Process.errorIsTerminal) }

  func callAsFunction(_ color: Color, _ text: String) -> String {
    isEnabled ? "\u{1B}[\(color.rawValue)m\(text)\u{1B}[0m" : text
  }
}

extension Problem.Severity {
  var symbol: String {
    switch self {
    case .critical: Process.supportsUTF8 ? "✕" : "x"
    case .warning: "!"
    case .info: "i"
    }
  }

  var color: Style.Color { self == .critical ? .red : self == .warning ? .yellow : .bold }
}
