/// Suggests corrections for mistyped commands, options, and values.
package enum Spelling {
  /// Returns the candidate closest to `word`, or `nil` if none is within two edits.
  package static func nearest(to word: String, among candidates: [String]) -> String? {
    candidates.filter { distance(word, $0) <= 2 }.min { distance(word, $0) < distance(word, $1) }
  }

  /// Returns a "did you mean" suffix for an error message, or an empty string.
  package static func suggestion(for word: String, among candidates: [String]) -> String {
    nearest(to: word, among: candidates).map { "; did you mean \($0)?" } ?? ""
  }

  /// Returns the edit distance, counting a transposition as one edit.
  private static func distance(_ left: String, _ right: String) -> Int {
    let left = Array(left)
    let right = Array(right)
    var rows = [Array(0...right.count)]
    for line in left.indices {
      var row = [line + 1]
      for column in right.indices {
        let cost = left[line] == right[column] ? 0 : 1
        var best = min(rows[line][column] + cost, rows[line][column + 1] + 1, row[column] + 1)
        if line > 0, column > 0, left[line] == right[column - 1], left[line - 1] == right[column] {
          best = min(best, rows[line - 1][column - 1] + 1)
        }
        row.append(best)
      }
      rows.append(row)
    }
    return rows[left.count][right.count]
  }
}
