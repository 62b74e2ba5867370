import RoostHTTP
import RoostWire
import Testing

@Suite struct ErrorsPageTests {
  @Test func errorTableMatchesErrorCodes() throws {
    var table = """
      | Code | Name | May have taken effect | Description | HTTP status |
      | --: | --- | --- | --- | --: |

      """
    for code in ErrorCode.allCases {
      let mayHaveTakenEffect = code.execution == .unknown ? "**yes**" : "no"
      table += "| \(code.rawValue) | `\(code.name)` | \(mayHaveTakenEffect) | \(code.message) |"
      table += " \(code.httpStatusCode) |\n"
    }
    try ReferencePage(name: "reference/ERRORS.md").expect(table)
  }
}
