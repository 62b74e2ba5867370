/// A Lua runtime value.
enum LuaValue: Sendable {
  case nilValue
  case boolean(Bool)
  case number(Double)
  case text([UInt8])
  case table(LuaHeap.TableID)
  case function(LuaFunction)
  case builtIn(LibraryFunction)
  case library(LibraryTable)
  case matchIterator(MatchIterator)
  /// The value of `cjson.null`, which unlike nil can be stored in a table.
  case jsonNull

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
    case .function, .builtIn, .matchIterator: "function"
    case .jsonNull: "userdata"
    }
  }

  /// The approximate memory that the value keeps allocated outside the heap, even if it is shared.
  var payloadByteCount: Int {
    switch self {
    case .text(let text): 48 + text.capacity
    case .function(let function): 128 + MemoryLayout<Int>.stride * function.captures.capacity
    case .matchIterator(let iterator):
      144 + iterator.subject.capacity + iterator.pattern.capacity
    default: 0
    }
  }

  var isNil: Bool { if case .nilValue = self { true } else { false } }

  func equals(_ other: LuaValue) -> Bool {
    switch (self, other) {
    case (.nilValue, .nilValue), (.jsonNull, .jsonNull): true
    case (.boolean(let left), .boolean(let right)): left == right
    case (.number(let left), .number(let right)): left == right
    case (.text(let left), .text(let right)): left == right
    case (.table(let left), .table(let right)): left == right
    case (.function(let left), .function(let right)): left === right
    case (.matchIterator(let left), .matchIterator(let right)): left === right
    case (.builtIn(let left), .builtIn(let right)): left == right
    case (.library(let left), .library(let right)): left == right
    default: false
    }
  }

  // MARK: Number parsing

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
    // Accept "inf", which is a valid score, but not everything that `Double.init` accepts.
    guard digits.allSatisfy({ isDigit($0) || "+-.einf".utf8.contains($0) }) else { return nil }
    return Double(String(decoding: digits, as: UTF8.self))
  }
}

extension [LuaValue] {
  /// The approximate memory footprint, including spare capacity.
  var byteCount: Int { MemoryLayout<LuaValue>.stride * capacity + payloadByteCount }

  fileprivate var payloadByteCount: Int { reduce(0) { $0 + $1.payloadByteCount } }
}

/// A closure defined by a script.
final class LuaFunction: Sendable {
  let prototype: LuaInstruction.FunctionPrototype
  /// The heap cells of the outer variables that the function uses.
  let captures: [Int]

  init(_ prototype: LuaInstruction.FunctionPrototype, captures: [Int]) {
    self.prototype = prototype
    self.captures = captures
  }
}

/// A Lua table, stored as an array part and an insertion-ordered hash part.
struct LuaTable: Sendable {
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

  private static let fieldByteCount = 160

  private(set) var list: [LuaValue]
  /// The hash part, in which a removed field keeps its position and has a nil value.
  private(set) var fields: [(key: Key, value: LuaValue)] = []
  private var fieldIndices: [Key: Int] = [:]
  /// The total payload of the keys and values.
  private var payloadByteCount: Int

  init(_ list: [LuaValue]) {
    self.list = list
    payloadByteCount = list.payloadByteCount
  }

  /// The approximate memory footprint.
  var byteCount: Int {
    128 + MemoryLayout<LuaValue>.stride * list.capacity + Self.fieldByteCount * fields.count
      + payloadByteCount
  }

  mutating func insert(_ values: [LuaValue], at index: Int) {
    list.insert(contentsOf: values, at: index)
    payloadByteCount += values.payloadByteCount
    guard !fieldIndices.isEmpty else { return }
    for index in list.indices.suffix(values.count) { _ = removeField(.number(Double(index + 1))) }
  }

  mutating func remove(at index: Int) -> LuaValue {
    payloadByteCount -= list[index].payloadByteCount
    return list.remove(at: index)
  }

  mutating func replaceList(with values: [LuaValue]) {
    payloadByteCount += values.payloadByteCount - list.payloadByteCount
    list = values
  }

  mutating func removeTrailingNils() {
    while case .nilValue? = list.last { _ = remove(at: list.count - 1) }
  }

  /// Returns the key's index if it is in the array part or would extend it.
  func listIndex(of key: Key) -> Int? {
    guard case .number(let number) = key, let index = Int(exactly: number), index >= 1,
      index <= list.count + 1
    else { return nil }
    return index - 1
  }

  /// Returns the entry at a position in iteration order, whose value is nil if it was removed.
  func entry(at position: Int) -> (key: LuaValue, value: LuaValue)? {
    if position < list.count { return (.number(Double(position + 1)), list[position]) }
    let index = position - list.count
    return index < fields.count ? (fields[index].key.value, fields[index].value) : nil
  }

  /// Returns the position that follows `key` in iteration order, or `nil` if the key is unknown.
  func position(after key: Key) -> Int? {
    if let index = listIndex(of: key), index < list.count { return index + 1 }
    if let index = fieldIndices[key] { return list.count + index + 1 }
    // Removing the last elements shortens the list.
    if case .number = key { return list.count }
    return nil
  }

  subscript(key: Key) -> LuaValue {
    get {
      if let index = listIndex(of: key), index < list.count { return list[index] }
      return fieldIndices[key].map { fields[$0].value } ?? .nilValue
    }
    set {
      guard let index = listIndex(of: key) else { return setField(key, to: newValue) }
      guard index == list.count else {
        payloadByteCount += newValue.payloadByteCount - list[index].payloadByteCount
        list[index] = newValue
        return removeTrailingNils()
      }
      guard !newValue.isNil else { return setField(key, to: newValue) }
      _ = removeField(key)
      var next = newValue
      while !next.isNil {
        list.append(next)
        payloadByteCount += next.payloadByteCount
        next = removeField(.number(Double(list.count + 1)))
      }
    }
  }

  private mutating func removeField(_ key: Key) -> LuaValue {
    guard let index = fieldIndices.removeValue(forKey: key) else { return .nilValue }
    payloadByteCount -= fields[index].value.payloadByteCount
    defer { fields[index].value = .nilValue }
    return fields[index].value
  }

  private mutating func setField(_ key: Key, to value: LuaValue) {
    if let index = fieldIndices[key] {
      payloadByteCount += value.payloadByteCount - fields[index].value.payloadByteCount
      fields[index].value = value
    } else if !value.isNil {
      fieldIndices[key] = fields.count
      fields.append((key, value))
      payloadByteCount += key.value.payloadByteCount + value.payloadByteCount
    }
  }
}
