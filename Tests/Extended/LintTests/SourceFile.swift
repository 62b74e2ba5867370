import TestSupport
import Foundation
import Testing

/// A text file in the repository, loaded for linting.
struct SourceFile: CustomTestStringConvertible {
  let path: String
  let text: String
  /// The lines of the file, with comment lines replaced by empty ones.
  let code: [Substring]

  var testDescription: String { path }

  /// The root directory of the package.
  static let root = repositoryRoot

  init(_ path: String) throws {
    self.path = path
    text = try String(contentsOf: Self.root.appendingPathComponent(path), encoding: .utf8)
    code = text.split(separator: "\n", omittingEmptySubsequences: false).map { line in
      line.drop { $0 == " " }.hasPrefix("//") ? "" : line
    }
  }

  /// Returns whether the file contains `word`, much faster than `String.contains` does.
  func contains(_ word: String) -> Bool {
    // SAFETY: both C strings live until the call returns, and the result isn't dereferenced.
    unsafe strstr(text, word) != nil
  }

  /// Returns the lines of code that contain `word`.
  func code(containing word: String) -> [Substring] {
    contains(word) ? code.filter { $0.contains(word) } : []
  }

  private static let importModifiers: Set<Substring> = [
    "@_exported", "@testable", "internal", "package", "private", "public",
  ]

  /// The modules that the file imports, regardless of access level.
  var imports: [String] {
    code.compactMap { line in
      // The formatter doesn't indent imports, even inside `#if`.
      guard !line.hasPrefix(" ") else { return nil }
      let words = line.split(separator: " ")
      guard let index = words.firstIndex(of: "import"), index + 1 < words.count,
        words[..<index].allSatisfy({ Self.importModifiers.contains($0) })
      else { return nil }
      return String(words[index + 1])
    }
  }

  /// Returns the Swift files under `directory`, which is in `Sources` or `Tests`, sorted by path.
  static func all(in directory: String) throws -> [SourceFile] {
    try cache.get().filter { $0.path.hasPrefix(directory + "/") }
  }

  private static let cache = Result { try load("Sources") + load("Tests") }

  private static func load(_ directory: String) throws -> [SourceFile] {
    let base = root.appendingPathComponent(directory)
    guard let enumerator = FileManager.default.enumerator(atPath: base.path) else { return [] }
    return try enumerator.compactMap { $0 as? String }
      .filter { $0.hasSuffix(".swift") }
      .sorted()
      .map { try SourceFile(directory + "/" + $0) }
  }
}
