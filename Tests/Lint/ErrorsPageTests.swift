import RoostHTTP
import RoostWire
import Testing

@Suite struct ErrorsPageTests {
  @Test func thePageListsEveryErrorAsTheCodeHasIt() throws {
    var text = """
      | code | name | may it have happened? | what it means, and what to do | HTTP |
      | --: | --- | --- | --- | --: |

      """
    for code in ErrorCode.allCases {
      let doubt = code.execution == .unknown ? "**yes**" : "no"
      text += "| \(code.rawValue) | `\(code.name)` | \(doubt) | \(code.message) |"
      text += " \(code.httpStatusNumber) |\n"
    }
    try ReferencePage(name: "reference/ERRORS.md").expect(text)
  }
}
