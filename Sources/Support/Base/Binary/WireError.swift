/// An error that occurs when decoding data from a peer, a client, or a file.
@usableFromInline
package enum WireError: Error, Equatable, Hashable, Sendable {
  /// The input ended unexpectedly.
  case truncated(needed: Int, available: Int)
  /// The input has extra bytes after the value.
  case trailing(byteCount: Int)
  /// A length exceeds its limit, which is checked before allocating memory.
  case tooLarge(field: String, byteCount: UInt64, limit: Int)
  /// The checksum doesn't match the data.
  case checksum
  /// The named field has an invalid value.
  case invalid(String)
  /// The bytes are intact, but this version of the application can't decode them.
  case incompatible(String)
}

extension WireError {
  package var isTooLarge: Bool {
    if case .tooLarge = self { true } else { false }
  }
}

extension WireError: CustomStringConvertible {
  @usableFromInline
  package var description: String {
    switch self {
    case .truncated(let needed, let available):
      "truncated input: expected \(needed) bytes, found \(available)"
    case .trailing(let byteCount): "\(byteCount) unexpected trailing bytes"
    case .tooLarge(let field, let byteCount, let limit):
      "\(field) of \(byteCount) bytes exceeds the limit of \(limit)"
    case .checksum: "checksum mismatch"
    case .invalid(let field): "invalid \(field)"
    case .incompatible(let reason): reason
    }
  }
}
