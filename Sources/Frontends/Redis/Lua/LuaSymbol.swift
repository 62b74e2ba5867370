/// A Lua keyword, operator, or punctuation mark.
enum LuaSymbol: String, CaseIterable, Sendable {
  case and, `break`, `do`, `else`, elseif, end, `false`, `for`, function, `if`, `in`, local, `nil`
  case not, or, `repeat`, `return`, then, `true`, until, `while`
  // Longer operators come first, so that the longest match wins.
  case ellipsis = "..."
  case concat = ".."
  case equal = "=="
  case notEqual = "~="
  case lessOrEqual = "<="
  case greaterOrEqual = ">="
  case plus = "+"
  case minus = "-"
  case star = "*"
  case slash = "/"
  case percent = "%"
  case caret = "^"
  case length = "#"
  case less = "<"
  case greater = ">"
  case assign = "="
  case openParen = "("
  case closeParen = ")"
  case openBrace = "{"
  case closeBrace = "}"
  case openBracket = "["
  case closeBracket = "]"
  case semicolon = ";"
  case colon = ":"
  case comma = ","
  case dot = "."

  /// The symbols and their spellings, indexed by first byte.
  static let byFirstByte: [[(symbol: LuaSymbol, spelling: [UInt8])]] = (0...UInt8.max).map { byte in
    allCases.filter { $0.rawValue.utf8.first == byte }.map { ($0, Array($0.rawValue.utf8)) }
  }

  /// The left and right binding power, or `nil` if the symbol isn't a binary operator.
  var precedence: (left: Int, right: Int)? {
    switch self {
    case .or: (1, 1)
    case .and: (2, 2)
    case .less, .greater, .lessOrEqual, .greaterOrEqual, .notEqual, .equal: (3, 3)
    case .concat: (5, 4)
    case .plus, .minus: (6, 6)
    case .star, .slash, .percent: (7, 7)
    case .caret: (10, 9)
    default: nil
    }
  }
}
