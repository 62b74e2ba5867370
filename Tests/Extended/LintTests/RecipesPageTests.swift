import Foundation
import Testing

/// Checks that `Docs/guides/RECIPES.md` matches the recipes' doc comments.
///
/// Set `ROOST_REWRITE=1` to regenerate the page.
@Suite struct RecipesPageTests {
  private struct Recipe {
    let name: String
    let summary: String
    let guarantee: String?
  }

  /// Returns the paragraphs of the doc comment above `line`, omitting indented code blocks.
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
      for (index, line) in lines.enumerated() {
        guard line.hasPrefix("public struct ") else { continue }
        let name = line.split { !$0.isLetter && !$0.isNumber }[2]
        let paragraphs = comment(above: index, in: lines).map {
          $0.replacingOccurrences(of: "``", with: "`")
        }
        let marker = "**Guarantee:** "
        let guarantee = paragraphs.first { $0.hasPrefix(marker) }
        recipes.append(
          Recipe(
            name: String(name),
            summary: paragraphs.first ?? "",
            guarantee: guarantee.map { String($0.dropFirst(marker.count)) }
          )
        )
      }
    }
    return recipes.sorted { $0.name < $1.name }
  }

  /// Returns `text` wrapped at 100 columns.
  private static func wrapped(_ text: String) -> String {
    var lines = [""]
    for word in text.split(separator: " ") {
      if (lines.last ?? "").count + word.count >= 100 { lines.append("") }
      let line = lines.removeLast()
      lines.append(line.isEmpty ? String(word) : line + " " + word)
    }
    return lines.joined(separator: "\n")
  }

  @Test func recipesPageMatchesDocComments() throws {
    let recipes = try Self.recipes()
    #expect(recipes.count > 20)
    for recipe in recipes {
      #expect(recipe.guarantee != nil, "\(recipe.name) has no documented guarantee")
    }
    let list = recipes.map { recipe in
      let guarantee = "**Guarantee:** " + (recipe.guarantee ?? "")
      return "### \(recipe.name)\n\n\(Self.wrapped(recipe.summary))\n\n\(Self.wrapped(guarantee))\n"
    }.joined(separator: "\n")
    let marker =
      "<!-- Everything below is generated. Docs/CONTRIBUTING.md says how to update it. -->\n"
    let page = try SourceFile("Docs/guides/RECIPES.md").text
    let introduction = try #require(page.components(separatedBy: marker).first)
    let expected = introduction + marker + "\n" + list
    if ProcessInfo.processInfo.environment["ROOST_REWRITE"] == "1" {
      let url = SourceFile.root.appendingPathComponent("Docs/guides/RECIPES.md")
      try expected.write(to: url, atomically: true, encoding: .utf8)
    } else {
      #expect(page == expected, "RECIPES.md is out of date; rerun with ROOST_REWRITE=1")
    }
    for recipe in recipes {
      #expect(
        introduction.contains("`\(recipe.name)`"),
        "\(recipe.name) is missing from the overview table in RECIPES.md"
      )
    }
  }
}
