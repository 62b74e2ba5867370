import Foundation
import Testing

/// Checks the links, line lengths, and identifiers in the documentation.
@Suite struct PagesTests {
  /// A page's text, taken apart.
  private struct Page {
    let path: String
    /// Lines outside of code blocks, with their numbers.
    var prose: [(number: Int, text: Substring)] = []

    init(_ path: String) throws {
      self.path = path
      var inCode = false
      let lines = try SourceFile(path).text.split(separator: "\n", omittingEmptySubsequences: false)
      for (number, line) in lines.enumerated() {
        if line.drop(while: { $0 == " " || $0 == ">" }).hasPrefix("```") {
          inCode.toggle()
        } else if !inCode {
          prose.append((number + 1, line))
        }
      }
    }

    /// Anchors of the headings, as forges make them.
    var anchors: Set<String> {
      Set(
        prose.filter { $0.text.hasPrefix("#") }.map { line in
          line.text.drop { $0 == "#" || $0 == " " }.lowercased()
            .filter { $0.isLetter || $0.isNumber || $0 == " " || $0 == "-" || $0 == "_" }
            .replacingOccurrences(of: " ", with: "-")
        }
      )
    }

    /// Targets of the links `[text](target)`.
    var links: [(number: Int, target: String)] {
      prose.flatMap { line in
        line.text.components(separatedBy: "](").dropFirst().map {
          (line.number, String($0.prefix { $0 != ")" }))
        }
      }
    }
  }

  private static func pages() throws -> [Page] {
    let docs = SourceFile.root.appendingPathComponent("Docs")
    let found = try FileManager.default.subpathsOfDirectory(atPath: docs.path)
      .filter { $0.hasSuffix(".md") && !$0.contains(".build/") }
      .map { "Docs/" + $0 }
    return try (["README.md"] + found.sorted()).map { try Page($0) }
  }

  @Test func everyLinkLeadsToAPageAndAHeading() throws {
    var count = 0
    for page in try Self.pages() {
      for (number, target) in page.links where !target.contains("://") {
        count += 1
        let parts = target.split(separator: "#", maxSplits: 1, omittingEmptySubsequences: false)
        let folder = SourceFile.root.appendingPathComponent(page.path).deletingLastPathComponent()
        let path =
          parts[0].isEmpty
          ? SourceFile.root.appendingPathComponent(page.path).path
          : folder.appendingPathComponent(String(parts[0])).standardizedFileURL.path
        guard FileManager.default.fileExists(atPath: path) else {
          Issue.record("\(page.path):\(number) links to \(target), which is not there")
          continue
        }
        guard parts.count == 2 else { continue }
        let root = SourceFile.root.standardizedFileURL.path + "/"
        let anchors = try Page(path.replacingOccurrences(of: root, with: "")).anchors
        #expect(anchors.contains(String(parts[1])), "\(page.path):\(number) links to \(target)")
      }
    }
    #expect(count > 20, "the links were found")
  }

  @Test func linesOfProseFitATerminal() throws {
    for page in try Self.pages() {
      for (number, text) in page.prose where text.count > 100 {
        guard !text.hasPrefix("|"), !text.contains("]("), !text.contains("://") else { continue }
        Issue.record("\(page.path):\(number) has \(text.count) columns")
      }
    }
  }

  /// What pages on internals call a type or function is called so in the code.
  @Test func everyNameOfThePagesOnInternalsIsInTheCode() throws {
    let files = try SourceFile.all(in: "Sources") + SourceFile.all(in: "Tests")
    let code = Set(files.flatMap { Self.words(of: $0.text) })
    var count = 0
    for page in try Self.pages() where page.path.hasPrefix("Docs/internals/") {
      for (number, text) in page.prose {
        for (place, name) in text.split(separator: "`", omittingEmptySubsequences: false)
          .enumerated()
        where place % 2 == 1 {
          let isName = name.allSatisfy { $0.isLetter || $0.isNumber || $0 == "." }
          guard isName, name.count > 3, name.contains(where: \.isUppercase) else { continue }
          let last = name.split(separator: ".").last ?? name
          guard last.contains(where: \.isLowercase) else { continue }
          count += 1
          // Not as an expectation of the set, which would print all of it.
          if !code.contains(String(last)) { Issue.record("\(page.path):\(number) names \(name)") }
        }
      }
    }
    #expect(count > 20, "the names were found")
  }

  /// What stands between signs and spaces, by bytes since there are millions.
  private static func words(of text: String) -> Set<String> {
    let signs = Set(" \n()[]{}<>.,:;=+-*/&|!?\"`'\\@#%^~$".utf8)
    return Set(text.utf8.split { signs.contains($0) }.map { String(Substring($0)) })
  }
}
