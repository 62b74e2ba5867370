/// A Lua runtime value.
enum LuaValue {
  case nilValue
  case boolean(Bool)
  case number(Double)
  case text([UInt8])
  case table(LuaTable)
  case function(LuaFunction)
  /// A library function, identified by its qualified name.
  case builtIn(String)
  /// A library table, such as `redis`.
  case library(String)

  static func text(_ text: String) -> LuaValue { .text(Array(text.utf8)) }

  var isTruthy: Bool {
    switch self {
    case .nilValue, .boolean(false): false
    default: true
    }
  }

  var typeName: String {
    switch self {
    case .nilValue: "nil"
    case .boolean: "boolean"
    case .number: "number"
    case .text: "string"
    case .table, .library: "table"
    case .function, .builtIn: "function"
    }
  }

  /// The value coerced to a number, or `nil` if it is neither a number nor a numeric string.
  var number: Double? {
    switch self {
    case .number(let number): number
    case .text(let text): Self.number(parsing: text)
    default: nil
    }
  }

  /// The value coerced to a string, or `nil` if it is neither a string nor a number.
  var string: [UInt8]? {
    switch self {
    case .text(let text): text
    case .number(let number): Array(Self.format(number).utf8)
    default: nil
    }
  }

  func equals(_ other: LuaValue) -> Bool {
    switch (self, other) {
    case (.nilValue, .nilValue): true
    case (.boolean(let left), .boolean(let right)): left == right
    case (.number(let left), .number(let right)): left == right
    case (.text(let left), .text(let right)): left == right
    case (.table(let left), .table(let right)): left === right
    case (.function(let left), .function(let right)): left === right
    case (.builtIn(let left), .builtIn(let right)), (.library(let left), .library(let right)):
      left == right
    default: false
    }
  }

  // MARK: Number parsing and formatting

  static func number(parsing text: [UInt8]) -> Double? {
    let isSpace: (UInt8) -> Bool = { $0 == 32 || (9...13).contains($0) }
    var digits = Array(text.drop(while: isSpace))
    while let last = digits.last, isSpace(last) { digits.removeLast() }
    guard digits.count <= 64 else { return nil }
    let literal = String(decoding: digits, as: UTF8.self).lowercased()
    if literal.hasPrefix("0x") { return UInt64(literal.dropFirst(2), radix: 16).map { Double($0) } }
    // Reject spellings such as "infinity" that `Double.init` would accept.
    guard literal.utf8.allSatisfy({ (48...57).contains($0) || "+-.e".utf8.contains($0) }) else {
      return nil
    }
    return Double(literal)
  }

  /// Formats a number with 14 significant digits, like Lua's `%.14g`.
  static func format(_ number: Double) -> String {
    if number.isNaN { return "nan" }
    if number.isInfinite { return number < 0 ? "-inf" : "inf" }
    if let integer = Int64(exactly: number), integer.magnitude < 100_000_000_000_000 {
      return String(integer)
    }
    var (significand, exponent) = (abs(number), 0)
    while significand >= 1e14 { (significand, exponent) = (significand / 10, exponent + 1) }
    while significand < 1e13 { (significand, exponent) = (significand * 10, exponent - 1) }
    var significantDigits = String(Int64(significand.rounded(.toNearestOrEven)))
    if significantDigits.utf8.count > 14 { exponent += significantDigits.utf8.count - 14 }
    let power = exponent + 13
    significantDigits = String(significantDigits.prefix(14))
    while significantDigits.last == "0", significantDigits.utf8.count > 1 {
      significantDigits.removeLast()
    }
    let sign = number < 0 ? "-" : ""
    if power < -4 || power >= 14 {
      let fraction = significantDigits.utf8.count > 1 ? "." + significantDigits.dropFirst() : ""
      let exponentDigits = abs(power) < 10 ? "0\(abs(power))" : "\(abs(power))"
      return
        "\(sign)\(significantDigits.prefix(1))\(fraction)e\(power < 0 ? "-" : "+")\(exponentDigits)"
    }
    if power < 0 {
      return sign + "0." + String(repeating: "0", count: -power - 1) + significantDigits
    }
    let integerPart = significantDigits.prefix(power + 1)
    let zeros = String(repeating: "0", count: power + 1 - integerPart.utf8.count)
    let fraction = significantDigits.dropFirst(power + 1)
    return sign + integerPart + zeros + (fraction.isEmpty ? "" : "." + fraction)
  }
}

/// A closure defined by a script.
final class LuaFunction {
  let body: Script.FunctionBody
  let scope: LuaScope

