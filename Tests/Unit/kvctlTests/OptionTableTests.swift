import RoostCLI
import Testing

@testable import kvctl

@Suite struct OptionTableTests {
  @Test func backupRateDefaultsToMebibytes() throws {
    var backup = Arguments(["--rate", "1,024"], options: BackupCommand.command.optionTable)
    #expect(try backup.size("rate") == 1 << 30)
  }

  /// The parser has to locate the command name before it knows which option table applies.
  @Test func commandsAgreeOnWhichOptionsTakeValues() {
    let all = CLICommand.allOptions
    for option in all {
      let argv = ["--\(option.name)", "x"]
      #expect(
        Arguments(argv, options: [option]).hasPositional
          == Arguments(argv, options: all).hasPositional
      )
    }
  }
}
