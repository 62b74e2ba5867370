import Foundation
import TestSupport

/// The source code that applies log entries, which is searched for what the log must cover.
///
/// New files are included by default, so an omission makes a test fail.
struct StoreSources {
  private static let paths = [
    "Sources/Engine/Store", "Sources/API/Wire/Requests", "Sources/API/Wire/Auth",
  ]

  /// The directories and files that don't affect the state hash.
  private static let unhashedNames: Set = [
    // These serve queries and watches, or explain an error after it has been hashed.
    "Watches", "Query.swift", "ReplicatedState+HistoryReads.swift", "ReplicatedState+Denials.swift",
    // These concern one node's memory, files, or tests.
    "BTree", "ChunkedArray.swift", "ChangeLog.swift", "HeapTrimPolicy.swift", "MemoryBudget.swift",
    "Snapshots", "MVCCStore+Restore.swift", "Audit", "BugInjection", "OpaqueMachine.swift",
    // These run in clients.
    "SequenceWindow.swift", "ReadLevel.swift",
  ]

  /// The constants that aren't limits, or that only affect speed, snapshots, or new passwords.
  private static let unhashedConstants: Set = [
    "checksBeforeMerging", "rangeSteps", "root", "machineWriterFlag", "defaultIterationCount",
    "maxPasswordByteCount", "second",
  ]

  /// The store's code, without comments.
  private var storeCode = ""
  /// The code that decodes requests, whose error messages aren't part of replies.
  private var wireCode = ""

  init() throws {
    for path in Self.paths {
      let directory = repositoryRoot.appendingPathComponent(path)
      for file in try FileManager.default.subpathsOfDirectory(atPath: directory.path).sorted() {
        let names = file.split(separator: "/").map(String.init)
        guard file.hasSuffix(".swift"), Self.unhashedNames.isDisjoint(with: names) else { continue }
        let text = try String(contentsOf: directory.appendingPathComponent(file), encoding: .utf8)
        if path == Self.paths[0] { storeCode += text } else { wireCode += text }
      }
    }
    storeCode = try Self.replacing(#"(?m)^ *//.*"#, in: storeCode)
  }

  /// Returns the numeric static constants, including private ones, in the form `name = value`.
  func constants() throws -> [String] {
    let pattern = #"(?m)static (?:let|var) (\w+)(?:: \S+)? [={] ([\w .*+<()/-]+?)(?: \})?$"#
    return try Self.matches(of: pattern, in: storeCode + wireCode).compactMap { groups in
      let name = groups[0]
      let value = groups[1].filter { $0 != "_" }
      let isNumeric = value.split(separator: " ").contains { $0.first?.isNumber == true }
      return isNumeric && !Self.unhashedConstants.contains(name) ? "\(name) = \(value)" : nil
    }
  }

  /// Returns the names of the error codes that the store passes to `Failure`, `fail`, and the like.
  func errorCodeNames() throws -> Set<String> {
    let pattern = #"(?:Failure|fail|failure|rejected)\(\s*\.(\w+)"#
    return Set(try Self.matches(of: pattern, in: storeCode).map { $0[0] })
  }

  /// Returns the store's string literals that may reach a reply, each split at its interpolations.
  func literals() throws -> [[String]] {
    var code = try Self.replacing(#"\\\n *"#, in: storeCode)
    code = try Self.replacing(#""{3}\n *(.*)\n *"{3}"#, in: code, with: "\"$1\"")
    code = try Self.replacing(#"precondition(Failure)?\([^"]*".*|ascii: ".""#, in: code)
    code = try Self.replacing(
      #"(\.invalid|\.incompatible|\.read\w+|DecodingError)\(\s*".*"#,
      in: code
    )
    return try Self.matches(of: #"(".*")"#, in: code).flatMap { Self.literals(in: $0[0]) }
  }

  /// Returns whether a message contains the fragments of a literal in order.
  static func message(_ message: String, contains fragments: [String]) -> Bool {
    var rest = message[...]
    for fragment in fragments where !fragment.isEmpty {
      guard let range = rest.range(of: fragment) else { return false }
      rest = rest[range.upperBound...]
    }
    return true
  }

  private static func literals(in line: String) -> [[String]] {
    var result: [[String]] = []
    var fragments: [String] = []
    var depth = 0
    var isEscaped = false
    for character in line {
      if depth > 0 {
        depth += character == "(" ? 1 : character == ")" ? -1 : 0
      } else if fragments.isEmpty {
        if character == "\"" { fragments = [""] }
      } else if isEscaped, character == "(" {
        depth = 1
        fragments = fragments + [""]
      } else if !isEscaped, character == "\"" {
        result += [fragments]
        fragments = []
      } else if isEscaped || character != "\\" {
        fragments[fragments.count - 1].append(character)
      }
      isEscaped = !isEscaped && character == "\\"
    }
    return result
  }

  /// Returns the capture groups of each match.
  private static func matches(of pattern: String, in text: String) throws -> [[String]] {
    let string = NSString(string: text)
    return try NSRegularExpression(pattern: pattern)
      .matches(in: text, range: NSRange(location: 0, length: string.length))
      .map { match in (1..<match.numberOfRanges).map { string.substring(with: match.range(at: $0)) }
      }
  }

  private static func replacing(
    _ pattern: String,
    in text: String,
    with template: String = ""
  ) throws -> String {
    let range = NSRange(location: 0, length: text.utf16.count)
    return try NSRegularExpression(pattern: pattern)
      .stringByReplacingMatches(in: text, range: range, withTemplate: template)
  }
}
