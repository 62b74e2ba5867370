import TestSupport
import Foundation
import Testing

/// A page in `Docs` that ends with a section generated from the source code.
///
/// After an intentional change, run `ROOST_REWRITE=1 ROOST_ONLY=LintTests swift test` and review
/// the page's diff.
struct ReferencePage {
  private static let marker =
    "<!-- Everything below is generated. Docs/CONTRIBUTING.md says how to update it. -->\n"

  let name: String

  private var url: URL {
    repositoryRoot
      .appendingPathComponent("Docs/\(name)")
  }

  /// Checks that the generated section equals `text`, or overwrites it if `ROOST_REWRITE` is set.
  func expect(_ text: String) throws {
    let page = try String(contentsOf: url, encoding: .utf8)
    let parts = page.components(separatedBy: Self.marker)
    try #require(parts.count == 2, "\(name) must contain this line exactly once: \(Self.marker)")
    let expected = parts[0] + Self.marker + "\n" + text
    if ProcessInfo.processInfo.environment["ROOST_REWRITE"] != nil {
      try expected.write(to: url, atomically: true, encoding: .utf8)
    } else {
      #expect(
        page == expected,
        "\(name) is out of date; run ROOST_REWRITE=1 ROOST_ONLY=LintTests swift test"
      )
    }
  }
}
