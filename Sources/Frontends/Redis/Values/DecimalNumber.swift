/// A decimal floating-point number, used by INCRBYFLOAT and HINCRBYFLOAT.
///
/// Redis uses the platform's `long double`. This type has the same range and twice the precision,
/// and it gives the same results on every platform.
struct DecimalNumber: Sendable, CustomStringConvertible {
  private static let maxTextBytes = 5119
  private static let maxDecimalPlaces = 17
  /// The magnitude below which a significand has room for another digit.
  private static let significandLimit: UInt128 = 100_000_000_000_000_000_000_000_000_000_000_000
  /// The powers of ten that a nonzero `long double` can reach.
  private static let orderRange = -4951...4932

  /// The value is `significand` multiplied by 10 to the power of `exponent`.
  private var significand: Int128 = 0
  private var exponent = 0
  private var isInfinite = false

  /// Charges for parsing a number and for formatting one of the same length, and then parses it.
  static func parse(
    _ text: [UInt8],
    _ meter: inout WorkMeter
  ) throws(CommandInterruption) -> DecimalNumber? {
    try meter.charge(bytes: 16 * min(text.count, maxTextBytes))
    return DecimalNumber(text)
  }

  /// Parses a decimal or hexadecimal number or an infinity, dropping digits after the 36th.
  ///
  /// Returns `nil` if the text is malformed, is NaN, or is out of range.
  private init?(_ text: [UInt8]) {
    guard text.count <= Self.maxTextBytes else { return nil }
    var rest = text.map(\.lowercased)[...]
    let isNegative = rest.first == UInt8(ascii: "-")
    if isNegative || rest.first == UInt8(ascii: "+") { rest.removeFirst() }
    if rest.elementsEqual("inf".utf8) || rest.elementsEqual("infinity".utf8) {
      isInfinite = true
      return
    }
    if rest.starts(with: "0x".utf8) {
      guard !rest.contains(0), let value = Double(String(decoding: rest, as: UTF8.self)),
        value.isFinite
      else { return nil }
      rest = Array(value.description.utf8)[...]
    }
    let parts = rest.split(separator: UInt8(ascii: "e"), omittingEmptySubsequences: false)
    guard parts.count <= 2, parseDigits(parts[0]) else { return nil }
    if parts.count == 2 {
      guard let power = Int32(String(decoding: parts[1], as: UTF8.self)) else { return nil }
      exponent += Int(power)
    }
    if isNegative { significand.negate() }
    guard significand != 0 else {
      exponent = 0
      return
    }
    guard Self.orderRange.contains(order) else { return nil }
  }

  /// Parses digits with an optional decimal point, and returns whether they are valid.
  private mutating func parseDigits(_ text: ArraySlice<UInt8>) -> Bool {
    var isFraction = false
    for byte in text {
      if byte == UInt8(ascii: "."), !isFraction {
        isFraction = true
        continue
      }
      guard (48...57).contains(byte) else { return false }
      if significand.magnitude < Self.significandLimit {
        significand = significand * 10 + Int128(byte - 48)
      } else {
        exponent += 1
      }
      if isFraction { exponent -= 1 }
    }
    return text.count > (isFraction ? 1 : 0)
  }

  /// The power of ten of the leading digit.
  private var order: Int { String(significand.magnitude).utf8.count - 1 + exponent }

  /// Returns the sum, or `nil` if it is infinite or undefined.
  func adding(_ other: DecimalNumber) -> DecimalNumber? {
    guard !isInfinite, !other.isInfinite else { return nil }
    guard significand != 0 else { return other }
    guard exponent >= other.exponent else { return other.adding(self) }
    var sum = self
    while sum.exponent > other.exponent, sum.significand.magnitude < Self.significandLimit {
      sum.significand *= 10
      sum.exponent -= 1
    }
    sum.significand += other.scaledSignificand(for: sum.exponent)
    return sum.order <= Self.orderRange.upperBound ? sum : nil
  }

  /// Returns the significand for an exponent that is at least the current one.
  private func scaledSignificand(for newExponent: Int) -> Int128 {
    guard newExponent - exponent <= 38 else { return 0 }
    let divisor = (exponent..<newExponent).reduce(Int128(1)) { power, _ in power * 10 }
    return (significand + significand.signum() * (divisor / 2)) / divisor
  }

  /// The value rounded to 17 decimal places, without an exponent or trailing zeros.
  var description: String {
    var power = max(exponent, -Self.maxDecimalPlaces)
    var digits = scaledSignificand(for: power)
    guard digits != 0 else { return "0" }
    while power < 0, digits % 10 == 0 {
      digits /= 10
      power += 1
    }
    var text = String(digits.magnitude) + String(repeating: "0", count: max(power, 0))
    if power < 0 {
      text = String(repeating: "0", count: max(1 - power - text.utf8.count, 0)) + text
      text.insert(".", at: text.index(text.endIndex, offsetBy: power))
    }
    return digits < 0 ? "-" + text : text
  }
}
