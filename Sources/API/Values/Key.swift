import RoostBase

/// The name of a value: some bytes, mostly text, by which keys are ordered.
///
///     let key: Key = "users/\(name)"
///     let job = "jobs" / 17  // after "jobs" / 9
public struct Key: Hashable, Sendable {
  /// What the cluster compares and stores.
  public var bytes: [UInt8]

  /// A key of any bytes.
  public init(bytes: [UInt8]) { self.bytes = bytes }

  /// A key of a text's UTF-8 bytes.
  public init(_ text: some StringProtocol) { bytes = Array(text.utf8) }

  /// Whether this key begins with all bytes of another one.
  public func hasPrefix(_ prefix: Key) -> Bool { bytes.starts(with: prefix.bytes) }

  /// What follows a prefix; nil if the key does not begin with it.
  public func dropping(_ prefix: Key) -> Key? {
    hasPrefix(prefix) ? Key(bytes: Array(bytes.dropFirst(prefix.bytes.count))) : nil
  }
}

extension Key: Comparable {
  /// Compares bytes, as the cluster does.
  public static func < (left: Key, right: Key) -> Bool {
    left.bytes.lexicographicallyPrecedes(right.bytes)
  }
}

extension Key: ExpressibleByStringInterpolation {
  /// Collects the bytes of a key that is written with values in it.
  ///
  /// An optional value is refused by the compiler, so that no key contains the word "nil" by mistake.
  public struct StringInterpolation: StringInterpolationProtocol {
    fileprivate var bytes: [UInt8] = []

    /// Begins with no bytes.
    public init(literalCapacity: Int, interpolationCount: Int) {
      bytes.reserveCapacity(literalCapacity + 8 * interpolationCount)
    }

    /// Adds the text between two values.
    public mutating func appendLiteral(_ literal: String) { bytes += literal.utf8 }

    /// Adds another key, byte for byte.
    public mutating func appendInterpolation(_ key: Key) { bytes += key.bytes }

    /// Adds a value as text.
    public mutating func appendInterpolation(_ value: some CustomStringConvertible) {
      bytes += value.description.utf8
    }
  }

  /// A key as it is written in the source.
  public init(stringLiteral text: String) { self.init(text) }

  /// A key that is written with values in it.
  public init(stringInterpolation: StringInterpolation) { bytes = stringInterpolation.bytes }
}

/// Paths and numbers.
extension Key {
  /// As many digits as the greatest number has.
  private static let digitCount = 20

  /// One key, a slash, and another key.
  public static func / (left: Key, right: Key) -> Key {
    Key(bytes: left.bytes + [UInt8(ascii: "/")] + right.bytes)
  }

  /// A key, a slash, and a number with zeros in front, so that keys are in the order of their numbers.
  public static func / (left: Key, right: UInt64) -> Key {
    let digits = "\(right)"
    return left / Key(String(repeating: "0", count: digitCount - digits.utf8.count) + digits)
  }

  /// The same for a number that is not negative.
  public static func / (left: Key, right: Int) -> Key {
    precondition(right >= 0, "a number in a key is not negative")
    return left / UInt64(right)
  }

  /// The number that `/` put at the end of this key; nil if there is none.
  public var number: UInt64? {
    let digits = bytes.suffix(Self.digitCount)
    guard digits.count == Self.digitCount,
      digits.allSatisfy({ (UInt8(ascii: "0")...UInt8(ascii: "9")).contains($0) })
    else { return nil }
    return UInt64(String(decoding: digits, as: UTF8.self))
  }
}

extension Key: CustomStringConvertible {
  /// The key as text; bytes that are none are written as `\x00`.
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
