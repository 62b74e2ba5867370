import RoostCLI
import RoostBase
import RoostPlatform
import RoostReports
import Synchronization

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

  static let options = [
    Option(
      "output",
      .choice(allCases.map(\.rawValue)),
      short: "o",
      help: "Output format (default: table, or tsv when piped)"
    )
  ]

  init(_ arguments: inout Arguments) throws(UsageError) {
    let format = try arguments.value(of: "output").flatMap { Format(rawValue: $0) }
    self = format ?? (Process.outputIsTerminal ? .table : .tsv)
  }

  var isJSON: Bool { self == .json || self == .jsonl }
}

/// The process's output: results on standard output, and everything else on standard error.
enum Output {
  private static let selectedFormat = Mutex(Format.tsv)

  /// The format that the command line selected.
  static var format: Format {
    get { selectedFormat.withLock { $0 } }
    set { selectedFormat.withLock { $0 = newValue } }
  }

  /// Writes bytes, exiting on failure so that truncated output isn't mistaken for a complete
  /// result.
  static func write(_ bytes: [UInt8]) {
    do throws(SystemError) {
      try Process.write(bytes)
    } catch {
      // A reader such as `head` closed the pipe, which isn't an error.
      if error.isBrokenPipe { Process.exit(ExitCode.success) }
      Diagnostic("failed to write output: \(error)").afterChange([]).print()
      Process.exit(ExitCode.failed)
    }
  }

  static func line(_ text: String) { write(Array("\(text)\n".utf8)) }

  /// Prints a message for people to standard error, unless the format is JSON.
  static func note(_ text: String) { if !format.isJSON { Process.printError(text) } }

  /// Prints a suggested command as a note.
  static func hint(_ command: String) { note(Style.standardError(.dim, "hint:") + " " + command) }

  // MARK: Quoting

  static func shellQuoted(_ word: String) -> String { shellQuoted(Array(word.utf8)) }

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
  /// ANSI Select Graphic Rendition (SGR) codes.
  enum Color: String {
    case plain = "0"
    case green = "32"
    case yellow = "33"
    case red = "31"
    case blue = "34"
    case cyan = "36"
    case bold = "1"
    case dim = "2"
  }

  let isEnabled: Bool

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
