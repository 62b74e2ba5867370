import TestSupport
import Foundation
import Testing

/// Docs/reference/KVCTL.md ends with what `kvctl help` says; `ROOST_REWRITE=1` writes that part anew.
@Suite struct CommandPageTests {
  private static let mark =
    "<!-- Everything below is generated. Update it with ROOST_REWRITE=1 swift test. -->\n"
  private static let url =
    repositoryRoot
    .appendingPathComponent("Docs/reference/KVCTL.md")

  /// The names that `kvctl help` lists: two spaces, a name, and what it is for.
  private static func names(in help: String) -> [String] {
    help.split(separator: "\n").prefix { !$0.hasPrefix("Options") }
      .filter { $0.hasPrefix("  ") }
      .compactMap { $0.split(separator: " ").first.map(String.init) }
  }

  // Invariants: N8.
  @Test func thePageSaysOfEachCommandWhatItsHelpSays() throws {
    let help = try Kvctl(["help"], endpoints: []).output
    let names = Self.names(in: help)
    #expect(names.count > 25 && names.first == "put", "\(names)")
    var text = "## All commands\n\n```text\n\(help)```\n"
    for name in names {
      let one = try Kvctl(["help", name], endpoints: [])
      #expect(one.output.hasPrefix("usage: kvctl \(name)"), "\(one)")
      let widest = one.output.split(separator: "\n").map(\.count).max() ?? 0
      #expect(widest <= 80, "the help of \(name) does not fit a terminal")
      text += "\n## \(name)\n\n```text\n\(one.output)```\n"
    }
    let page = try String(contentsOf: Self.url, encoding: .utf8)
    let head = try #require(page.components(separatedBy: Self.mark).first)
    let wanted = head + Self.mark + "\n" + text
    if ProcessInfo.processInfo.environment["ROOST_REWRITE"] != nil {
      try wanted.write(to: Self.url, atomically: true, encoding: .utf8)
    } else {
      #expect(page == wanted, "run this test once with ROOST_REWRITE=1")
    }
  }
}
