import Foundation
import Testing

/// Docs/internals/INVARIANTS.md lists each promise with the tests that hold it.
@Suite struct PromisesPageTests {
  private static let tests = URL(fileURLWithPath: #filePath)
    .deletingLastPathComponent().deletingLastPathComponent()

  /// Names of tests and scripts, by the numbers of the promises that they hold.
  private static func holders() throws -> [Substring: [String]] {
    var holders: [Substring: [String]] = [:]
    let mark = "Invar" + "iants: "
    for path in try FileManager.default.subpathsOfDirectory(atPath: tests.path).sorted() {
      guard path.hasSuffix(".swift") || path.hasSuffix(".txt") else { continue }
      let text = try String(contentsOf: tests.appendingPathComponent(path), encoding: .utf8)
      let lines = text.split(separator: "\n")
      for (place, line) in lines.enumerated() {
        let words = line.drop { $0 == " " || $0 == "/" || $0 == "#" }
        guard words.hasPrefix(mark), words.hasSuffix("."), words != line else { continue }
        let name = path.hasSuffix(".txt") ? script(path) : function(lines[place...])
        for number in words.dropFirst(mark.count).dropLast().split(separator: ", ") {
          holders[number, default: []].append(try #require(name, "\(path): \(line)"))
        }
      }
    }
    return holders
  }

  private static func script(_ path: String) -> String? {
    path.split(separator: "/").last.map(String.init)
  }

  /// The first function of these lines.
  private static func function(_ lines: ArraySlice<Substring>) -> String? {
    for line in lines {
      let words = line.split(separator: " ")
      guard let place = words.firstIndex(of: "func"), place + 1 < words.count else { continue }
      return String(words[place + 1].prefix { $0 != "(" && $0 != "<" })
    }
    return nil
  }

  @Test func eachPromiseHasTestsAndStandsOnThePage() throws {
    let holders = try Self.holders()
    let list = Self.tests.appendingPathComponent("Lint/invariants.txt")
    var known: Set<Substring> = []
    var text = ""
    for line in try String(contentsOf: list, encoding: .utf8).split(separator: "\n") {
      guard !line.hasPrefix("# ") else {
        text += (text.isEmpty ? "" : "\n") + "## \(line.dropFirst(2))\n\n"
        text += "| | promise | held by |\n| --- | --- | --- |\n"
        continue
      }
      let number = line.prefix { $0 != " " }
      let promise = line.dropFirst(number.count + 1)
      #expect(known.insert(number).inserted, "\(number) stands twice")
      let names = holders[number, default: []].map { "`\($0)`" }.joined(separator: ", ")
      let isOpen = promise.hasSuffix("(no test yet)")
      #expect(names.isEmpty == isOpen, "what holds \(line)?")
      text += "| \(number) | \(promise) | \(names) |\n"
    }
    for number in holders.keys.sorted() {
      #expect(known.contains(number), "there is no promise \(number)")
    }
    #expect(known.count > 150, "the promises were read")
    try ReferencePage(name: "internals/INVARIANTS.md").expect(text)
  }
}
