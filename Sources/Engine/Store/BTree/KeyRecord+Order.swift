extension KeyRecord {
  /// Compares this record's key with `other`, returning a negative, zero, or positive result like
  /// `memcmp`.
  @inline(__always)
  func compare(to other: borrowing Span<UInt8>) -> Int {
    withKey { key in Self.compare(key, other) }
  }

  /// Compares two keys lexicographically, returning a negative, zero, or positive result like
  /// `memcmp`.
  static func compare(_ left: borrowing Span<UInt8>, _ right: borrowing Span<UInt8>) -> Int {
    let commonLength = min(left.count, right.count)
    // SAFETY: Every load is within the bounds of both spans.
    return unsafe left.withUnsafeBytes { left in
      unsafe right.withUnsafeBytes { right in
        var offset = 0
        while offset + 8 <= commonLength {
          let first = unsafe UInt64(
            bigEndian: left.loadUnaligned(fromByteOffset: offset, as: UInt64.self)
          )
          let second = unsafe UInt64(
            bigEndian: right.loadUnaligned(fromByteOffset: offset, as: UInt64.self)
          )
          guard first == second else { return first < second ? -1 : 1 }
          offset += 8
        }
        while offset < commonLength {
          let first = unsafe left[offset]
          let second = unsafe right[offset]
          guard first == second else { return first < second ? -1 : 1 }
          offset += 1
        }
        return left.count - right.count
      }
    }
  }
}
