/// The HTTP/2 frame types that the benchmark handles.
enum HTTP2Frame: UInt8 {
  case data = 0
  case headers = 1
  case reset = 3
  case settings = 4
  case ping = 6
  case goAway = 7
  case windowUpdate = 8
}

extension Cursor {
  /// Writes a nine-byte frame header.
  @inline(__always)
  mutating func writeFrame(_ kind: HTTP2Frame, _ flags: UInt8, stream: UInt32, byteCount: Int) {
    write(bigEndian: UInt32(byteCount << 8) | UInt32(kind.rawValue))
    write(flags)
    write(bigEndian: stream)
  }

  @inline(__always)
  mutating func write(varint number: Int) {
    var remaining = UInt64(number)
    while remaining >= 128 {
      write(UInt8(truncatingIfNeeded: remaining) | 128)
      remaining >>= 7
    }
    write(UInt8(remaining))
  }

  static func varintByteCount(_ number: Int) -> Int {
    var remaining = number
    var count = 1
    while remaining >= 128 {
      remaining >>= 7
      count += 1
    }
    return count
  }
}
