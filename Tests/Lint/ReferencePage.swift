import TestSupport
import Foundation
import Testing

/// A page of Docs whose end is written by a test, from what the code says.
///
/// After an intended change run `ROOST_REWRITE=1 swift test --filter LintTests`, and read the page's diff as
/// carefully as the code's.
struct ReferencePage {
  private static let mark =
    "<!-- Everything below is generated. Update it with ROOST_REWRITE=1 swift test. -->\n"

  let name: String

  private var url: URL {
    repositoryRoot
      .appendingPathComponent("Docs/\(name)")
  }

  /// Expects that the page ends with `text`, or makes it so.
  func expect(_ text: String) throws {
    let page = try String(contentsOf: url, encoding: .utf8)
    let parts = page.components(separatedBy: Self.mark)
    try #require(parts.count == 2, "\(name) has the line \(Self.mark)")
    let wanted = parts[0] + Self.mark + "\n" + text
    if ProcessInfo.processInfo.environment["ROOST_REWRITE"] != nil {
      try wanted.write(to: url, atomically: true, encoding: .utf8)
    } else {
      #expect(page == wanted, "run ROOST_REWRITE=1 swift test --filter LintTests")
    }
  }
}
