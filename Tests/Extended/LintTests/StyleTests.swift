import Testing

/// Enforces the mechanical rules in `Docs/STYLE.md` that the formatter doesn't check.
@Suite struct StyleTests {
  private static let maxFunctionLines = 60
  private static let maxFileLines = 700
  private static let maxDirectoryFiles = 25

  @Test func directoriesStayWithinFileLimit() throws {
    let directories = try SourceFile.all(in: "Sources").map {
      ($0.path.split(separator: "/").dropLast().joined(separator: "/"), 1)
    }
    let counts = Dictionary(directories, uniquingKeysWith: +)
    #expect(counts.filter { $0.value > Self.maxDirectoryFiles } == [:])
  }

  @Test(arguments: ["Sources", "Tests"])
  func filesStayWithinLineLimit(directory: String) throws {
    for file in try SourceFile.all(in: directory) {
      let count = file.code.count
      #expect(
        count <= Self.maxFileLines,
        "\(file.path) has \(count) lines; the limit is \(Self.maxFileLines)"
      )
    }
  }

  @Test(arguments: ["Sources", "Tests"])
  func functionsStayWithinLineLimit(directory: String) throws {
    for file in try SourceFile.all(in: directory) {
      for function in Self.functions(in: file) where function.lineCount > Self.maxFunctionLines {
        Issue.record(
          "\(file.path):\(function.line) has \(function.lineCount) lines (limit \(Self.maxFunctionLines)): \(function.signature)"

        )
      }
    }
  }

  @Test func codeHasNoToDoMarkers() throws {
    let markers = ["TO" + "DO", "FIX" + "ME", "X" + "XX", "not imple" + "mented"]
    for directory in ["Sources", "Tests"] {
      for file in try SourceFile.all(in: directory) {
        for marker in markers where file.contains(marker) {
          Issue.record("\(file.path) contains the to-do marker '\(marker)'")
        }
      }
    }
  }

  @Test func uncheckedFeaturesAppearOnlyInAllowedFiles() throws {
    // Copies of the store share manually managed memory, whose safety the compiler can't verify.
    let exemptPaths = [
      "Sources/Engine/Store/BTree/KeyRecord.swift",
      "Sources/Engine/Store/BTree/RecordAllocator.swift",
    ]
    for file in try SourceFile.all(in: "Sources")
    where !file.path.hasPrefix("Sources/Support/Platform/")
      && !file.path.hasPrefix("Sources/Tools/CLI/") && !exemptPaths.contains(file.path)
    {
      // Allow `@_exported`, the only way to re-export types that appear in a module's public API.
      let reexport = "@_exported public import Roost"
      guard file.path != "Sources/Support/Libc/Libc.swift" else { continue }
      for word in ["@unchecked Sendable", "nonisolated(unsafe)", "Task.detached", "@_"] {
        let uses = file.code(containing: word).filter { !$0.hasPrefix(reexport) }
        #expect(uses.isEmpty, "\(file.path) uses \(word)")
      }
    }
  }

  /// A public type named after a module breaks module-qualified names in code that imports both.
  @Test func publicTypesDoNotShadowToolchainModules() throws {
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
        guard let index = words.firstIndex(where: { kinds.contains($0) }), index + 1 < words.count
        else { continue }
        count += 1
        #expect(!modules.contains(words[index + 1]), "\(file.path): \(line)")
      }
    }
    #expect(count > 30, "expected to find public type declarations")
  }

  @Test func onlyFoundationModuleImportsFoundation() throws {
    for file in try SourceFile.all(in: "Sources")
    where !file.path.hasPrefix("Sources/API/Foundation/") {
      #expect(
        !file.imports.contains { $0.hasPrefix("Foundation") },
        "\(file.path) must not import Foundation"
      )
    }
  }

  @Test func filesUsingUnsafeHaveSafetyComment() throws {
    for file in try SourceFile.all(in: "Sources") {
      let usesUnsafe = file.code(containing: "unsafe ").contains { !$0.contains("@safe") }
      #expect(
        !usesUnsafe || file.contains("SAFETY:"),
        "\(file.path) uses unsafe without a SAFETY comment"
      )
    }
  }

  private struct Function {
    let signature: Substring
    let line: Int
    let lineCount: Int
  }

  /// Returns the functions and initializers in `file`.
  ///
  /// Relies on the formatter to align each closing brace with its declaration.
  private static func functions(in file: SourceFile) -> [Function] {
    let lines = file.code
    var functions: [Function] = []
    for (index, line) in lines.enumerated() {
      // Protocol requirements have no body.
      guard line.hasSuffix("{") || line.hasSuffix("(") else { continue }
      let indent = line.prefix { $0 == " " }
      let signature = line.dropFirst(indent.count)
      let words = signature.split(separator: " ")
      let isFunction = words.contains("func") || words.contains { $0.hasPrefix("init(") }
      guard isFunction, !signature.hasPrefix("self.") else { continue }
      let end = lines[(index + 1)...].firstIndex(of: indent + "}")
      guard let end else { continue }
      functions.append(Function(signature: signature, line: index + 1, lineCount: end - index + 1))
    }
    return functions
  }
}
