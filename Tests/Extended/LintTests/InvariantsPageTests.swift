import Foundation
import TestSupport
import Testing

/// Checks that `Docs/internals/INVARIANTS.md` lists each invariant with the tests that cover it.
@Suite struct InvariantsPageTests {
  private static let testsDirectory = repositoryRoot.appendingPathComponent("Tests")

  /// Returns the names of the test functions and scenario files that cover each invariant ID.
  private static func findCoveringTests() throws -> [Substring: [String]] {
    var testsByID: [Substring: [String]] = [:]
    let marker = "Invar" + "iants: "
    for path in try FileManager.default.subpathsOfDirectory(atPath: testsDirectory.path).sorted() {
      guard path.hasSuffix(".swift") || path.hasSuffix(".txt") else { continue }
      let text = try String(
        contentsOf: testsDirectory.appendingPathComponent(path),
        encoding: .utf8
      )
      let lines = text.split(separator: "\n")
      for (index, line) in lines.enumerated() {
        let comment = line.drop { $0 == " " || $0 == "/" || $0 == "#" }
        guard comment.hasPrefix(marker), comment.hasSuffix("."), comment != line else { continue }
        let name = path.hasSuffix(".txt") ? scenarioName(path) : firstFunctionName(lines[index...])
        for id in comment.dropFirst(marker.count).dropLast().split(separator: ", ") {
          testsByID[id, default: []].append(try #require(name, "\(path): \(line)"))
        }
      }
    }
    return testsByID
  }

  private static func scenarioName(_ path: String) -> String? {
    path.split(separator: "/").last.map(String.init)
  }

  /// Returns the name of the first function declared in `lines`, or `nil` if there is none.
  private static func firstFunctionName(_ lines: ArraySlice<Substring>) -> String? {
    for line in lines {
      let words = line.split(separator: " ")
      guard let index = words.firstIndex(of: "func"), index + 1 < words.count else { continue }
      return String(words[index + 1].prefix { $0 != "(" && $0 != "<" })
    }
    return nil
  }

  @Test func everyInvariantIsTestedAndDocumented() throws {
    let testsByID = try Self.findCoveringTests()
    let listURL = Self.testsDirectory.appendingPathComponent("Extended/LintTests/invariants.txt")
    var knownIDs: Set<Substring> = []
    var text = ""
    for line in try String(contentsOf: listURL, encoding: .utf8).split(separator: "\n") {
      guard !line.hasPrefix("# ") else {
        text += (text.isEmpty ? "" : "\n") + "## \(line.dropFirst(2))\n\n"
        text += "| ID | Invariant | Tests |\n| --- | --- | --- |\n"
        continue
      }
      let id = line.prefix { $0 != " " }
      let invariant = line.dropFirst(id.count + 1)
      #expect(knownIDs.insert(id).inserted, "duplicate invariant ID \(id)")
      let names = testsByID[id, default: []].map { "`\($0)`" }.joined(separator: ", ")
      let isMarkedUntested = invariant.hasSuffix("(no test yet)")
      #expect(
        names.isEmpty == isMarkedUntested,
        "expected either a test or '(no test yet)': \(line)"
      )
      text += "| \(id) | \(invariant) | \(names) |\n"
    }
    for id in testsByID.keys.sorted() {
      #expect(knownIDs.contains(id), "a test refers to unknown invariant \(id)")
    }
    #expect(knownIDs.count > 150, "expected to find the invariants in invariants.txt")
    try ReferencePage(name: "internals/INVARIANTS.md").expect(text)
  }
}
