import RoostCLI
import Testing

@testable import kvctl

@Suite struct OptionTableTests {
  @Test func backupRateDefaultsToMebibytes() throws {
    let command = try #require(CLICommand.resolve(["backup", "create"]))
    var backup = Arguments(["--rate", "1,024"], options: command.optionTable)
    #expect(try backup.size("rate") == 1 << 30)
  }

  @Test func everyCommandResolvesToItselfAndHasDistinctOptions() {
    for command in CLICommand.topLevel.flatMap(\.runnableCommands) {
      #expect(CLICommand.resolve(command.words)?.usage == command.usage)
      let names = command.optionTable.map(\.name)
      #expect(Set(names).count == names.count, "\(command.name)")
    }
  }

  @Test func nounsThatManageThingsHaveList() {
    let nouns = CLICommand.topLevel.filter { !$0.verbs.isEmpty }
    let others = nouns.filter { noun in !noun.verbs.contains { $0.words[1] == "list" } }
    #expect(others.map(\.name) == ["auth", "debug"])
  }
}
