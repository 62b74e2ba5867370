import TestSupport
import Foundation
import Testing

/// A file of this package, as the tidy tests read it.
struct SourceFile: CustomTestStringConvertible {
  let path: String
  let text: String
  /// The lines of the file, with comment lines replaced by empty ones.
  let code: [Substring]

  var testDescription: String { path }

  /// The package's folder, found from this file's own place.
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

  private static let wordsBeforeImport: Set<Substring> = [
    "@_exported", "@testable", "internal", "package", "private", "public",
  ]

  /// The modules that the file imports, with any access level before the word.
  var imports: [String] {
    code.compactMap { line in
      // The formatter doesn't indent imports, even inside `#if`.
      guard !line.hasPrefix(" ") else { return nil }
      let words = line.split(separator: " ")
      guard let place = words.firstIndex(of: "import"), place + 1 < words.count,
        words[..<place].allSatisfy({ Self.wordsBeforeImport.contains($0) })
      else { return nil }
      return String(words[place + 1])
    }
  }

  /// Returns the Swift files under `folder`, which is in `Sources` or `Tests`, sorted by path.
  static func all(in folder: String) throws -> [SourceFile] {
    try cache.get().filter { $0.path.hasPrefix(folder + "/") }
  }

  private static let cache = Result { try load("Sources") + load("Tests") }

  private static func load(_ folder: String) throws -> [SourceFile] {
    let base = root.appendingPathComponent(folder)
    guard let found = FileManager.default.enumerator(atPath: base.path) else { return [] }
    return try found.compactMap { $0 as? String }
      .filter { $0.hasSuffix(".swift") }
      .sorted()
      .map { try SourceFile(folder + "/" + $0) }
  }
}
