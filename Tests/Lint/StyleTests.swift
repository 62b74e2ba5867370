import Testing

/// The rules of Docs/STYLE.md that a machine can check beyond what the formatter does.
@Suite struct StyleTests {
  private static let functionLimit = 60
  private static let fileLimit = 700

  @Test(arguments: ["Sources", "Tests"])
  func filesAreReadInOneSitting(folder: String) throws {
    for file in try SourceFile.all(in: folder) {
      let count = file.code.count
      #expect(
        count <= Self.fileLimit,
        "\(file.path) has \(count) lines: where does it want to be cut?"
      )
    }
  }

  @Test(arguments: ["Sources", "Tests"])
  func functionsAreReadAtAGlance(folder: String) throws {
    for file in try SourceFile.all(in: folder) {
      for function in Self.functions(in: file) where function.lineCount > Self.functionLimit {
        Issue.record(
          "\(file.path):\(function.line) has \(function.lineCount) lines: \(function.head)"
        )
      }
    }
  }

  @Test func nothingUnfinishedIsLeft() throws {
    let marks = ["TO" + "DO", "FIX" + "ME", "X" + "XX", "not imple" + "mented"]
    for folder in ["Sources", "Tests"] {
      for file in try SourceFile.all(in: folder) {
        for mark in marks where file.contains(mark) {
          Issue.record("\(file.path) holds the mark \(mark)")
        }
      }
    }
  }

  @Test func promisesToTheCompilerStayInPlatform() throws {
    // The state's own memory, which copies share: the smallest place where the compiler has to be promised something.
    let memory = [
      "Sources/Engine/Store/BTree/KeyRecord.swift",
      "Sources/Engine/Store/BTree/RecordAllocator.swift",
    ]
    for file in try SourceFile.all(in: "Sources")
    where !file.path.hasPrefix("Sources/Support/Platform/")
      && !file.path.hasPrefix("Sources/Tools/CLI/") && !memory.contains(file.path)
    {
      // The one way to show a module's users the types of another that its own functions speak of.
      let reexport = "@_exported public import Roost"
      guard file.path != "Sources/Support/Libc/Libc.swift" else { continue }
      for word in ["@unchecked Sendable", "nonisolated(unsafe)", "Task.detached", "@_"] {
        let uses = file.code(containing: word).filter { !$0.hasPrefix(reexport) }
        #expect(uses.isEmpty, "\(file.path) uses \(word)")
      }
    }
  }

  /// Whoever imports such a module too could name nothing in it any more.
  @Test func noPublicTypeHidesAModuleOfTheToolchain() throws {
    let modules: Set<Substring> = [
      "Builtin", "Cxx", "CxxStdlib", "Darwin", "Dispatch", "Distributed", "Foundation",
      "FoundationEssentials", "FoundationNetworking", "Glibc", "Musl", "Observation",
      "RegexBuilder", "Runtime", "Swift", "Synchronization", "Testing", "XCTest",
    ]
    var count = 0
    for file in try SourceFile.all(in: "Sources") {
      for line in file.code where line.hasPrefix("public ") {
        let words = line.split { !$0.isLetter && !$0.isNumber && $0 != "_" }
        let kinds: Set<Substring> = ["actor", "class", "enum", "protocol", "struct", "typealias"]
        guard let place = words.firstIndex(where: { kinds.contains($0) }), place + 1 < words.count
        else { continue }
        count += 1
        #expect(!modules.contains(words[place + 1]), "\(file.path): \(line)")
      }
    }
    #expect(count > 30, "the types were found")
  }

  @Test func foundationStaysAboveTheLibraries() throws {
    for file in try SourceFile.all(in: "Sources") {
      #expect(!file.imports.contains { $0.hasPrefix("Foundation") }, "\(file.path)")
    }
  }

  @Test func everyUnsafeBlockSaysWhyItIsSafe() throws {
    for file in try SourceFile.all(in: "Sources") {
      let uses = file.code(containing: "unsafe ").contains { !$0.contains("@safe") }
      #expect(!uses || file.contains("SAFETY:"), "\(file.path) uses unsafe without a reason")
    }
  }

  private struct Function {
    let head: Substring
    let line: Int
    let lineCount: Int
  }

  /// Functions by their indentation, which the formatter guarantees: from `func` or `init` to the brace below it.
  private static func functions(in file: SourceFile) -> [Function] {
    let lines = file.code
    var functions: [Function] = []
    for (number, line) in lines.enumerated() {
      // Protocol requirements have no body.
      guard line.hasSuffix("{") || line.hasSuffix("(") else { continue }
      let indent = line.prefix { $0 == " " }
      let head = line.dropFirst(indent.count)
      let words = head.split(separator: " ")
      let isFunction = words.contains("func") || words.contains { $0.hasPrefix("init(") }
      guard isFunction, !head.hasPrefix("self.") else { continue }
      let end = lines[(number + 1)...].firstIndex(of: indent + "}")
      guard let end else { continue }
      functions.append(Function(head: head, line: number + 1, lineCount: end - number + 1))
    }
    return functions
  }
}
