import Foundation
import Testing

/// What somebody types at a shell and what appears, as a file that a test compares with what really does.
///
/// A line `$ COMMAND` is run; `# N` behind it is its exit code where that is not 0. Below stand standard output and then standard
/// error, whose lines begin with `2| `. What differs from run to run is masked: times are TIME, for example. With `ROOST_REWRITE=1`
/// the file is written anew; read its difference as carefully as that of code.
struct Transcript {
  private static let folder = URL(fileURLWithPath: #filePath).deletingLastPathComponent()
    .appendingPathComponent("Transcripts")

  /// What is replaced, in this order.
  private static let masks: [(pattern: String, by: String)] = [
    (#"unix:/tmp/roost-[0-9A-F]{8}/n"#, "unix:n"),
    (#"/tmp/roost-[0-9A-F]{8}"#, "FOLDER"),
    (#"(^|[ "\t])[A-Za-z0-9._-]+ \d+ (?=kvctl\b)"#, "$1HOST PID "),
    (#""(for|left|up|ago|silentFor|leaderFor|sync|writeMedian|write99)":[0-9.]+"#, #""$1":TIME"#),
    (#"\t\d+\.\d+"#, "\tTIME"),
    (#"\b\d\d:\d\d:\d\d\b|\b\d+ [A-Z][a-z]{2} \d\d:\d\d\b"#, "CLOCK"),
    (#"\b\d+(\.\d)? (ms|s|min|h|d)\b"#, "TIME"),
    (#"\b\d+(\.\d)? (MB|GB|TB)\b"#, "SIZE"),
    (#"\b\d{8,}\b"#, "ID"),
  ]

  /// The text without what differs from run to run, and without the spaces that make room for it.
  static func masked(_ text: String) -> String {
    text.components(separatedBy: "\n").map { line in
      let masked = masks.reduce(line) { line, mask in
        line.replacingOccurrences(of: mask.pattern, with: mask.by, options: .regularExpression)
      }
      let isHead = line.contains("  ") && !line.contains { $0.isLowercase || $0.isNumber }
      guard isHead || masked != line else { return line }
      return masked.replacingOccurrences(of: "   *", with: "  ", options: .regularExpression)
    }.joined(separator: "\n")
  }

  /// Runs the file's commands one after another and compares what they say.
  static func check(
    _ name: String,
    endpoints: [String],
    environment: [String: String] = [:]
  ) throws {
    let url = folder.appendingPathComponent(name + ".txt")
    let wanted = try String(contentsOf: url, encoding: .utf8)
    var found = ""
    for line in wanted.split(separator: "\n", omittingEmptySubsequences: false) {
      if line.hasPrefix("# ") || line.isEmpty {
        // Comments and the empty lines before them; those of an answer are made anew.
        if line.hasPrefix("# ") { found += (found.isEmpty ? "" : "\n") + line + "\n" }
        continue
      }
      guard line.hasPrefix("$ ") else { continue }
      let command = line.dropFirst(2).components(separatedBy: "    #")[0]
      let run = try ShellCommand(command, endpoints: endpoints, environment: environment)
      found += "$ \(command)\(run.code == 0 ? "" : "    # \(run.code)")\n"
      found += masked(run.output + (run.output.hasSuffix("\n") || run.output.isEmpty ? "" : "\n"))
      for line in run.complaint.split(separator: "\n", omittingEmptySubsequences: false).dropLast()
      {
        // Whether this progress notice appears depends on the machine's speed.
        if line.hasPrefix("locked after ") { continue }
        found += masked("2| \(line)\n")
      }
    }
    if ProcessInfo.processInfo.environment["ROOST_REWRITE"] != nil {
      try found.write(to: url, atomically: true, encoding: .utf8)
      return
    }
    let (old, new) = (wanted.components(separatedBy: "\n"), found.components(separatedBy: "\n"))
    let place = zip(old, new).prefix { $0 == $1 }.count
    #expect(
      wanted == found,
      """
      \(name).txt:\(place + 1) says
        \(old.indices.contains(place) ? old[place] : "nothing more")
      and there is
        \(new.indices.contains(place) ? new[place] : "nothing more")
      """
    )
  }
}
