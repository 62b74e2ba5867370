/// Splits `kvctl shell` input into words, handling quotes and backslashes but no expansions.
enum ShellWords {
  /// Returns the words of `line`, or `nil` if it has an unterminated quote.
  static func split(_ line: String) -> [String]? {
    var words: [String] = []
    var word: String?
    var quote: Character?
    var remaining = line[...]
    while let character = remaining.popFirst() {
      switch character {
      case "\\" where quote != "'":
        word = (word ?? "") + (remaining.popFirst().map(String.init) ?? "")
      case "'" where quote == nil, "\"" where quote == nil:
        quote = character
        word = word ?? ""
      case quote: quote = nil
      case " " where quote == nil, "\t" where quote == nil:
        if let word { words.append(word) }
        word = nil
      default: word = (word ?? "") + String(character)
      }
    }
    guard quote == nil else { return nil }
    if let word { words.append(word) }
    return words
  }

  /// Splits a partially typed line into words.
  ///
  /// The last element is the word at the cursor, which may be empty.
  static func splitUnfinished(_ line: String) -> [String] {
    let words = split(line) ?? split(line + "\"") ?? split(line + "'") ?? []
    return line.last.map { $0 == " " || $0 == "\t" } ?? true ? words + [""] : words
  }
}
