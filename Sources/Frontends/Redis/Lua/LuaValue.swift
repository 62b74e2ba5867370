/// A value while a script runs.
enum LuaValue {
  case absent
  case boolean(Bool)
  case number(Double)
  case text([UInt8])
  case table(LuaTable)
  case function(LuaFunction)
  /// A function of the library, by its full name.
  case builtIn(String)
  /// A table of the library, such as `redis`.
  case library(String)

  static func text(_ text: String) -> LuaValue { .text(Array(text.utf8)) }

  var isTrue: Bool {
    switch self {
    case .absent, .boolean(false): false
    default: true
    }
  }

  var typeName: String {
    switch self {
    case .absent: "nil"
    case .boolean: "boolean"
    case .number: "number"
    case .text: "string"
    case .table, .library: "table"
    case .function, .builtIn: "function"
    }
  }

  /// The number that the value is or says.
  var number: Double? {
    switch self {
    case .number(let number): number
    case .text(let text): Self.number(parsing: text)
    default: nil
    }
  }

  /// The text that a text or a number is.
  var string: [UInt8]? {
    switch self {
    case .text(let text): text
    case .number(let number): Array(Self.text(of: number).utf8)
    default: nil
    }
  }

  func equals(_ other: LuaValue) -> Bool {
    switch (self, other) {
    case (.absent, .absent): true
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

  // MARK: Numbers as text

  static func number(parsing text: [UInt8]) -> Double? {
    let isSpace: (UInt8) -> Bool = { $0 == 32 || (9...13).contains($0) }
    var digits = Array(text.drop(while: isSpace))
    while let last = digits.last, isSpace(last) { digits.removeLast() }
    guard digits.count <= 64 else { return nil }
    let word = String(decoding: digits, as: UTF8.self).lowercased()
    if word.hasPrefix("0x") { return UInt64(word.dropFirst(2), radix: 16).map { Double($0) } }
    // Swift also reads names such as "infinity".
    guard word.utf8.allSatisfy({ (48...57).contains($0) || "+-.e".utf8.contains($0) }) else {
      return nil
    }
    return Double(word)
  }

  /// A number with the 14 digits that Lua shows.
  static func text(of number: Double) -> String {
    if number.isNaN { return "nan" }
    if number.isInfinite { return number < 0 ? "-inf" : "inf" }
    if let whole = Int64(exactly: number), whole.magnitude < 100_000_000_000_000 {
      return String(whole)
    }
    var (digits, exponent) = (abs(number), 0)
    while digits >= 1e14 { (digits, exponent) = (digits / 10, exponent + 1) }
    while digits < 1e13 { (digits, exponent) = (digits * 10, exponent - 1) }
    var figures = String(Int64(digits.rounded(.toNearestOrEven)))
    if figures.utf8.count > 14 { exponent += figures.utf8.count - 14 }
    let power = exponent + 13
    figures = String(figures.prefix(14))
    while figures.last == "0", figures.utf8.count > 1 { figures.removeLast() }
    let sign = number < 0 ? "-" : ""
    if power < -4 || power >= 14 {
      let fraction = figures.utf8.count > 1 ? "." + figures.dropFirst() : ""
      let size = abs(power) < 10 ? "0\(abs(power))" : "\(abs(power))"
      return "\(sign)\(figures.prefix(1))\(fraction)e\(power < 0 ? "-" : "+")\(size)"
    }
    if power < 0 { return sign + "0." + String(repeating: "0", count: -power - 1) + figures }
    let whole = figures.prefix(power + 1)
    let zeros = String(repeating: "0", count: power + 1 - whole.utf8.count)
    let fraction = figures.dropFirst(power + 1)
    return sign + whole + zeros + (fraction.isEmpty ? "" : "." + fraction)
  }
}

/// A function that a script has made.
final class LuaFunction {
  let body: Script.FunctionBody
  let scope: LuaScope

  init(_ body: Script.FunctionBody, in scope: LuaScope) {
    self.body = body
    self.scope = scope
  }
}

/// All tables and variables of a running script.
///
/// They may name each other in circles and in long chains. To take all of them apart at the end frees them whatever they name, and
/// without a step on the stack for each.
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

/// The variables of a block, and those around it.
final class LuaScope {
  private var values: [String: LuaValue] = [:]
  private var outer: LuaScope?
  /// The arguments beyond the named ones.
  private(set) var rest: [LuaValue]
  let memory: LuaMemory

  init(in memory: LuaMemory) {
    self.memory = memory
    rest = []
    memory.scopes.append(self)
  }

  init(within outer: LuaScope, rest: [LuaValue]? = nil) {
    self.outer = outer
    self.rest = rest ?? outer.rest
    memory = outer.memory
    memory.scopes.append(self)
  }

  fileprivate func clear() {
    values = [:]
    rest = []
    outer = nil
  }

  func declare(_ name: String, _ value: LuaValue) { values[name] = value }

  private func owner(of name: String) -> LuaScope? {
    var scope: LuaScope? = self
    while let current = scope, current.values[name] == nil { scope = current.outer }
    return scope
  }

  func value(of name: String) -> LuaValue? { owner(of: name)?.values[name] }

  /// Answers false if there is no such variable.
  func assign(_ value: LuaValue, to name: String) -> Bool {
    guard let owner = owner(of: name) else { return false }
    owner.values[name] = value
    return true
  }
}

/// A table: a list, and fields in the order in which they were made.
final class LuaTable {
  enum Key: Hashable {
    case number(Double)
    case text([UInt8])
    case boolean(Bool)

    /// Nil for values that can't name a field.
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
  private var order: [Key] = []

  init(_ list: [LuaValue] = [], in memory: LuaMemory) {
    self.list = list
    memory.tables.append(self)
  }

  fileprivate func clear() {
    list = []
    fields = [:]
    order = []
  }

  private func listIndex(_ key: Key) -> Int? {
    guard case .number(let number) = key, let place = Int(exactly: number), place >= 1 else {
      return nil
    }
    return place - 1
  }

  subscript(key: Key) -> LuaValue {
    get {
      if let place = listIndex(key), place < list.count { return list[place] }
      return fields[key] ?? .absent
    }
    set {
      if let place = listIndex(key), place <= list.count {
        if place < list.count {
          list[place] = newValue
          while case .absent? = list.last { list.removeLast() }
        } else if case .absent = newValue {
          fields[key] = nil
        } else {
          list.append(newValue)
          while let next = fields.removeValue(forKey: .number(Double(list.count + 1))) {
            list.append(next)
          }
        }
        return
      }
      if fields[key] == nil { order.append(key) }
      if case .absent = newValue { fields[key] = nil } else { fields[key] = newValue }
    }
  }

  subscript(name: String) -> LuaValue {
    get { self[.text(Array(name.utf8))] }
    set { self[.text(Array(name.utf8))] = newValue }
  }

  /// All fields with their names: first the list, then the others as they were made.
  var pairs: [(key: LuaValue, value: LuaValue)] {
    var pairs: [(key: LuaValue, value: LuaValue)] = []
    for (place, value) in list.enumerated() {
      if case .absent = value { continue }
      pairs.append((.number(Double(place + 1)), value))
    }
    var seen: Set<Key> = []
    for key in order where seen.insert(key).inserted {
      if let value = fields[key] { pairs.append((key.value, value)) }
    }
    return pairs
  }
}
