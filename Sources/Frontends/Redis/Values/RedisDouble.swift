/// Conversions between doubles and the text that Redis uses for scores and timeouts.
enum RedisDouble {
  private static let zero = UInt8(ascii: "0")

  /// Parses a number, or returns `nil` if the text is malformed or NaN.
  ///
  /// A number that overflows to infinity or underflows to zero is accepted only if `isClamping`.
  static func parse(
    _ text: ArraySlice<UInt8>,
    isClamping: Bool = false,
    _ meter: inout WorkMeter
  ) throws(CommandInterruption) -> Double? {
    try meter.charge(steps: 2, bytes: 8 * text.count)
    guard !text.contains(0), let number = Double(String(decoding: text, as: UTF8.self)),
      !number.isNaN
    else { return nil }
    guard !isClamping, number.isInfinite || number == 0 else { return number }
    let mantissa = text.prefix { ![UInt8(ascii: "e"), UInt8(ascii: "p")].contains($0.lowercased) }
    return mantissa.contains { $0 > zero && $0 <= zero + 9 } ? nil : number
  }

  /// Formats a number like `%.17g` in C.
  static func text(
    _ number: Double,
    _ meter: inout WorkMeter
  ) throws(CommandInterruption) -> ArraySlice<UInt8> {
    if let integer = Int64(exactly: number), integer != 0, integer.magnitude < 1 << 53 {
      try meter.charge(steps: 3)
      return ArraySlice(String(integer).utf8)
    }
    let format = NumberFormat.general(precision: 17)
    try meter.charge(bytes: format.cost(of: number))
    return format.format(number)[...]
  }
}
