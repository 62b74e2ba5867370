import Foundation
import Testing

/// Checks that the commands and files mentioned in the README and other pages exist.
@Suite struct ReadmeTests {
  /// Returns the commands in a page's `sh` code blocks, omitting prompts and comments.
  private static func commands(in page: String) throws -> [String] {
    var commands: [String] = []
    var isInShellBlock = false
    for line in try SourceFile(page).text.split(separator: "\n", omittingEmptySubsequences: false) {
      if line.hasPrefix("```") {
        isInShellBlock = line == "```sh"
      } else if isInShellBlock, !line.isEmpty, !line.hasPrefix("#") {
        commands.append(line.hasPrefix("$ ") ? String(line.dropFirst(2)) : String(line))
      }
    }
    return commands
  }

  @Test func readmeIncludesStartAndTestCommands() throws {
    let commands = try Self.commands(in: "README.md")
    #expect(commands.contains("./cluster.sh start"))
    #expect(commands.contains("swift test"))
  }

  @Test(arguments: [
    "README.md", "Docs/reference/BENCHMARKS.md", "Docs/CONTRIBUTING.md", "Docs/guides/TUTORIAL.md",
  ])
  func documentedCommandsExist(page: String) throws {
    let manifest = try SourceFile("Package.swift").text
    for command in try Self.commands(in: page) {
      // Skip leading environment variable assignments.
      let words = command.split(separator: " ").drop { $0.contains("=") }
      let executable = try #require(words.first)
      switch executable {
      case "./cluster.sh":
        let subcommand = try #require(words.dropFirst().first, "\(command)")
        let script = try SourceFile("cluster.sh").text
        #expect(
          script.contains("\n  \(subcommand))"),
          "\(page): unknown cluster.sh command '\(subcommand)'"
        )
      case "swift", "git", "cd", "curl", "export", "source", "kill", "for", "while", "do", "done",
        "mkdir", "eval", "mv", "python3", "pip", "pytest", "unset":
        continue
      default:
        let path = String(executable)
        let name = path.split(separator: "/").last.map(String.init) ?? path
        let isProgram = manifest.contains("name: \"\(name)\"")
        let url = SourceFile.root.appendingPathComponent(path)
        #expect(
          isProgram || FileManager.default.fileExists(atPath: url.path),
          "\(page): command not found: \(command)"
        )
      }
    }
  }

  @Test(arguments: [
    "README.md", "Docs/ARCHITECTURE.md", "Docs/reference/BENCHMARKS.md", "Docs/CONTRIBUTING.md",
    "Docs/internals/RAFT.md", "Docs/internals/STATE.md", "Docs/internals/TESTING.md",
  ])
  func documentedPathsExist(page: String) throws {
    let text = try SourceFile(page).text
    for fragment in text.split(separator: "`").enumerated() where fragment.offset % 2 == 1 {
      let name = String(fragment.element)
      let isPath = ["Sources/", "Tests/", "Docs/"].contains { name.hasPrefix($0) }
      guard isPath, !name.contains("*"), !name.contains(" "), !name.contains("\n") else { continue }
      let url = SourceFile.root.appendingPathComponent(name)
      #expect(FileManager.default.fileExists(atPath: url.path), "\(page): file not found: \(name)")
    }
  }

  @Test func readmeFiguresMatchBenchmarkReport() throws {
    let report = try SourceFile("Docs/reference/BENCHMARKS.md").text.split(separator: "\n")
    let rows = try SourceFile("README.md").text.split(separator: "\n").filter { $0.contains("× |") }
    #expect(!rows.isEmpty)
    for row in rows {
      let figures = row.dropLast(2).components(separatedBy: " | ").suffix(3)
      let isInReport = report.contains { line in figures.allSatisfy { line.contains("| \($0) ") } }
      #expect(isInReport, "BENCHMARKS.md has other figures: \(row)")
    }
  }

  @Test func tutorialListingMatchesMailerExample() throws {
    let program = try SourceFile("Docs/Examples/Sources/mailer/Mailer.swift").text
    #expect(try SourceFile("Docs/guides/TUTORIAL.md").text.contains("```swift\n" + program + "```"))
  }
}
