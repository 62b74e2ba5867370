import TestSupport
import Foundation
import Testing

/// Tests that the hex dumps in Docs/reference/ENCODINGS.md match the encoder's output.
///
/// After an intentional change, run `ROOST_REWRITE=1 swift test --filter CommandsPageTests` and
/// review the diff.
@Suite(.serialized) struct CommandsPageTests {
  private static let path =
    repositoryRoot
    .appendingPathComponent("Docs/reference/ENCODINGS.md")

  private static func page() throws -> String { try String(contentsOf: path, encoding: .utf8) }

  private static func hex(_ bytes: [UInt8]) -> String {
    let digits = bytes.map { String(format: "%02x", $0) }
    return stride(from: 0, to: digits.count, by: 24)
      .map { digits[$0..<min($0 + 24, digits.count)].joined(separator: " ") }
      .joined(separator: "\n")
  }

  /// Returns the page with its examples regenerated.
  private static func rewritten(_ page: String) throws -> String {
    var page = page
    for example in CommandExamples.all {
      let marker = "<!-- example \(example.name) -->\n```\n"
      let start = try #require(page.range(of: marker), "missing example '\(example.name)'")
      let end = try #require(page.range(of: "```", range: start.upperBound..<page.endIndex))
      page.replaceSubrange(
        start.upperBound..<end.lowerBound,
        with: hex(example.bytes) + "\n"
      )
    }
    return page
  }

  @Test func documentedExamplesMatchEncoder() throws {
    let page = try Self.page()
    let rewritten = try Self.rewritten(page)
    if Environment.isSet("ROOST_REWRITE") {
      try rewritten.write(to: Self.path, atomically: true, encoding: .utf8)
    } else {
      #expect(page == rewritten)
    }
  }
}
