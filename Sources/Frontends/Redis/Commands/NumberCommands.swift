/// Commands that increment or decrement numeric strings.
enum NumberCommands {
  static let specs: [String: CommandSpec] = [
    "INCR": CommandSpec(2, increment), "DECR": CommandSpec(2, increment),
    "INCRBY": CommandSpec(3, increment),
    "DECRBY": CommandSpec(3, increment),
    "INCRBYFLOAT": CommandSpec(3, incrementByFloat).costing(requests: 12),
  ]

  @Sendable private static func increment(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    var delta = command.count == 3 ? try command.integer(2) : 1
    if command.name.hasPrefix("DECR") {
      guard delta != .min else { throw .failure("ERR decrement would overflow") }
      delta = -delta
    }
    let key = try turn.key(command[1])
    if let operationIndex = try turn.transaction.addWithoutReading(delta, to: key) {
      return .deferredInteger(operations: [operationIndex], base: 0)
    }
    let sum = try sum(of: try turn.string(at: key), delta)
    try turn.put(Array(String(sum).utf8), at: key, nil)
    return .integer(sum)
  }

  /// Parses `text` as an integer and adds `delta`, treating a missing value as 0.
  static func sum(
    of text: (some RandomAccessCollection<UInt8>)?,
    _ delta: Int64
  ) throws(CommandInterruption) -> Int64 {
    var number: Int64 = 0
    if let text {
      guard let parsedValue = Int64(redis: text) else { throw .failure(.notAnInteger) }
      number = parsedValue
    }
    let (sum, overflow) = number.addingReportingOverflow(delta)
    guard !overflow else { throw .failure(.overflow) }
    return sum
  }

  @Sendable private static func incrementByFloat(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    let key = try turn.key(command[1])
    let text = try turn.string(at: key) ?? [UInt8(ascii: "0")]
    guard let number = DecimalNumber(text), let delta = DecimalNumber(command[2]),
      let sum = number.adding(delta)
    else { throw .failure(.notAFloat) }
    let result = Array(sum.description.utf8)
    try turn.put(result, at: key, nil)
    return .bulk(result)
  }
}

/// An exact decimal number, used by INCRBYFLOAT.
struct DecimalNumber: Equatable, Sendable, CustomStringConvertible {
  private static let maxDecimalPlaces = 17
  private static let maxTextBytes = 64

  /// The value multiplied by 10 to the power of `scale`.
  private var significand: Int128
  /// The number of digits after the decimal point.
  private var scale: Int

  /// Parses a decimal number with an optional sign, fraction, and exponent.
  ///
  /// Returns `nil` if the text is malformed or can't be represented exactly.
  init?(_ text: [UInt8]) {
    guard text.count <= Self.maxTextBytes else { return nil }
    let parts = text.split(omittingEmptySubsequences: false) { $0 == 101 || $0 == 69 }
    guard (1...2).contains(parts.count) else { return nil }
    var mantissa = parts[0]
    let isNegative = mantissa.first == UInt8(ascii: "-")
    if isNegative || mantissa.first == UInt8(ascii: "+") { mantissa.removeFirst() }
    let components = mantissa.split(separator: UInt8(ascii: "."), omittingEmptySubsequences: false)
    let allDigits = components.joined()
    guard components.count <= 2, (1...36).contains(allDigits.count),
      allDigits.allSatisfy({ (48...57).contains($0) }),
      let value = Int128(String(decoding: Array(allDigits), as: UTF8.self))
    else { return nil }
    var exponent = 0
    if parts.count == 2 {
      guard let parsedExponent = Int(String(decoding: parts[1], as: UTF8.self)),
        parsedExponent.magnitude <= 36
      else {
        return nil
      }
      exponent = parsedExponent
    }
    significand = isNegative ? -value : value
    scale = (components.count == 2 ? components[1].count : 0) - exponent
    while scale < 0 {
      guard let product = Self.multiplyByTen(significand) else { return nil }
      significand = product
      scale += 1
    }
    trimTrailingZeros()
    guard scale <= Self.maxDecimalPlaces else { return nil }
  }

  private static func multiplyByTen(_ number: Int128) -> Int128? {
    let (result, overflow) = number.multipliedReportingOverflow(by: 10)
    return overflow ? nil : result
  }

  private mutating func trimTrailingZeros() {
    while scale > 0, significand % 10 == 0 {
      significand /= 10
      scale -= 1
    }
  }

  func adding(_ other: DecimalNumber) -> DecimalNumber? {
    var (left, right) = (self, other)
    while left.scale < right.scale {
      guard let product = Self.multiplyByTen(left.significand) else { return nil }
      left.significand = product
      left.scale += 1
    }
    guard left.scale == right.scale else { return other.adding(self) }
    let (sum, overflow) = left.significand.addingReportingOverflow(right.significand)
    guard !overflow else { return nil }
    right.significand = sum
    right.trimTrailingZeros()
    return right
  }

  var description: String {
    var text = String(significand.magnitude)
    if scale > 0 {
      text = String(repeating: "0", count: max(scale + 1 - text.utf8.count, 0)) + text
      text.insert(".", at: text.index(text.endIndex, offsetBy: -scale))
    }
    return significand < 0 ? "-" + text : text
  }
}
