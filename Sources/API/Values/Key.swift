import RoostBase

/// A key in the store, consisting of arbitrary bytes that usually hold UTF-8 text.
///
/// Keys are ordered lexicographically by their bytes.
///
///     let key: Key = "users/\(name)"
///     let job = "jobs" / 17  // sorts after "jobs" / 9
public struct Key: Hashable, Sendable {
  /// The raw bytes of the key.
  public var bytes: [UInt8]

  /// Creates a key from raw bytes.
  public init(bytes: [UInt8]) { self.bytes = bytes }

  /// Creates a key from the UTF-8 encoding of a string.
  public init(_ text: some StringProtocol) { bytes = Array(text.utf8) }

  /// Returns whether the key starts with the given prefix.
  public func hasPrefix(_ prefix: Key) -> Bool { bytes.starts(with: prefix.bytes) }

  /// Returns the key with the given prefix removed.
  ///
  /// - Parameter prefix: The prefix to remove.
  /// - Returns: The remainder of the key, or `nil` if the key doesn't start with `prefix`.
  public func dropping(_ prefix: Key) -> Key? {
    hasPrefix(prefix) ? Key(bytes: Array(bytes[prefix.bytes.count...])) : nil
  }
}

extension Key: Comparable {
  /// Compares two keys lexicographically by their bytes, matching the order used by the cluster.
  public static func < (left: Key, right: Key) -> Bool {
    left.bytes.lexicographicallyPrecedes(right.bytes)
  }
}

extension Key: ExpressibleByStringInterpolation {
  /// A builder for keys written as interpolated string literals.
  ///
  /// Interpolating an optional is a compile-time error, which prevents "nil" from accidentally
  /// becoming part of a key.
  public struct StringInterpolation: StringInterpolationProtocol {
    fileprivate var bytes: [UInt8] = []

    /// Creates an empty interpolation with storage reserved for the expected contents.
    public init(literalCapacity: Int, interpolationCount: Int) {
      bytes.reserveCapacity(literalCapacity + 8 * interpolationCount)
    }

    /// Appends a literal segment.
    public mutating func appendLiteral(_ literal: String) { bytes += literal.utf8 }

    /// Appends the raw bytes of another key.
    public mutating func appendInterpolation(_ key: Key) { bytes += key.bytes }

    /// Appends the textual representation of a value.
    public mutating func appendInterpolation(_ value: some CustomStringConvertible) {
      bytes += value.description.utf8
    }
  }

  /// Creates a key from a string literal.
  public init(stringLiteral text: String) { self.init(text) }

  /// Creates a key from an interpolated string literal.
  public init(stringInterpolation: StringInterpolation) { bytes = stringInterpolation.bytes }
}

/// Hierarchical keys and numeric path components.
extension Key {
  /// The number of decimal digits in `UInt64.max`.
  private static let digitCount = 20

  /// Joins two keys with a slash.
  public static func / (left: Key, right: Key) -> Key {
    Key(bytes: left.bytes + [UInt8(ascii: "/")] + right.bytes)
  }

  /// Appends a slash and a number, zero-padded to 20 digits so that keys sort in numeric order.
  public static func / (left: Key, right: UInt64) -> Key {
    var bytes: [UInt8] = []
    bytes.reserveCapacity(left.bytes.count + 1 + digitCount)
    bytes += left.bytes
    bytes.append(UInt8(ascii: "/"))
    let digits = String(right).utf8
    bytes += repeatElement(UInt8(ascii: "0"), count: digitCount - digits.count)
    bytes += digits
    return Key(bytes: bytes)
  }

  /// Appends a slash and a number, zero-padded to 20 digits so that keys sort in numeric order.
  ///
  /// A negative number is written as a minus sign and the 19 digits of its distance from
  /// `Int64.min`, so it sorts before all greater numbers.
  public static func / (left: Key, right: Int) -> Key {
    guard right < 0 else { return left / UInt64(right) }
    var key = left / UInt64(Int64(right) - .min)
    key.bytes[key.bytes.count - digitCount] = UInt8(ascii: "-")
    return key
  }

  /// The `Int` appended by the `/` operator, or `nil` if the key doesn't end with one.
  public var signedNumber: Int? {
    let suffix = bytes.suffix(Self.digitCount)
    guard suffix.first == UInt8(ascii: "-") else { return number.flatMap { Int(exactly: $0) } }
    let distance = Key(bytes: [UInt8(ascii: "0")] + suffix.dropFirst()).number
    return distance.flatMap { Int64(exactly: $0) }.flatMap { Int(exactly: $0 + .min) }
  }

  /// The number appended by the `/` operator, or `nil` if there is none or it is negative.
  public var number: UInt64? {
    let digits = bytes.suffix(Self.digitCount)
    guard digits.count == Self.digitCount,
      digits.allSatisfy({ (UInt8(ascii: "0")...UInt8(ascii: "9")).contains($0) })
    else { return nil }
    return UInt64(String(decoding: digits, as: UTF8.self))
  }
}

extension Key: Codable, Storable {
  /// Decodes a key from a string, or from an object whose `base64` field holds the key's bytes.
  public init(from decoder: any Decoder) throws {
    let container = try decoder.singleValueContainer()
    if let binary = try? container.decode([String: String].self) {
      guard let bytes = binary["base64"].flatMap({ Base64.decode($0) }) else {
        throw DecodingError.dataCorruptedError(
          in: container,
          debugDescription: "invalid Base64 key"
        )
      }
      self.init(bytes: bytes)
    } else {
      self.init(try container.decode(String.self))
    }
  }

  /// Encodes the key as a string if it is valid UTF-8, and otherwise as `{"base64":"..."}`.
  public func encode(to encoder: any Encoder) throws {
    var container = encoder.singleValueContainer()
    if let text = String(validating: bytes, as: UTF8.self) {
      try container.encode(text)
    } else {
      try container.encode(["base64": Base64.encode(bytes)])
    }
  }

  /// Appends the key's raw bytes.
  public func encode(into bytes: inout [UInt8]) { bytes += self.bytes }

  /// Creates a key from its raw bytes.
  public init(decoding bytes: [UInt8]) { self.init(bytes: bytes) }
}

extension Key: CustomStringConvertible {
  /// A textual representation of the key, with unprintable bytes escaped in the form `\x00`.
  public var description: String {
    let isControl: (UInt8) -> Bool = { $0 < 0x20 || $0 == 0x7F }
    if !bytes.contains(where: isControl), let text = String(validating: bytes, as: UTF8.self) {
      return text
    }
    return bytes.map { byte in
      guard byte >= 0x7F || isControl(byte) else { return String(UnicodeScalar(byte)) }
      return "\\x" + String(hexadecimal: byte)
    }.joined()
  }
}
