import RoostCLI
import RoostClient
import Testing

@testable import kvctl

@Suite struct OptionTableTests {
  @Test func acceptsFormerSpellings() throws {
    let words = ["--tls-authority", "ca.pem", "--keep-life"]
    var put = Arguments(words, options: PutCommand.command.optionTable)
    try put.validate()
    #expect(try Target.tls(&put)?.authority == "ca.pem")
    #expect(put.has("keep-ttl"))
    var backup = Arguments(["--rate", "1,024"], options: BackupCommand.command.optionTable)
    #expect(try backup.size("rate") == 1 << 30)
  }

  /// The command's name is found before it is known which table applies.
  @Test func commandsAgreeOnWhichOptionsTakeValues() {
    let all = CLICommand.allOptions
    for option in all {
      let words = ["--\(option.name)", "x"]
      #expect(Arguments(words, options: [option]).hasWord == Arguments(words, options: all).hasWord)
    }
  }
}
