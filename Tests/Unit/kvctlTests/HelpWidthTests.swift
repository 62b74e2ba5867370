import RoostBase
import RoostCLI
import Testing

@testable import kvctl

@Suite struct HelpWidthTests {
  @Test func allHelpFitsEightyColumns() {
    let pages =
      HelpCommands.overview.lines + [HelpCommands.fullHelp] + CLICommand.topLevel.map(\.helpPage)
    let lines = pages.flatMap { $0.split(separator: "\n") }
    #expect(lines.count > 300)
    #expect(lines.filter { $0.count > 80 } == [])
  }
}
