/// A line of a ``Scenario`` that consists of a command, bare arguments, and `name=value` options.
package struct Directive {
  /// The command and the bare arguments.
  package let words: [String]
  /// The bare arguments that are numbers.
  package let numbers: [UInt64]
  private var options: [String: String] = [:]

  package init(_ text: String) {
    let fields = text.split(separator: " ").map { $0.split(separator: "=").map(String.init) }
    words = fields.filter { $0.count == 1 }.map { $0[0] }
    numbers = words.compactMap { UInt64($0) }
    for field in fields where field.count == 2 { options[field[0]] = field[1] }
  }

  package var command: String { words[0] }

  package func has(_ word: String) -> Bool { words.contains(word) }

  package subscript(name: String) -> UInt64? { list(name).first }

  /// Returns the numbers in an option's value, which commas or slashes separate.
  package func list(_ name: String) -> [UInt64] {
    options[name]?.split { $0 == "," || $0 == "/" }.compactMap { UInt64($0) } ?? []
  }
}
