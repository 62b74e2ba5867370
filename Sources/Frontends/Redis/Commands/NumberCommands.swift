/// Texts that are numbers.
enum NumberCommands {
  static let specs: [String: CommandSpec] = [
    "INCR": CommandSpec(2, count), "DECR": CommandSpec(2, count), "INCRBY": CommandSpec(3, count),
    "DECRBY": CommandSpec(3, count), "INCRBYFLOAT": CommandSpec(3, addDecimal),
  ]

  @Sendable private static func count(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    var summand = command.count == 3 ? try command.integer(2) : 1
    if command.name.hasPrefix("DECR") {
      guard summand != .min else { throw .failure("ERR decrement would overflow") }
      summand = -summand
    }
    let key = try turn.key(command[1])
    if let place = try turn.workspace.addWithoutReading(summand, to: key) {
      return .outcome(of: [place], and: 0)
    }
    let sum = try sum(of: try turn.string(at: key), summand)
    try turn.put(Array(String(sum).utf8), at: key, nil)
    return .integer(sum)
  }

  /// The number that a text says, and `summand`; a text that is not there says 0.
  static func sum(of text: [UInt8]?, _ summand: Int64) throws(CommandInterruption) -> Int64 {
    var number: Int64 = 0
    if let text {
      guard let said = Int64(redis: text) else { throw .failure(.notAnInteger) }
      number = said
    }
    let (sum, overflow) = number.addingReportingOverflow(summand)
    guard !overflow else { throw .failure(.overflow) }
    return sum
  }

  @Sendable private static func addDecimal(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    let key = try turn.key(command[1])
    let text = try turn.string(at: key) ?? [UInt8(ascii: "0")]
    guard let number = DecimalNumber(text), let summand = DecimalNumber(command[2]),
      let sum = number.adding(summand)
    else { throw .failure(.notAFloat) }
    let result = Array(sum.description.utf8)
    try turn.put(result, at: key, nil)
    return .bulk(result)
  }
}

/// A number with a point, exactly as its digits say.
struct DecimalNumber: Equatable, Sendable, CustomStringConvertible {
  private static let maxDecimalPlaces = 17

  /// The number without its point.
  private var digits: Int128
  /// How many of the digits stand behind the point.
  private var places: Int

  /// Reads a sign, digits, a point and an exponent; nil if it is no number, or too long to be exact.
  init?(_ text: [UInt8]) {
    let parts = text.split(omittingEmptySubsequences: false) { $0 == 101 || $0 == 69 }
    guard (1...2).contains(parts.count) else { return nil }
    var mantissa = parts[0]
    let isNegative = mantissa.first == UInt8(ascii: "-")
    if isNegative || mantissa.first == UInt8(ascii: "+") { mantissa.removeFirst() }
    let halves = mantissa.split(separator: UInt8(ascii: "."), omittingEmptySubsequences: false)
    let all = halves.joined()
    guard halves.count <= 2, (1...36).contains(all.count),
      all.allSatisfy({ (48...57).contains($0) }),
      let value = Int128(String(decoding: Array(all), as: UTF8.self))
    else { return nil }
    var exponent = 0
    if parts.count == 2 {
      guard let said = Int(String(decoding: parts[1], as: UTF8.self)), said.magnitude <= 36 else {
        return nil
      }
      exponent = said
    }
    digits = isNegative ? -value : value
    places = (halves.count == 2 ? halves[1].count : 0) - exponent
    while places < 0 {
      guard let tenfold = Self.tenfold(digits) else { return nil }
      digits = tenfold
      places += 1
    }
    trim()
    guard places <= Self.maxDecimalPlaces else { return nil }
  }

  private static func tenfold(_ number: Int128) -> Int128? {
    let (result, overflow) = number.multipliedReportingOverflow(by: 10)
    return overflow ? nil : result
  }

  private mutating func trim() {
    while places > 0, digits % 10 == 0 {
      digits /= 10
      places -= 1
    }
  }

  func adding(_ other: DecimalNumber) -> DecimalNumber? {
    var (left, right) = (self, other)
    while left.places < right.places {
      guard let tenfold = Self.tenfold(left.digits) else { return nil }
      left.digits = tenfold
      left.places += 1
    }
    guard left.places == right.places else { return other.adding(self) }
    let (sum, overflow) = left.digits.addingReportingOverflow(right.digits)
    guard !overflow else { return nil }
    right.digits = sum
    right.trim()
    return right
  }

  var description: String {
    var text = String(digits.magnitude)
    if places > 0 {
      text = String(repeating: "0", count: max(places + 1 - text.utf8.count, 0)) + text
      text.insert(".", at: text.index(text.endIndex, offsetBy: -places))
    }
    return digits < 0 ? "-" + text : text
  }
}
