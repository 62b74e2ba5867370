import ClusterSupport
import TestSupport
import Foundation
import Testing

/// Checks that the generated sections of KVCTL.md and KVD.md match the programs' help.
///
/// Set `ROOST_REWRITE=1` to regenerate them.
@Suite struct CommandReferenceTests {
  private static let marker =
    "<!-- Everything below is generated. Docs/CONTRIBUTING.md says how to update it. -->\n"

  /// Returns the command names in the output of `kvctl help`, which lists one per indented line.
  private static func commandNames(in help: String) -> [String] {
    help.split(separator: "\n").prefix { !$0.hasPrefix("Options") }
      .filter { $0.hasPrefix("  ") }
      .compactMap { $0.split(separator: " ").first.map(String.init) }
  }

  // Invariants: N8.
  @Test func referenceMatchesHelpOutput() throws {
    let help = try Kvctl(["help"], endpoints: []).output
    let names = Self.commandNames(in: help)
    #expect(names.count > 25 && names.first == "put", "\(names)")
    var text = "## All commands\n\n```text\n\(help)```\n"
    for name in names {
      let commandHelp = try Kvctl(["help", name], endpoints: [])
      #expect(commandHelp.output.hasPrefix("usage: kvctl \(name)"), "\(commandHelp)")
      let maxWidth = commandHelp.output.split(separator: "\n").map(\.count).max() ?? 0
      #expect(maxWidth <= 80, "help for \(name) exceeds 80 columns")
      text += "\n## \(name)\n\n```text\n\(commandHelp.output)```\n"
    }
    try Self.expect(text, in: "KVCTL.md")
    let nodeHelp = try TestProcess.run(Servers.binaryDirectory + "/kvd", ["--help"]).output
    #expect(nodeHelp.hasPrefix("usage: kvd"), "\(nodeHelp)")
    try Self.expect("```text\n\(nodeHelp)```\n", in: "KVD.md")
  }

  /// Compares the generated section of a reference page with `text`, or rewrites it.
  private static func expect(_ text: String, in name: String) throws {
    let url = repositoryRoot.appendingPathComponent("Docs/reference/" + name)
    let page = try String(contentsOf: url, encoding: .utf8)
    let preamble = try #require(page.components(separatedBy: marker).first)
    let expected = preamble + marker + "\n" + text
    if ProcessInfo.processInfo.environment["ROOST_REWRITE"] != nil {
      try expected.write(to: url, atomically: true, encoding: .utf8)
    } else {
      #expect(page == expected, "\(name) is out of date; rerun with ROOST_REWRITE=1")
    }
  }
}
