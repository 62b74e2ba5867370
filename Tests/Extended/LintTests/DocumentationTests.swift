import Foundation
import Testing

/// Checks the links, line lengths, and identifiers in the documentation.
@Suite struct DocumentationTests {
  /// A parsed Markdown page.
  private struct Page {
    let path: String
    /// The lines outside code blocks, with their 1-based line numbers.
    var prose: [(number: Int, text: Substring)] = []

    init(_ path: String) throws {
      self.path = path
      var isInCodeBlock = false
      let lines = try SourceFile(path).text.split(separator: "\n", omittingEmptySubsequences: false)
      for (index, line) in lines.enumerated() {
        if line.drop(while: { $0 == " " || $0 == ">" }).hasPrefix("```") {
          isInCodeBlock.toggle()
        } else if !isInCodeBlock {
          prose.append((index + 1, line))
        }
      }
    }

    /// The GitHub-style anchors of the page's headings.
    var anchors: Set<String> {
      Set(
        prose.filter { $0.text.hasPrefix("#") }.map { line in
          line.text.drop { $0 == "#" || $0 == " " }.lowercased()
            .filter { $0.isLetter || $0.isNumber || $0 == " " || $0 == "-" || $0 == "_" }
            .replacingOccurrences(of: " ", with: "-")
        }
      )
    }

    /// The targets of the page's inline links, with their line numbers.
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
    let paths = try FileManager.default.subpathsOfDirectory(atPath: docs.path)
      .filter { $0.hasSuffix(".md") && !$0.contains(".build/") }
      .map { "Docs/" + $0 }
    return try (["README.md", "Sources/Clients/Python/README.md"] + paths.sorted()).map(Page.init)
  }

  @Test func relativeLinksAndAnchorsResolve() throws {
    var count = 0
    for page in try Self.pages() {
      for (lineNumber, target) in page.links where !target.contains("://") {
        count += 1
        let parts = target.split(separator: "#", maxSplits: 1, omittingEmptySubsequences: false)
        let directory = SourceFile.root.appendingPathComponent(page.path)
          .deletingLastPathComponent()
        let path =
          parts[0].isEmpty
          ? SourceFile.root.appendingPathComponent(page.path).path
          : directory.appendingPathComponent(String(parts[0])).standardizedFileURL.path
        guard FileManager.default.fileExists(atPath: path) else {
          Issue.record("\(page.path):\(lineNumber): link target not found: \(target)")
          continue
        }
        guard parts.count == 2 else { continue }
        let root = SourceFile.root.standardizedFileURL.path + "/"
        let anchors = try Page(path.replacingOccurrences(of: root, with: "")).anchors
        #expect(
          anchors.contains(String(parts[1])),
          "\(page.path):\(lineNumber): unknown anchor \(target)"
        )
      }
    }
    #expect(count > 20, "expected to find links to check")
  }

  @Test func pagesNamedInMessagesAndAlertsExist() throws {
    let others = ["Docs/deploy/alerts.yml", "Sources/Frontends/CAssets/Assets/openapi.json"]
    let files = try SourceFile.all(in: "Sources") + others.map(SourceFile.init)
    let links = files.filter { $0.contains("Docs/") }.flatMap { file in
      file.text.matches(of: #/(Docs/[\w/]+\.md)(?:#([\w-]+))?/#).map { (file.path, $0.output) }
    }
    for (source, (link, path, anchor)) in links {
      let anchors = try? Page(String(path)).anchors
      #expect(anchors != nil, "\(source): page not found: \(link)")
      guard let anchors, let anchor else { continue }
      #expect(anchors.contains(String(anchor)), "\(source): unknown anchor \(link)")
    }
    #expect(links.count > 20, "expected to find links to check")
  }

  @Test func proseStaysWithinColumnLimit() throws {
    for page in try Self.pages() {
      for (lineNumber, text) in page.prose where text.count > 100 {
        guard !text.hasPrefix("|"), !text.contains("]("), !text.contains("://") else { continue }
        Issue.record("\(page.path):\(lineNumber): line is \(text.count) columns; the limit is 100")
      }
    }
  }

  @Test func identifiersInInternalsPagesExist() throws {
    let files = try SourceFile.all(in: "Sources") + SourceFile.all(in: "Tests")
    let identifiers = Set(files.flatMap { Self.words(of: $0.text) })
    var count = 0
    for page in try Self.pages() where page.path.hasPrefix("Docs/internals/") {
      for (lineNumber, text) in page.prose {
        for (index, name) in text.split(separator: "`", omittingEmptySubsequences: false)
          .enumerated()
        where index % 2 == 1 {
          let isIdentifier = name.allSatisfy { $0.isLetter || $0.isNumber || $0 == "." }
          guard isIdentifier, name.count > 3, name.contains(where: \.isUppercase) else { continue }
          let baseName = name.split(separator: ".").last ?? name
          guard baseName.contains(where: \.isLowercase) else { continue }
          count += 1
          // Avoid `#expect`, which would print the entire set on failure.
          if !identifiers.contains(String(baseName)) {
            Issue.record("\(page.path):\(lineNumber): unknown identifier \(name)")
          }
        }
      }
    }
    #expect(count > 20, "expected to find identifiers to check")
  }

  /// Returns the distinct words in `text`, scanning its UTF-8 bytes for speed.
  private static func words(of text: String) -> Set<String> {
    let separators = Set(" \n()[]{}<>.,:;=+-*/&|!?\"`'\\@#%^~$".utf8)
    return Set(text.utf8.split { separators.contains($0) }.map { String(Substring($0)) })
  }
}
