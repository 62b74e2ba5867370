/// Formats help text for an 80-column terminal.
package enum Help {
  private static let width = 80
  /// The maximum width of a list's first column, in characters.
  ///
  /// A term that doesn't fit is printed on a line of its own.
  private static let maxTermWidth = 26

  /// Returns `text` followed by a list of the options that aren't hidden.
  package static func page(_ text: String, options: [Option]) -> String {
    options.visibleNames.isEmpty ? text : "\(text)\n\n\(section("Options", options: options))"
  }

  /// Returns a titled list of the options that aren't hidden.
  package static func section(_ title: String, options: [Option]) -> String {
    let rows = options.compactMap { option in
      let suffix = option.defaultValue.map { " (default: \($0))" } ?? ""
      return option.summary.map { (option.synopsis, $0 + suffix) }
    }
    return section(title, rows: rows)
  }

  /// Returns a titled two-column list, wrapping the second column.
  package static func section(_ title: String, rows: [(term: String, text: String)]) -> String {
    let termWidth = min(rows.map(\.term.count).max() ?? 0, maxTermWidth)
    let indent = String(repeating: " ", count: termWidth + 3)
    var lines = ["\(title):"]
    for (term, text) in rows {
      var line = "  \(term)\(indent.dropFirst(term.count + 2))"
      if term.count > termWidth {
        lines.append(line)
        line = indent
      }
      for word in text.split(separator: " ") {
        if line.count + 1 + word.count > width {
          lines.append(line)
          line = indent
        }
        line += " \(word)"
      }
      lines.append(line)
    }
    return lines.joined(separator: "\n")
  }
}