  init(_ body: Script.FunctionBody, in scope: LuaScope) {
    self.body = body
    self.scope = scope
  }
}

/// An arena that owns every table and scope of a running script.
///
/// These objects can form reference cycles and long chains. Clearing each one when the script ends
/// breaks the cycles and avoids recursive deallocation, which could overflow the stack.
final class LuaMemory {
  fileprivate var tables: [LuaTable] = []
  fileprivate var scopes: [LuaScope] = []

  func clear() {
    for table in tables { table.clear() }
    for scope in scopes { scope.clear() }
    tables = []
    scopes = []
  }
}

/// A lexical scope, holding a block's local variables and a link to the enclosing scope.
final class LuaScope {
  private var values: [String: LuaValue] = [:]
  private var parent: LuaScope?
  /// The variadic arguments (`...`) of the enclosing function.
  private(set) var varargs: [LuaValue]
  let memory: LuaMemory

  init(in memory: LuaMemory) {
    self.memory = memory
    varargs = []
    memory.scopes.append(self)
  }

  init(within parent: LuaScope, varargs: [LuaValue]? = nil) {
    self.parent = parent
    self.varargs = varargs ?? parent.varargs
    memory = parent.memory
    memory.scopes.append(self)
  }

  fileprivate func clear() {
    values = [:]
    varargs = []
    parent = nil
  }

  func declare(_ name: String, _ value: LuaValue) { values[name] = value }

  private func declaringScope(of name: String) -> LuaScope? {
    var scope: LuaScope? = self
    while let current = scope, current.values[name] == nil { scope = current.parent }
    return scope
  }

  func value(of name: String) -> LuaValue? { declaringScope(of: name)?.values[name] }

  /// Assigns to an existing variable, or returns `false` if it isn't declared.
  func assign(_ value: LuaValue, to name: String) -> Bool {
    guard let scope = declaringScope(of: name) else { return false }
    scope.values[name] = value
    return true
  }
}

/// A Lua table, stored as an array part and an insertion-ordered hash part.
final class LuaTable {
  enum Key: Hashable {
    case number(Double)
    case text([UInt8])
    case boolean(Bool)

    /// Creates a key, or returns `nil` if the value isn't supported as a table key.
    init?(_ value: LuaValue) {
      switch value {
      case .number(let number) where !number.isNaN: self = .number(number)
      case .text(let text): self = .text(text)
      case .boolean(let flag): self = .boolean(flag)
      default: return nil
      }
    }

    var value: LuaValue {
      switch self {
      case .number(let number): .number(number)
      case .text(let text): .text(text)
      case .boolean(let flag): .boolean(flag)
      }
    }
  }

  var list: [LuaValue]
  private var fields: [Key: LuaValue] = [:]
  private var insertionOrder: [Key] = []

  init(_ list: [LuaValue] = [], in memory: LuaMemory) {
    self.list = list
    memory.tables.append(self)
  }

  fileprivate func clear() {
    list = []
    fields = [:]
    insertionOrder = []
  }

  private func listIndex(_ key: Key) -> Int? {
    guard case .number(let number) = key, let index = Int(exactly: number), index >= 1 else {
      return nil
    }
    return index - 1
  }

  subscript(key: Key) -> LuaValue {
    get {
      if let index = listIndex(key), index < list.count { return list[index] }
      return fields[key] ?? .nilValue
    }
    set {
      if let index = listIndex(key), index <= list.count {
        if index < list.count {
          list[index] = newValue
          while case .nilValue? = list.last { list.removeLast() }
        } else if case .nilValue = newValue {
          fields[key] = nil
        } else {
          list.append(newValue)
          while let next = fields.removeValue(forKey: .number(Double(list.count + 1))) {
            list.append(next)
          }
        }
        return
      }
      if fields[key] == nil { insertionOrder.append(key) }
      if case .nilValue = newValue { fields[key] = nil } else { fields[key] = newValue }
    }
  }

  subscript(name: String) -> LuaValue {
    get { self[.text(Array(name.utf8))] }
    set { self[.text(Array(name.utf8))] = newValue }
  }

  /// All key-value pairs: the array part, then the other fields in insertion order.
  var pairs: [(key: LuaValue, value: LuaValue)] {
    var pairs: [(key: LuaValue, value: LuaValue)] = []
    for (index, value) in list.enumerated() {
      if case .nilValue = value { continue }
      pairs.append((.number(Double(index + 1)), value))
    }
    var seen: Set<Key> = []
    for key in insertionOrder where seen.insert(key).inserted {
      if let value = fields[key] { pairs.append((key.value, value)) }
    }
    return pairs
  }
}
