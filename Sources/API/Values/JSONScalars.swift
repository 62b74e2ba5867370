import RoostBase

extension Bool: JSONScalar {
  var tree: JSON { .bool(self) }

  init?(tree: JSON) {
    guard case .bool(let value) = tree else { return nil }
    self = value
  }
}

extension String: JSONScalar {
  var tree: JSON { .string(self) }

  init?(tree: JSON) {
    guard case .string(let text) = tree else { return nil }
    self = text
  }
}

extension JSONScalar where Self: FixedWidthInteger {
  var tree: JSON { .number(self) }

  /// Decodes an integer, also accepting forms such as `1.0` that other languages may produce.
  init?(tree: JSON) {
    guard case .number(let digits) = tree else { return nil }
    // A larger `Double` may have been rounded.
    func exact(_ number: Double) -> Self? { abs(number) < 0x1p53 ? Self(exactly: number) : nil }
    guard let value = Self(digits) ?? Double(tree: tree).flatMap(exact) else { return nil }
    self = value
  }
}

extension Int: JSONScalar {}
extension Int8: JSONScalar {}
extension Int16: JSONScalar {}
extension Int32: JSONScalar {}
extension Int64: JSONScalar {}
extension Int128: JSONScalar {}
extension UInt: JSONScalar {}
extension UInt8: JSONScalar {}
extension UInt16: JSONScalar {}
extension UInt32: JSONScalar {}
extension UInt64: JSONScalar {}
extension UInt128: JSONScalar {}

extension JSONScalar where Self: BinaryFloatingPoint & LosslessStringConvertible {
  var tree: JSON { isFinite ? .number(text: description) : .nonfinite(isNaN ? "nan" : description) }

  init?(tree: JSON) {
    switch tree {
    case .number(let digits):
      // A number that is out of range must not become infinity or zero.
      guard let value = Self(digits), value.isFinite, !value.isZero || denotesZero(digits) else {
        return nil
      }
      self = value
    case .nonfinite("inf"): self = .infinity
    case .nonfinite("-inf"): self = -.infinity
    case .nonfinite("nan"): self = .nan
    default: return nil
    }
  }
}

extension Double: JSONScalar {}
extension Float: JSONScalar {}

extension JSON {
  /// Returns the stored form of `inf`, `-inf`, or `nan`, for which JSON has no numbers.
  ///
  /// It isn't a string, because a type that accepts both would then read some text as a number.
  static func nonfinite(_ name: String) -> JSON { .members(("$float", .string(name))) }
}

private func denotesZero(_ number: String) -> Bool {
  number.prefix { $0 != "e" && $0 != "E" }.allSatisfy { "-0.".contains($0) }
}
