/// A context-free grammar, parsed from text.
///
/// Each rule has the form `name = alternative | alternative`, and continues on indented lines. The
/// first alternative must not be recursive, because it is chosen when a request grows too large.
///
/// | Syntax | Expansion |
/// | --- | --- |
/// | `<name>` | A rule, or a terminal of ``InputGenerator`` |
/// | `<:a\|b>` | One of the alternatives |
/// | `<?:a>` | `a` or nothing |
/// | `<*:a>`, `<,:a>` | Repetitions of `a`, without a separator or with commas |
/// | `<nest:a\|(<_>)>` | `a`, wrapped in many levels of one of the other alternatives |
/// | `<name arguments:a>` | `a`, encoded by a function of ``InputGenerator`` |
struct Grammar: Sendable {
  typealias Choices = [[Term]]

  enum Term: Sendable {
    case literal([UInt8])
    case symbol(String)
    case function(String, arguments: [String], Choices)
  }

  static let rules = parse(httpText + "\n" + redisText + "\n" + luaText, ignoringSpaces: false)
    .merging(parse(etcdText, ignoringSpaces: true)) { _, _ in
      preconditionFailure("two grammars define the same rule")
    }

  private var input: ArraySlice<UInt8>
  private let ignoresSpaces: Bool

  private static func parse(_ text: String, ignoringSpaces: Bool) -> [String: Choices] {
    var definitions: [String] = []
    for line in text.split(separator: "\n") {
      if line.hasPrefix(" ") {
        definitions[definitions.count - 1] += line.dropFirst()
      } else {
        definitions.append(String(line))
      }
    }
    return Dictionary(
      uniqueKeysWithValues: definitions.map { definition in
        let name = definition.prefix { $0 != " " }
        let body = ArraySlice(definition.utf8.dropFirst(name.count + 3))
        var parser = Grammar(input: body, ignoresSpaces: ignoringSpaces)
        let choices = parser.parseChoices()
        precondition(parser.input.isEmpty, "unbalanced brackets in rule \(name)")
        return (String(name), choices)
      }
    )
  }

  private mutating func parseChoices() -> Choices {
    var choices: Choices = [[]]
    while let byte = input.first, byte != UInt8(ascii: ">") {
      if input.starts(with: " | ".utf8) || byte == UInt8(ascii: "|") {
        input.removeFirst(byte == UInt8(ascii: "|") ? 1 : 3)
        choices.append([])
      } else if byte == UInt8(ascii: "<") {
        choices[choices.count - 1].append(parseBrackets())
      } else {
        let text = [input.removeFirst()] + read(until: "<>| ")
        let literal = ignoresSpaces ? text.filter { $0 != UInt8(ascii: " ") } : text
        choices[choices.count - 1].append(.literal(literal))
      }
    }
    return choices
  }

  private mutating func parseBrackets() -> Term {
    input.removeFirst()
    let head = String(decoding: read(until: ":>"), as: UTF8.self)
    guard input.removeFirst() == UInt8(ascii: ":") else { return .symbol(head) }
    let words = head.split(separator: " ").map { String($0) }
    let choices = parseChoices()
    input.removeFirst()
    return .function(words.first ?? "", arguments: Array(words.dropFirst()), choices)
  }

  private mutating func read(until delimiters: String) -> [UInt8] {
    let bytes = input.prefix { !delimiters.utf8.contains($0) }
    input.removeFirst(bytes.count)
    return Array(bytes)
  }
}
