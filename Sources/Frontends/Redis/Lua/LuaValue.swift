/// A Lua runtime value.
enum LuaValue {
  case nilValue
  case boolean(Bool)
  case number(Double)
  case text([UInt8])
  case table(LuaTable)
  case function(LuaFunction)
  case builtIn(LibraryFunction)
  case library(LibraryTable)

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

  var isNil: Bool { if case .nilValue = self { true } else { false } }

  func equals(_ other: LuaValue) -> Bool {
    switch (self, other) {
    case (.nilValue, .nilValue): true
    case (.boolean(let left), .boolean(let right)): left == right
    case (.number(let left), .number(let right)): left == right
    case (.text(let left), .text(let right)): left == right
    case (.table(let left), .table(let right)): left === right
    case (.function(let left), .function(let right)): left === right
    case (.builtIn(let left), .builtIn(let right)): left == right
    case (.library(let left), .library(let right)): left == right
    default: false
    }
  }

  // MARK: Number parsing and formatting

  /// The maximum length of a numeric string, including whitespace.
  static let maxNumberBytes = 128

  static func number(parsing text: [UInt8]) -> Double? {
    guard (1...maxNumberBytes).contains(text.count) else { return nil }
    let isDigit: (UInt8) -> Bool = { (48...57).contains($0) }
    if text.count <= 15, text.allSatisfy(isDigit) {
      return Double(text.reduce(0) { 10 * $0 + Int($1) - 48 })
    }
    let isSpace: (UInt8) -> Bool = { $0 == 32 || (9...13).contains($0) }
    var digits = text.drop(while: isSpace).map(\.lowercased)
    while let last = digits.last, isSpace(last) { digits.removeLast() }
    if digits.starts(with: "0x".utf8) {
      return UInt64(String(decoding: digits[2...], as: UTF8.self), radix: 16).map { Double($0) }
    }
    // Reject spellings such as "infinity" that `Double.init` would accept.
    guard digits.allSatisfy({ isDigit($0) || "+-.e".utf8.contains($0) }) else { return nil }
    return Double(String(decoding: digits, as: UTF8.self))
  }

  /// Returns the cost of formatting a number.
  static func formattingCost(of number: Double) -> Int {
    abs(number) < 1e14 && number == number.rounded() ? 128 : 4096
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
  /// The interpreter's slots at the function's definition.
  let slots: [Int]

  init(_ body: Script.FunctionBody, slots: [Int]) {
    self.body = body
    self.slots = slots
  }
}

/// A Lua table, stored as an array part and an insertion-ordered hash part.
final class LuaTable {
  enum Key: Hashable {
    case number(Double)
    case text(HashedBytes)
    case boolean(Bool)

    static let ok = Key.text(HashedBytes(Array("ok".utf8)))
    static let error = Key.text(HashedBytes(Array("err".utf8)))

    var value: LuaValue {
      switch self {
      case .number(let number): .number(number)
      case .text(let text): .text(text.bytes)
      case .boolean(let flag): .boolean(flag)
      }
    }
  }

  var list: [LuaValue]
  /// The hash part, in which a removed field keeps its position and has a nil value.
  private(set) var fields: [(key: Key, value: LuaValue)] = []
  private var fieldIndices: [Key: Int] = [:]

  init(_ list: [LuaValue]) { self.list = list }

  func clear() {
    list = []
    fields = []
  }

  /// Returns the key's index if it is in the array part or would extend it.
  func listIndex(of key: Key) -> Int? {
    guard case .number(let number) = key, let index = Int(exactly: number), index >= 1,
      index <= list.count + 1
    else { return nil }
    return index - 1
  }

  subscript(key: Key) -> LuaValue {
    get {
      if let index = listIndex(of: key), index < list.count { return list[index] }
      return fieldIndices[key].map { fields[$0].value } ?? .nilValue
    }
    set {
      guard let index = listIndex(of: key) else { return setField(key, to: newValue) }
      guard index == list.count else {
        list[index] = newValue
        while case .nilValue? = list.last { list.removeLast() }
        return
      }
      setField(key, to: .nilValue)
      var next = newValue
      while !next.isNil {
        list.append(next)
        guard let index = fieldIndices[.number(Double(list.count + 1))] else { break }
        next = fields[index].value
        fields[index].value = .nilValue
      }
    }
  }

  private func setField(_ key: Key, to value: LuaValue) {
    if let index = fieldIndices[key] {
      fields[index].value = value
    } else if !value.isNil {
      fieldIndices[key] = fields.count
      fields.append((key, value))
    }
  }
}
