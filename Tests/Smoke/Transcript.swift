import ClusterSupport
import Foundation
import Testing

/// A golden file of shell commands and their expected output.
///
/// Each `$ COMMAND` line is executed, and a trailing `# N` gives its exit code if nonzero. The
/// command is followed by its standard output, and then by its standard error with each line
/// prefixed by `2| `. Values that vary between runs are masked; for example, durations become
/// `TIME`.
///
/// Set `ROOST_REWRITE=1` to regenerate the file, and review the diff as you would code.
struct Transcript {
  private static let directory = URL(fileURLWithPath: #filePath).deletingLastPathComponent()
    .appendingPathComponent("Transcripts")

  /// The substitutions for values that vary between runs, applied in order.
  private static let masks: [(pattern: String, replacement: String)] = [
    (#"unix:/tmp/roost-[0-9A-F]{8}/n"#, "unix:n"),
    (#"/tmp/roost-[0-9A-F]{8}"#, "FOLDER"),
    (#"(^|[ "\t])[A-Za-z0-9._-]+ \d+ (?=kvctl\b)"#, "$1HOST PID "),
    (#""((?!ttl)\w+Seconds)":[0-9.]+"#, #""$1":TIME"#),
    (#"\t\d+\.\d+"#, "\tTIME"),
    (#"\b\d\d:\d\d:\d\d\b|\b\d+ [A-Z][a-z]{2} \d\d:\d\d\b"#, "CLOCK"),
    (#"\b\d+(\.\d)? (ms|s|min|h|d)\b"#, "TIME"),
    (#"\b\d+(\.\d)? (MiB|GiB|TiB)\b"#, "SIZE"),
    (#"\b\d{8,}\b"#, "ID"),
    (#"\+debug\b"#, ""),
  ]

  /// Masks values that vary between runs and collapses the column padding that depends on them.
  static func masked(_ text: String) -> String {
    text.components(separatedBy: "\n").map { line in
      let masked = masks.reduce(line) { line, mask in
        line.replacingOccurrences(
          of: mask.pattern,
          with: mask.replacement,
          options: .regularExpression
        )
      }
      let isHeader = line.contains("  ") && !line.contains { $0.isLowercase || $0.isNumber }
      guard isHeader || masked != line else { return line }
      return masked.replacingOccurrences(of: "   *", with: "  ", options: .regularExpression)
    }.joined(separator: "\n")
  }

  /// Runs the transcript's commands in order and compares their output with the file.
  static func check(
    _ name: String,
    endpoints: [String],
    environment: [String: String] = [:]
  ) throws {
    let url = directory.appendingPathComponent(name + ".txt")
    let expected = try String(contentsOf: url, encoding: .utf8)
    var actual = ""
    for line in expected.split(separator: "\n", omittingEmptySubsequences: false) {
      if line.hasPrefix("# ") || line.isEmpty {
        // Keep each comment, preceded by a blank line. Blank lines in command output are
        // regenerated.
        if line.hasPrefix("# ") { actual += (actual.isEmpty ? "" : "\n") + line + "\n" }
        continue
      }
      guard line.hasPrefix("$ ") else { continue }
      let command = line.dropFirst(2).components(separatedBy: "    #")[0]
      let result = try ShellCommand(command, endpoints: endpoints, environment: environment)
      actual += "$ \(command)\(result.code == 0 ? "" : "    # \(result.code)")\n"
      actual += masked(
        result.output + (result.output.hasSuffix("\n") || result.output.isEmpty ? "" : "\n")
      )
      for line in result.standardError.split(separator: "\n", omittingEmptySubsequences: false)
        .dropLast()
      {
        // Whether these progress notices appear depends on the machine's speed.
        if line.hasPrefix("locked after ") || line.hasPrefix("waiting for ") { continue }
        actual += masked("2| \(line)\n")
      }
    }
    if ProcessInfo.processInfo.environment["ROOST_REWRITE"] != nil {
      try actual.write(to: url, atomically: true, encoding: .utf8)
      return
    }
    let expectedLines = expected.components(separatedBy: "\n")
    let actualLines = actual.components(separatedBy: "\n")
    let index = zip(expectedLines, actualLines).prefix { $0 == $1 }.count
    #expect(
      expected == actual,
      """
      \(name).txt:\(index + 1): expected
        \(expectedLines.indices.contains(index) ? expectedLines[index] : "<end>")
      but got
        \(actualLines.indices.contains(index) ? actualLines[index] : "<end>")
      """
    )
  }
}
