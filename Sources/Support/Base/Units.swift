/// A family of units for parsing and formatting quantities such as `1.5s` or `64MiB`.
package struct Units: Sendable {
  /// Durations, measured in attoseconds like `Duration`.
  package static let time = Units(
    scale: Duration.milliseconds(1).attoseconds,
    units: ["d": 86_400_000, "h": 3_600_000, "m": 60_000, "min": 60_000, "s": 1000, "ms": 1]
  )

  /// Sizes, measured in bytes.
  package static let bytes = Units(
    scale: 1,
    units: [
      "TiB": 1 << 40, "GiB": 1 << 30, "MiB": 1 << 20, "KiB": 1 << 10, "TB": 1_000_000_000_000,
      "GB": 1_000_000_000, "MB": 1_000_000, "KB": 1000, "kB": 1000, "B": 1,
    ]
  )

  /// The size of the smallest unit.
  private let scale: Int128
  /// Multiples of `scale`, in the order that `format` prefers them.
  private let units: KeyValuePairs<String, Int128>

  /// Parses a nonnegative decimal number followed by optional spaces and a unit.
  ///
  /// A number without a unit is valid only if `defaultUnit` is given. Returns `nil` if the text is
  /// malformed or the result overflows.
  package func parse(_ text: String, defaultUnit: String? = nil) -> Int128? {
    let number = text.utf8.prefix { (48...57).contains($0) || $0 == UInt8(ascii: ".") }
    let suffix = text.utf8.dropFirst(number.count).drop { $0 == UInt8(ascii: " ") }
    let name = suffix.isEmpty ? defaultUnit : String(decoding: suffix, as: UTF8.self)
    let parts = number.split(separator: UInt8(ascii: "."), omittingEmptySubsequences: false)
    guard let multiple = units.first(where: { $0.key == name })?.value,
      parts.count <= 2, parts.contains(where: { !$0.isEmpty }),
      let integerPart = Int128("0" + String(decoding: parts[0], as: UTF8.self)),
      case let unit = multiple * scale, integerPart < .max / unit
    else { return nil }
    var fraction: Int128 = 0
    for digit in parts.dropFirst().joined().reversed() {
      fraction = (fraction + Int128(digit - 48) * unit) / 10
    }
    return integerPart * unit + fraction
  }

  /// Formats `amount` using the first of `units` that divides it evenly.
  ///
  /// The amount is first truncated to a whole number of the smallest unit.
  package func format(_ amount: Int128) -> String {
    let count = amount / scale
    guard count != 0, let unit = units.first(where: { count.isMultiple(of: $0.value) }) else {
      return "0"
    }
    return "\(count / unit.value)\(unit.key)"
  }
}
