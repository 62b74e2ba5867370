/// One of the floating-point conversions of C's `printf`, with exact rounding.
enum NumberFormat {
  /// `%f`, with `precision` digits after the decimal point.
  case fixed(precision: Int)
  /// `%e`, with `precision` digits after the decimal point.
  case scientific(precision: Int)
  /// `%g`, with at most `precision` significant digits.
  case general(precision: Int)

  private static let zero = UInt8(ascii: "0")

  /// Returns the cost of formatting `number`, in the units of `WorkBudget`.
  func cost(of number: Double) -> Int {
    guard number.isFinite, shortInteger(number) == nil else { return 128 }
    let exponent = number == 0 ? 0 : abs(Int(number.exponent))
    return 2048 + exponent * exponent / 32
  }

  func format(_ number: Double) -> [UInt8] {
    if let integer = shortInteger(number) { return Array(String(integer).utf8) }
    if number.isNaN { return Array("nan".utf8) }
    let sign = number.sign == .minus ? [UInt8(ascii: "-")] : []
    if number.isInfinite { return sign + Array("inf".utf8) }
    var decimal = DecimalDigits(abs(number))
    switch self {
    case .fixed(let precision):
      decimal.round(toCount: decimal.point + precision)
      return sign + decimal.fixed(precision)
    case .scientific(let precision):
      decimal.round(toCount: precision + 1)
      return sign + decimal.scientific(precision)
    case .general(let precision):
      decimal.round(toCount: max(precision, 1))
      guard (-3...max(precision, 1)).contains(decimal.point) else {
        return sign + decimal.scientific(decimal.digits.count - 1)
      }
      return sign + decimal.fixed(max(decimal.digits.count - decimal.point, 0))
    }
  }

  /// Returns the number as an integer if this format prints it as one.
  private func shortInteger(_ number: Double) -> Int64? {
    guard case .general(14...) = self, abs(number) < 1e14, number != 0 || number.sign == .plus
    else { return nil }
    return Int64(exactly: number)
  }

  /// The exact decimal expansion of a finite, nonnegative number.
  private struct DecimalDigits {
    private static let limbBase: UInt64 = 1_000_000_000

    /// The significant digits in ASCII, without leading or trailing zeros.
    private(set) var digits: [UInt8] = []
    /// The position of the decimal point, relative to the start of `digits`.
    private(set) var point = 1

    init(_ number: Double) {
      guard number != 0 else { return }
      let significand = UInt64(number.significand * 0x1p52)
      let exponent = Int(number.exponent) - 52
      // Dividing by 2^n is the same as multiplying by 5^n and moving the point n places.
      var limbs = [significand % Self.limbBase, significand / Self.limbBase]
      for done in stride(from: 0, to: abs(exponent), by: 12) {
        var factor: UInt64 = 1
        var carry: UInt64 = 0
        for _ in 0..<min(abs(exponent) - done, 12) { factor *= exponent < 0 ? 5 : 2 }
        for index in limbs.indices {
          let product = limbs[index] * factor + carry
          (carry, limbs[index]) = product.quotientAndRemainder(dividingBy: Self.limbBase)
        }
        if carry > 0 { limbs.append(carry) }
      }
      for var limb in limbs {
        for _ in 0..<9 {
          digits.append(NumberFormat.zero + UInt8(limb % 10))
          limb /= 10
        }
      }
      removeTrailing(NumberFormat.zero)
      digits.reverse()
      point = digits.count + min(exponent, 0)
      removeTrailing(NumberFormat.zero)
    }

    private mutating func removeTrailing(_ digit: UInt8) {
      while digits.last == digit { digits.removeLast() }
    }

    private subscript(index: Int) -> UInt8 {
      digits.indices.contains(index) ? digits[index] : NumberFormat.zero
    }

    /// Rounds to `count` significant digits, breaking ties to even.
    mutating func round(toCount count: Int) {
      guard count < digits.count else { return }
      let five = UInt8(ascii: "5")
      let isTie = self[count] == five && digits.count == count + 1
      let roundsUp = isTie ? self[count - 1] % 2 == 1 : self[count] >= five
      digits.removeLast(digits.count - max(count, 0))
      removeTrailing(roundsUp ? UInt8(ascii: "9") : NumberFormat.zero)
      guard roundsUp else { return }
      if digits.isEmpty { point += 1 }
      digits.append((digits.popLast() ?? NumberFormat.zero) + 1)
    }

    private func fraction(from start: Int, count: Int) -> [UInt8] {
      count > 0 ? [UInt8(ascii: ".")] + (start..<(start + count)).map { self[$0] } : []
    }

    func fixed(_ precision: Int) -> [UInt8] {
      (point > 0 ? (0..<point).map { self[$0] } : [NumberFormat.zero])
        + fraction(from: point, count: precision)
    }

    func scientific(_ precision: Int) -> [UInt8] {
      let exponent = abs(point - 1)
      let suffix = "e\(point < 1 ? "-" : "+")\(exponent < 10 ? "0" : "")\(exponent)"
      return [self[0]] + fraction(from: 1, count: precision) + Array(suffix.utf8)
    }
  }
}
