import RoostBase
import RoostCodec
import RoostEtcd
import RoostWire

/// An in-memory HTTP/2 test client that describes the server's frames and events as strings.
struct HTTP2Client {
  var connection: HTTP2Connection
  var outbox = Outbox()
  var now = Instant(nanoseconds: 1)
  private var input: [UInt8] = []
  private(set) var events: [String] = []

  init(_ limits: HTTP2Limits = HTTP2Limits(), performsHandshake: Bool = true) {
    connection = HTTP2Connection(limits)
    guard performsHandshake else { return }
    send(HTTP2Connection.preface + Self.frame(4))
    _ = takeFrames()
  }

  static func frame(
    _ kind: UInt8,
    flags: UInt8,
    stream: UInt32 = 0,
    _ payload: [UInt8] = []
  ) -> [UInt8] {
    let length = payload.count
    return [UInt8(length >> 16), UInt8(length >> 8 & 255), UInt8(length & 255), kind, flags]
      + bigEndianBytes(stream) + payload
  }

  static func frame(_ kind: UInt8, stream: UInt32 = 0, _ payload: [UInt8] = []) -> [UInt8] {
    frame(kind, flags: 0, stream: stream, payload)
  }

  static func bigEndianBytes(_ value: UInt32) -> [UInt8] {
    (0..<4).map { UInt8(truncatingIfNeeded: value >> UInt32(24 - 8 * $0)) }
  }

  /// Returns a HEADERS frame for a request, with END_STREAM set unless `hasBody` is true.
  static func request(_ stream: UInt32, hasBody: Bool = false) -> [UInt8] {
    frame(1, flags: hasBody ? 4 : 5, stream: stream, [0x83, 0x86, 0x84])
  }

  /// Feeds bytes to the server connection and records the resulting events in ``events``.
  mutating func send(_ bytes: [UInt8]) {
    input += bytes
    let buffer = input
    var offset = 0
    var context = CodecContext(now: now, clusterTime: .zero, random: SplitMix64(seed: 1))
    while let event = connection.nextEvent(
      in: buffer.span,
      from: &offset,
      context: &context,
      outbox: &outbox
    ) {
      switch event {
      case .request(let stream, let fields, let endStream):
        events.append("\(stream) begins with \(fields.count) fields\(endStream ? " and ends" : "")")
      case .data(let stream, let range, let endStream):
        events.append("\(stream) sends \(range.count)\(endStream ? " and ends" : "")")
      case .cancelled(let stream): events.append("\(stream) is cancelled")
      }
    }
    input.removeFirst(offset)
  }

  mutating func takeEvents() -> [String] {
    defer { events = [] }
    return events
  }

  /// Drains the server's output and returns a description of each frame.
  mutating func takeFrames() -> [String] {
    var bytes: [UInt8] = []
    connection.flush(into: &outbox)
    while outbox.pendingByteCount > 0 {
      _ = outbox.send { buffer, offset in
        bytes += buffer[offset...]
        return buffer.count - offset
      }
      connection.flush(into: &outbox)
    }
    return Self.describe(bytes)
  }

  static func describe(_ bytes: [UInt8]) -> [String] {
    let names = [
      "data", "headers", "priority", "reset", "settings", "push", "ping", "goaway", "window_update",
    ]
    var lines: [String] = []
    var offset = 0
    while offset < bytes.count {
      let length = Int(bytes[offset]) << 16 | Int(bytes[offset + 1]) << 8 | Int(bytes[offset + 2])
      let payload = bytes[(offset + 9)..<(offset + 9 + length)]
      var line = "\(bytes[offset + 8]) \(names[Int(bytes[offset + 3])])"
      switch bytes[offset + 3] {
      case 0, 1, 4: line += " \(length)"
      default: line += " " + payload.map { "\($0)" }.joined(separator: ".")
      }
      lines.append(line + (bytes[offset + 4] & 1 == 1 ? " end" : ""))
      offset += 9 + length
    }
    return lines
  }
}
