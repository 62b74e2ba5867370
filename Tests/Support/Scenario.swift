import Foundation

/// A data-driven test script containing directives and their expected output.
///
/// ```
/// # A comment.
/// first directive
/// second directive
/// ----
/// expected output
/// ```
///
/// Blocks are separated by blank lines. Set `ROOST_REWRITE=1` to regenerate the expected output,
/// and review the diff as carefully as a code change.
package struct Scenario {
  package let path: String
  private let blocks: [Block]

  private struct Block {
    var comments: [String] = []
    var directives: [String] = []
    var output: [String] = []

    var text: String {
      (comments + directives + (directives.isEmpty ? [] : ["----"] + output))
        .joined(separator: "\n")
    }
  }

  /// Returns the sorted paths of the scripts in a directory next to the calling source file.
  package static func files(in directory: String, relativeTo source: String = #filePath) -> [String]
  {
    let directoryPath = URL(fileURLWithPath: source).deletingLastPathComponent()
      .appendingPathComponent(directory).path
    let names = (try? FileManager.default.contentsOfDirectory(atPath: directoryPath)) ?? []
    precondition(!names.isEmpty, "no scenarios in \(directoryPath)")
    return names.filter { $0.hasSuffix(".txt") }.sorted().map { directoryPath + "/" + $0 }
  }

  package init(path: String) throws {
    self.path = path
    let text = try String(contentsOfFile: path, encoding: .utf8)
    var blocks: [Block] = []
    var block = Block()
    var isOutput = false
    for line in text.split(separator: "\n", omittingEmptySubsequences: false).map(String.init) {
      if line.isEmpty {
        if !block.comments.isEmpty || !block.directives.isEmpty { blocks.append(block) }
        block = Block()
        isOutput = false
      } else if isOutput {
        block.output.append(line)
      } else if line == "----" {
        isOutput = true
      } else if line.hasPrefix("#") {
        block.comments.append(line)
      } else {
        block.directives.append(line)
      }
    }
    if !block.comments.isEmpty || !block.directives.isEmpty { blocks.append(block) }
    self.blocks = blocks
  }

  /// Runs the directives, and rewrites the expected output if `ROOST_REWRITE=1` is set.
  package func run(_ execute: (String) -> [String]) throws -> (expected: String, actual: String) {
    let transcripts = compare(execute)
    guard ProcessInfo.processInfo.environment["ROOST_REWRITE"] == "1" else { return transcripts }
    try transcripts.actual.write(toFile: path, atomically: true, encoding: .utf8)
    return (transcripts.actual, transcripts.actual)
  }

  /// Runs the directives and returns the expected and actual transcripts.
  package func compare(_ execute: (String) -> [String]) -> (expected: String, actual: String) {
    let expected = blocks.map(\.text).joined(separator: "\n\n") + "\n"
    let actual =
      blocks.map { block in
        var block = block
        block.output = block.directives.flatMap(execute)
        if block.output.isEmpty { block.output = ["ok"] }
        return block.text
      }.joined(separator: "\n\n") + "\n"
    return (expected, actual)
  }

  /// Describes the first line that differs, to keep failure messages short.
  package static func firstDifference(_ expected: String, _ actual: String) -> String {
    let expectedLines = expected.split(separator: "\n", omittingEmptySubsequences: false)
    let actualLines = actual.split(separator: "\n", omittingEmptySubsequences: false)
    for line in 0..<max(expectedLines.count, actualLines.count) {
      let left = line < expectedLines.count ? expectedLines[line] : "(end of file)"
      let right = line < actualLines.count ? actualLines[line] : "(end of file)"
      if left != right { return "line \(line + 1): expected '\(left)', got '\(right)'" }
    }
    return "no difference"
  }
}
