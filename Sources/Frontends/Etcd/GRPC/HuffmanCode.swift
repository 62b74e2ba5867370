/// The HPACK Huffman code (RFC 7541, appendix B).
///
/// The code is canonical: codes of equal length are consecutive in symbol order, and longer codes
/// follow shorter ones. The code lengths are therefore enough to reconstruct it.
enum HuffmanCode {
  /// The code length in bits for each symbol.
  ///
  /// The last symbol is the end-of-string marker (EOS), which must not appear in a string.
  private static let lengths: [UInt8] = [
    13, 23, 28, 28, 28, 28, 28, 28, 28, 24, 30, 28, 28, 30, 28, 28,
    28, 28, 28, 28, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 28,
    6, 10, 10, 12, 13, 6, 8, 11, 10, 10, 8, 11, 8, 6, 6, 6,
    5, 5, 5, 6, 6, 6, 6, 6, 6, 6, 7, 8, 15, 6, 12, 10,
    13, 6, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7,
    7, 7, 7, 7, 7, 7, 7, 7, 8, 7, 8, 13, 19, 13, 14, 6,
    15, 5, 6, 5, 6, 5, 6, 6, 6, 5, 7, 7, 6, 6, 6, 5,
    6, 7, 6, 5, 5, 6, 7, 7, 7, 7, 7, 15, 11, 14, 13, 28,
    20, 22, 20, 20, 22, 22, 22, 23, 22, 23, 23, 23, 23, 23, 24, 23,
    24, 24, 22, 23, 24, 23, 23, 23, 23, 21, 22, 23, 22, 23, 23, 24,
    22, 21, 20, 22, 22, 23, 23, 21, 23, 22, 22, 24, 21, 22, 23, 23,
    21, 21, 22, 21, 23, 22, 23, 23, 20, 22, 22, 22, 23, 22, 22, 23,
    26, 26, 20, 19, 22, 23, 22, 25, 26, 26, 26, 27, 27, 26, 24, 25,
    19, 21, 26, 27, 27, 26, 27, 24, 21, 21, 26, 26, 28, 27, 27, 27,
    20, 24, 20, 21, 22, 21, 21, 23, 22, 22, 25, 25, 24, 24, 26, 23,
    26, 27, 26, 26, 27, 27, 27, 27, 27, 28, 27, 27, 27, 27, 27, 26,
    30,
  ]

  /// A range of codes that have the same length.
  private struct Group {
    let length: Int
    /// The first code of the next group, left-aligned in 32 bits.
    let end: UInt64
    /// The first code in this group, left-aligned in 32 bits.
    let start: UInt64
    /// The index of the group's first symbol in ``symbols``.
    let symbolIndex: Int
  }

  private static let symbols = lengths.indices.sorted { (lengths[$0], $0) < (lengths[$1], $1) }

  private static let groups: [Group] = {
    var groups: [Group] = []
    var start: UInt64 = 0
    var symbolIndex = 0
    for length in 5...30 {
      let count = lengths.count { $0 == length }
      guard count > 0 else { continue }
      let end = start + UInt64(count) << (32 - length)
      groups.append(Group(length: length, end: end, start: start, symbolIndex: symbolIndex))
      start = end
      symbolIndex += count
    }
    return groups
  }()

  /// Decodes a Huffman-encoded string, or returns `nil` if the encoding is invalid.
  static func decode(_ encoded: borrowing Span<UInt8>) -> [UInt8]? {
    var decoded: [UInt8] = []
    decoded.reserveCapacity(encoded.count * 8 / 5)
    // The unread bits, left-aligned.
    var bits: UInt64 = 0
    var bitCount = 0
    var offset = 0
    while true {
      while bitCount <= 56, offset < encoded.count {
        bits |= UInt64(encoded[offset]) << UInt64(56 - bitCount)
        bitCount += 8
        offset += 1
      }
      let next = bits >> 32
      guard let group = groups.first(where: { next < $0.end }), group.length <= bitCount else {
        break
      }
      let symbol = symbols[
        group.symbolIndex + Int((next - group.start) >> UInt64(32 - group.length))
      ]
      guard symbol < 256 else { return nil }
      decoded.append(UInt8(symbol))
      bits <<= UInt64(group.length)
      bitCount -= group.length
    }
    // Any remaining bits must be padding: a prefix of EOS (all ones) shorter than one byte.
    let isPadding = bitCount < 8 && bits == (UInt64.max << 1) << UInt64(63 - bitCount)
    return isPadding ? decoded : nil
  }
}
