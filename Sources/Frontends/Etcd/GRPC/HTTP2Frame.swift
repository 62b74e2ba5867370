import RoostBase

/// What a frame of HTTP/2 is for (RFC 9113, section 6).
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

/// Why a stream or a connection ends (RFC 9113, section 7).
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

/// The 9 bytes before the payload of every frame.
///
///     size  field
///     3     length   of the payload, most significant byte first, as all numbers of HTTP/2
///     1     kind
///     1     flags
///     4     stream   31 bits; 0: the connection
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

  /// Reads a header from 9 bytes.
  init(_ bytes: borrowing Span<UInt8>) {
    length = Int(bytes[0]) << 16 | Int(bytes[1]) << 8 | Int(bytes[2])
    kind = bytes[3]
    flags = bytes[4]
    stream = bytes.number(at: 5) & 0x7FFF_FFFF
  }

  func has(_ flag: UInt8) -> Bool { flags & flag != 0 }
}

extension Span<UInt8> {
  /// The 32-bit number at `place`, most significant byte first.
  func number(at place: Int) -> UInt32 {
    UInt32(self[place]) << 24 | UInt32(self[place + 1]) << 16 | UInt32(self[place + 2]) << 8
      | UInt32(self[place + 3])
  }
}

extension [UInt8] {
  /// Appends a 32-bit number, most significant byte first.
  mutating func append(bigEndian number: UInt32) { append(littleEndian: number.byteSwapped) }

  /// Appends the header of a frame whose payload follows.
  mutating func appendHTTP2(
    _ kind: HTTP2FrameKind,
    flags: UInt8 = 0,
    stream: UInt32,
    length: Int
  ) {
    append(bigEndian: UInt32(length) << 8 | UInt32(kind.rawValue))
    append(flags)
    append(bigEndian: stream)
  }

  /// Appends a frame whose payload is one number.
  mutating func appendHTTP2(_ kind: HTTP2FrameKind, stream: UInt32, number: UInt32) {
    appendHTTP2(kind, stream: stream, length: 4)
    append(bigEndian: number)
  }
}
