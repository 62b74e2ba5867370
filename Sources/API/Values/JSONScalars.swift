import RoostBase

extension Bool: JSONScalar {
  var tree: JSON { .flag(self) }

  init?(tree: JSON) {
    guard case .flag(let value) = tree else { return nil }
    self = value
  }
}

extension String: JSONScalar {
  var tree: JSON { .text(self) }

  init?(tree: JSON) {
    guard case .text(let text) = tree else { return nil }
    self = text
  }
}

extension JSONScalar where Self: FixedWidthInteger {
  var tree: JSON { .number(self) }

  /// Other languages may write a whole number as `1.0`.
  init?(tree: JSON) {
    guard case .number(let digits) = tree else { return nil }
    guard let value = Self(digits) ?? Double(digits).flatMap({ Self(exactly: $0) }) else {
      return nil
    }
    self = value
  }
}

extension Int: JSONScalar {}
extension Int8: JSONScalar {}
extension Int16: JSONScalar {}
extension Int32: JSONScalar {}
extension Int64: JSONScalar {}
extension UInt: JSONScalar {}
extension UInt8: JSONScalar {}
extension UInt16: JSONScalar {}
extension UInt32: JSONScalar {}
extension UInt64: JSONScalar {}

extension JSONScalar where Self: BinaryFloatingPoint & LosslessStringConvertible {
  /// JSON has no number for infinity and none for what is no number: they are texts.
  var tree: JSON { isFinite ? .number(text: description) : .text(description) }

  init?(tree: JSON) {
    switch tree {
    case .number(let digits): self.init(digits)
    case .text(let text):
      guard let value = Self(text), !value.isFinite else { return nil }
      self = value
    default: return nil
    }
  }
}

extension Double: JSONScalar {}
extension Float: JSONScalar {}
