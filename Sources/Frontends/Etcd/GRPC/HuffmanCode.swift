/// The code of RFC 7541, appendix B, by which header texts are made shorter.
///
/// It is canonical: symbols of one length have codes that follow each other, in the order of the symbols, and longer codes come
/// behind shorter ones. So the lengths say everything.
enum HuffmanCode {
  /// By symbol; the last one ends a text and never stands in it.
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

  /// Codes of one length.
  private struct Group {
    let length: Int
    /// The first code that is longer, with its bits at the top of 32.
    let end: UInt64
    /// The first code of this length, likewise.
    let start: UInt64
    /// Where its symbols begin in ``symbols``.
    let place: Int
  }

  private static let symbols = lengths.indices.sorted { (lengths[$0], $0) < (lengths[$1], $1) }

  private static let groups: [Group] = {
    var groups: [Group] = []
    var start: UInt64 = 0
    var place = 0
    for length in 5...30 {
      let count = lengths.count { $0 == length }
      guard count > 0 else { continue }
      let end = start + UInt64(count) << (32 - length)
      groups.append(Group(length: length, end: end, start: start, place: place))
      start = end
      place += count
    }
    return groups
  }()

  /// The text that coded bytes stand for; nil if they are no code.
  static func decode(_ coded: borrowing Span<UInt8>) -> [UInt8]? {
    var text: [UInt8] = []
    text.reserveCapacity(coded.count * 8 / 5)
    // Unread bits, at the top of 64.
    var bits: UInt64 = 0
    var count = 0
    var place = 0
    while true {
      while count <= 56, place < coded.count {
        bits |= UInt64(coded[place]) << UInt64(56 - count)
        count += 8
        place += 1
      }
      let next = bits >> 32
      guard let group = groups.first(where: { next < $0.end }), group.length <= count else { break }
      let symbol = symbols[group.place + Int((next - group.start) >> UInt64(32 - group.length))]
      guard symbol < 256 else { return nil }
      text.append(UInt8(symbol))
      bits <<= UInt64(group.length)
      count -= group.length
    }
    // What is left is the beginning of the end symbol: ones, and less than a byte of them.
    let isPadding = count < 8 && bits == (UInt64.max << 1) << UInt64(63 - count)
    return isPadding ? text : nil
  }
}
