import RoostWire
import Testing
@testable import RoostHTTP

@Suite struct ErrorsPageTests {
  @Test func errorTableMatchesErrorCodes() throws {
    var table = """
      | Code | Name | May have taken effect | Description | HTTP status | Scope |
      | --: | --- | --- | --- | --: | --- |

      """
    for code in ErrorCode.allCases {
      let mayHaveTakenEffect = code.execution == .unknown ? "**yes**" : "no"
      table += "| \(code.rawValue) | `\(code.name)` | \(mayHaveTakenEffect) | \(code.message) |"
      let scope =
        switch code.scope {
        case .storedResult, .adminResult: "result"
        case .transientRejection: "transient"
        case .permanentRejection: "permanent"
        }
      table += " \(code.httpStatus.rawValue) | \(scope) |\n"
    }
    table += """

      The HTTP API adds the following codes, which have no number:

      | Name | May have taken effect | Description | HTTP status |
      | --- | --- | --- | --: |

      """
    for code in HTTPErrorCode.allCases {
      let (status, summary) = code.definition
      table += "| `\(code.rawValue)` | \(code.isOutcomeUnknown ? "**yes**" : "no") | \(summary) |"
      table += " \(status.rawValue) |\n"
    }
    try ReferencePage(name: "reference/ERRORS.md").expect(table)
  }
}
