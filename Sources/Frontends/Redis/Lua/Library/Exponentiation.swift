/// Powers and logarithms, which the standard library doesn't provide.
///
/// Intermediate values have about 100 bits of precision, so a result that is representable, such as
/// `10 ^ 3` or `8 ^ 2`, is exact.
enum Exponentiation {
  /// The cost of one call, in the units of `WorkBudget`.
  static let cost = 4096

  private static let termCount = 24
  private static let logOfTwo = DoubleDouble(0.693_147_180_559_945_3, 2.319_046_813_846_299_6e-17)

  /// Returns `base` raised to `exponent`, with the special cases of C's `pow`.
  static func power(_ base: Double, _ exponent: Double) -> Double {
    if exponent == 0 || base == 1 || (base == -1 && exponent.isInfinite) { return 1 }
    if base.isNaN || exponent.isNaN { return .nan }
    if base.sign == .minus {
      if base.isFinite, base != 0, exponent != exponent.rounded() { return .nan }
      let isOdd = Int64(exactly: exponent).map { $0 & 1 == 1 } ?? false
      return isOdd ? -power(-base, exponent) : power(-base, exponent)
    }
    if base == 0 || base.isInfinite || abs(exponent) > 1e300 {
      return (base > 1) == (exponent > 0) ? .infinity : 0
    }
    return exp(preciseLog(base) * DoubleDouble(exponent))
  }

  static func exp(_ number: Double) -> Double { number.isNaN ? .nan : exp(DoubleDouble(number)) }

  static func log(_ number: Double) -> Double {
    guard number > 0 else { return number == 0 ? -.infinity : .nan }
    return number.isInfinite ? number : preciseLog(number).high
  }

  private static func exp(_ number: DoubleDouble) -> Double {
    guard abs(number.high) < 800 else { return number.high > 0 ? .infinity : 0 }
    let twos = (number.high / logOfTwo.high).rounded()
    let remainder = number + logOfTwo * DoubleDouble(-twos)
    var sum = DoubleDouble(1)
    for term in (1...termCount).reversed() {
      sum = DoubleDouble(1) + sum * remainder / DoubleDouble(Double(term))
    }
    return Double(sign: .plus, exponent: Int(twos), significand: sum.high)
  }

  /// Sums the series for `log(x) = 2 atanh((x - 1) / (x + 1))` after scaling `x` to be near 1.
  private static func preciseLog(_ number: Double) -> DoubleDouble {
    let isLarge = number.significand > 1.5
    let scaled = DoubleDouble(isLarge ? number.significand / 2 : number.significand)
    let twos = DoubleDouble(Double(number.exponent) + (isLarge ? 1 : 0))
    let ratio = (scaled + DoubleDouble(-1)) / (scaled + DoubleDouble(1))
    let square = ratio * ratio
    var sum = DoubleDouble(0)
    for term in (0..<termCount).reversed() {
      sum = sum * square + DoubleDouble(2) / DoubleDouble(Double(2 * term + 1))
    }
    return sum * ratio + twos * logOfTwo
  }
}

/// A number represented as the unevaluated sum of two doubles (Dekker, 1971).
private struct DoubleDouble {
  let high: Double
  let low: Double

  init(_ value: Double) {
    high = value
    low = 0
  }

  /// Creates the exact sum of two doubles.
  init(_ first: Double, _ second: Double) {
    high = first + second
    let roundedSecond = high - first
    low = (first - (high - roundedSecond)) + (second - roundedSecond)
  }

  static func + (left: Self, right: Self) -> Self {
    let sum = Self(left.high, right.high)
    return Self(sum.high, sum.low + left.low + right.low)
  }

  static func * (left: Self, right: Self) -> Self {
    let product = left.high * right.high
    let error = (-product).addingProduct(left.high, right.high)
    let crossTerms: Double = left.high * right.low + left.low * right.high
    return Self(product, error + crossTerms)
  }

  static func / (left: Self, right: Self) -> Self {
    let quotient = left.high / right.high
    let remainder = left + right * Self(-quotient)
    return Self(quotient, remainder.high / right.high)
  }
}
