import RoostBase

/// An HTTP/2 frame type (RFC 9113, section 6).
enum HTTP2FrameKind: UInt8, Sendable {
  case data = 0
  case headers = 1
  case priority = 2
  case reset = 3
  case settings = 4
  case pushPromise = 5
  case ping = 6
  case goAway = 7
  case windowUpdate = 8
  case continuation = 9
}

/// An HTTP/2 error code (RFC 9113, section 7).
package enum HTTP2Error: UInt32, Error, Sendable {
  case none = 0
  case `protocol` = 1
  case `internal` = 2
  case flowControl = 3
  case streamClosed = 5
  case frameSize = 6
  case refusedStream = 7
  case cancel = 8
  case compression = 9
  case enhanceYourCalm = 11
  case inadequateSecurity = 12
}

/// The 9-byte HTTP/2 frame header, with integers in big-endian order.
///
///     size  field
///     3     payload length
///     1     frame type
///     1     flags
///     4     stream ID (31 bits), or 0 for the connection
struct HTTP2FrameHeader: Sendable {
  static let byteCount = 9

  enum Flag {
    static let ack: UInt8 = 1
    static let endStream: UInt8 = 1
    static let endHeaders: UInt8 = 4
    static let padded: UInt8 = 8
    static let priority: UInt8 = 32
  }

  let length: Int
  let kind: UInt8
  let flags: UInt8
  let stream: UInt32

  /// Decodes a header from the first 9 bytes of `bytes`.
  init(_ bytes: borrowing Span<UInt8>) {
    length = Int(bytes[0]) << 16 | Int(bytes[1]) << 8 | Int(bytes[2])
    kind = bytes[3]
    flags = bytes[4]
    stream = bytes.bigEndianUInt32(at: 5) & 0x7FFF_FFFF
  }

  func has(_ flag: UInt8) -> Bool { flags & flag != 0 }
}

extension Span<UInt8> {
  /// Returns the big-endian 32-bit integer at `offset`.
  func bigEndianUInt32(at offset: Int) -> UInt32 {
    UInt32(self[offset]) << 24 | UInt32(self[offset + 1]) << 16 | UInt32(self[offset + 2]) << 8
      | UInt32(self[offset + 3])
  }
}

extension [UInt8] {
  /// Appends a 32-bit integer in big-endian order.
  mutating func append(bigEndian value: UInt32) { append(littleEndian: value.byteSwapped) }

  /// Appends a frame header, which the caller must follow with `length` bytes of payload.
  mutating func appendFrameHeader(
    _ kind: HTTP2FrameKind,
    flags: UInt8 = 0,
    stream: UInt32,
    length: Int
  ) {
    // One append of the last eight bytes is cheaper than one per field.
    let rest = UInt64(length) << 48 | UInt64(kind.rawValue) << 40 | UInt64(flags) << 32
    append(UInt8(length >> 16))
    append(littleEndian: (rest | UInt64(stream)).byteSwapped)
  }

  mutating func appendFrame(
    _ kind: HTTP2FrameKind,
    flags: UInt8 = 0,
    stream: UInt32,
    _ payload: [UInt8]
  ) {
    appendFrameHeader(kind, flags: flags, stream: stream, length: payload.count)
    append(contentsOf: payload.span)
  }

  /// Appends a frame whose payload is a single 32-bit integer.
  mutating func appendFrame(_ kind: HTTP2FrameKind, stream: UInt32, payload: UInt32) {
    appendFrameHeader(kind, stream: stream, length: 4)
    append(bigEndian: payload)
  }
}
