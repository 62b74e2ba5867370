import RoostBase
import RoostCLI
import Testing

@testable import kvctl

@Suite struct CommandSuggestionTests {
  private func bytes(_ line: String) -> [[UInt8]] {
    line.split(separator: " ").map { Array($0.utf8) }
  }

  @Test(arguments: [
    ("kv get a", "kvctl get a"), ("kv delete a", "kvctl help rm"),
    ("snapshot save f", "kvctl backup create FILE"), ("endpoint health", "kvctl doctor"),
    ("snapshot status f", "kvctl backup check FILE"), ("leases", "kvctl lease list"),
    ("SCAN 0", "kvctl ls"),
  ])
  func suggestsEquivalentOfOtherTool(line: String, hint: String) {
    #expect(CommandSuggestion.equivalent(of: line.split(separator: " ").map(String.init)) == hint)
  }

  @Test func equivalentsNameExistingCommands() {
    for (_, hint) in CommandSuggestion.equivalents where hint.hasPrefix("kvctl ") {
      let words = hint.split { $0 == " " || $0 == "," }.dropFirst().map(String.init)
      let isHelp = words.count > 1 && words[0] == "help"
      let command = CLICommand.resolve(Array(words.dropFirst(isHelp ? 1 : 0)))
      #expect(
        command?.verbs.isEmpty == true || isHelp && command != nil && words.count == 2,
        "\(hint)"
      )
    }
  }

  @Test func correctionNeverSpellsOutDestructiveCommand() {
    let names = ["rm", "del", "put", "holder", "watch", "import", "txn", "member", "user", "lease"]
    for name in names {
      for typo in [name + "x", String(name.dropFirst()), name.uppercased()] {
        let hint = CommandSuggestion.correction(of: typo, in: bytes("\(typo) a --yes"))
        #expect(!names.contains { hint.hasPrefix("kvctl \($0) ") }, "\(typo): \(hint)")
      }
    }
    #expect(CommandSuggestion.correction(of: "zq", in: bytes("zq a")) == "kvctl help")
    #expect(CommandSuggestion.correction(of: "gte", in: bytes("gte a")) == "kvctl get a")
  }
}
