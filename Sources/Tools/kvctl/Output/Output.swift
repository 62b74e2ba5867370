import RoostCLI
import RoostBase
import RoostPlatform
import RoostReports

/// What an answer looks like.
enum Format: String, CaseIterable {
  /// For people: heads, aligned columns, units.
  case table
  /// For programs: a line for each row, tabs between the fields, bare numbers.
  case tsv
  /// What the HTTP API answers to the same question.
  case json
  /// The same, a line for each item.
  case jsonl
  /// The first column alone.
  case name

  var isJSON: Bool { self == .json || self == .jsonl }
}

/// Standard output: answers, and nothing else.
enum Output {
  /// Writes bytes.
  ///
  /// Where that fails the process ends: an answer that is cut must not look like a whole one.
  static func write(_ bytes: [UInt8]) {
    do throws(SystemError) {
      try Process.write(bytes)
    } catch {
      // Whoever closed the pipe has read what they wanted.
      if error.isBrokenPipe { Process.exit(ExitCode.success) }
      Process.printError("error: the answer is cut: \(error)")
      Process.exit(ExitCode.failed)
    }
  }

  /// Writes a line.
  static func line(_ text: some CustomStringConvertible) { write(Array("\(text)\n".utf8)) }

  /// Writes a JSON value as one line.
  static func line(_ json: JSON) { write(json.encoded() + [10]) }

  // MARK: Text

  /// A word as it can be pasted into a shell.
  static func shellQuoted(_ word: [UInt8]) -> String {
    let plain = Set("abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_./:,=@%+".utf8)
    guard word.isEmpty || !word.allSatisfy({ plain.contains($0) }) else {
      return String(decoding: word, as: UTF8.self)
    }
    let text = Escaping.printable(word)
    guard text.utf8.elementsEqual(word) else {
      let bytes = word.map { byte in
        let isQuoted = byte == UInt8(ascii: "'") || byte == UInt8(ascii: "\\")
        return (0x20..<0x7F).contains(byte) && !isQuoted
          ? String(UnicodeScalar(byte)) : Escaping.escape(byte)
      }
      return "$'" + bytes.joined() + "'"
    }
    return "'"
      + text.split(separator: "'", omittingEmptySubsequences: false).joined(separator: "'\\''")
      + "'"
  }
}

/// Colours, where a person reads and wants them; they never are the only sign.
struct Style {
  enum Color: String {
    case green = "32"
    case yellow = "33"
    case red = "31"
    case bold = "1"
    case dim = "2"
  }

  private let isOn: Bool

  private init(isTerminal: Bool) {
    let isRefused = Process.environment("NO_COLOR").map { !$0.isEmpty } ?? false
    isOn = isTerminal && !isRefused && Process.environment("TERM") != "dumb"
  }

  /// For standard output.
  static var standardOutput: Style { Style(isTerminal: Process.outputIsTerminal) }
  /// For standard error.
  static var standardError: Style { Style(isTerminal: Process.errorIsTerminal) }

  func callAsFunction(_ color: Color, _ text: String) -> String {
    isOn ? "\u{1B}[\(color.rawValue)m\(text)\u{1B}[0m" : text
  }
}

extension ClusterVerdict.Level {
  /// The sign and the colour of a level.
  var mark: String {
    let isUnicode = Process.supportsUTF8
    return switch self {
    case .fine: isUnicode ? "✓" : "ok"
    case .attention: "!"
    case .failed: isUnicode ? "✕" : "x"
    }
  }

  var color: Style.Color {
    switch self {
    case .fine: .green
    case .attention: .yellow
    case .failed: .red
    }
  }
}
