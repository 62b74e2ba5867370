import Foundation
import Testing

/// Docs/guides/RECIPES.md lists every recipe with what its own comment says; `ROOST_REWRITE=1` writes the list anew.
@Suite struct RecipesPageTests {
  private struct Recipe {
    let name: String
    let summary: String
    let guarantee: String?
  }

  /// Paragraphs of the comment that ends above a line, without code.
  private static func comment(above line: Int, in lines: [Substring]) -> [String] {
    var comment: [Substring] = []
    for line in lines[..<line].reversed() {
      guard line.hasPrefix("///") else { break }
      comment.insert(line.dropFirst(3), at: 0)
    }
    return comment.split { $0.allSatisfy { $0 == " " } }
      .filter { $0.first?.hasPrefix("     ") == false }
      .map { $0.map { $0.trimmingCharacters(in: .whitespaces) }.joined(separator: " ") }
  }

  private static func recipes() throws -> [Recipe] {
    var recipes: [Recipe] = []
    for file in try SourceFile.all(in: "Sources/Clients/Recipes") {
      let lines = file.text.split(separator: "\n", omittingEmptySubsequences: false)
      for (number, line) in lines.enumerated() {
        let isType = line.hasPrefix("public struct ")
        guard isType || line.hasPrefix("  public func getNewest") else { continue }
        let name = line.split { !$0.isLetter && !$0.isNumber }[2]
        let plain = lines.map { $0.hasPrefix("  ///") ? $0.dropFirst(2) : $0 }
        let paragraphs = comment(above: number, in: isType ? lines : plain).map {
          $0.replacingOccurrences(of: "``", with: "`")
        }
        let mark = "**Guarantee:** "
        let guarantee = paragraphs.first { $0.hasPrefix(mark) }
        recipes.append(
          Recipe(
            name: String(name),
            summary: paragraphs.first ?? "",
            guarantee: guarantee.map { String($0.dropFirst(mark.count)) }
          )
        )
      }
    }
    return recipes.sorted { $0.name < $1.name }
  }

  /// The words in lines of up to 100 columns.
  private static func wrapped(_ text: String) -> String {
    var lines = [""]
    for word in text.split(separator: " ") {
      if (lines.last ?? "").count + word.count >= 100 { lines.append("") }
      let line = lines.removeLast()
      lines.append(line.isEmpty ? String(word) : line + " " + word)
    }
    return lines.joined(separator: "\n")
  }

  @Test func thePageSaysOfEachRecipeWhatItsCommentSays() throws {
    let recipes = try Self.recipes()
    #expect(recipes.count > 20)
    for recipe in recipes { #expect(recipe.guarantee != nil, "\(recipe.name) guarantees nothing") }
    let list = recipes.map { recipe in
      let guarantee = "**Guaranteed:** " + (recipe.guarantee ?? "")
      return "### \(recipe.name)\n\n\(Self.wrapped(recipe.summary))\n\n\(Self.wrapped(guarantee))\n"
    }.joined(separator: "\n")
    let mark =
      "<!-- Everything below is generated. Update it with ROOST_REWRITE=1 swift test. -->\n"
    let page = try SourceFile("Docs/guides/RECIPES.md").text
    let head = try #require(page.components(separatedBy: mark).first)
    let wanted = head + mark + "\n" + list
    if ProcessInfo.processInfo.environment["ROOST_REWRITE"] == "1" {
      let url = SourceFile.root.appendingPathComponent("Docs/guides/RECIPES.md")
      try wanted.write(to: url, atomically: true, encoding: .utf8)
    } else {
      #expect(page == wanted, "run this test once with ROOST_REWRITE=1")
    }
    for recipe in recipes {
      #expect(
        head.contains("`\(recipe.name)`"),
        "the table does not say what \(recipe.name) is for"
      )
    }
  }
}
