/// A line of `kvctl shell` as words, as a Unix shell would take it apart: quotes and backslashes, but nothing that a shell does beyond.
enum ShellWords {
  /// The words; nil if a quote is not closed.
  static func split(_ line: String) -> [String]? {
    var words: [String] = []
    var word: String?
    var quote: Character?
    var rest = line[...]
    while let character = rest.popFirst() {
      switch character {
      case "\\" where quote != "'": word = (word ?? "") + (rest.popFirst().map(String.init) ?? "")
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

  /// The same for a line that is being typed: its last word is the one at the cursor, and may be empty.
  static func splitUnfinished(_ line: String) -> [String] {
    let words = split(line) ?? split(line + "\"") ?? split(line + "'") ?? []
    return line.last.map { $0 == " " || $0 == "\t" } ?? true ? words + [""] : words
  }
}
