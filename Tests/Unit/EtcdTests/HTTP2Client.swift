import RoostBase
import RoostCodec
import RoostEtcd

/// A client of HTTP/2 without a socket: it writes frames, and names those that come back.
struct HTTP2Client {
  var connection: HTTP2Connection
  var outbox = Outbox()
  var now = Instant(nanoseconds: 1)
  private var input: [UInt8] = []
  private(set) var events: [String] = []

  init(_ limits: HTTP2Limits = HTTP2Limits(), greets: Bool = true) {
    connection = HTTP2Connection(limits)
    guard greets else { return }
    receive(HTTP2Connection.preface + Self.frame(4))
    _ = sent()
  }

  static func frame(
    _ kind: UInt8,
    flags: UInt8,
    stream: UInt32 = 0,
    _ payload: [UInt8] = []
  ) -> [UInt8] {
    let length = payload.count
    return [UInt8(length >> 16), UInt8(length >> 8 & 255), UInt8(length & 255), kind, flags]
      + number(stream) + payload
  }

  static func frame(_ kind: UInt8, stream: UInt32 = 0, _ payload: [UInt8] = []) -> [UInt8] {
    frame(kind, flags: 0, stream: stream, payload)
  }

  static func number(_ value: UInt32) -> [UInt8] {
    (0..<4).map { UInt8(truncatingIfNeeded: value >> UInt32(24 - 8 * $0)) }
  }

  /// A request without a body, or with one that follows.
  static func request(_ stream: UInt32, hasBody: Bool = false) -> [UInt8] {
    frame(1, flags: hasBody ? 4 : 5, stream: stream, [0x83, 0x86, 0x84])
  }

  /// Hands over bytes; what they meant is added to ``events``.
  mutating func receive(_ bytes: [UInt8]) {
    input += bytes
    let waiting = input
    var place = 0
    while let event = connection.next(
      in: waiting.span,
      from: &place,
      now: now,
      outbox: &outbox
    ) {
      switch event {
      case .request(let stream, let fields, let isEnd):
        events.append("\(stream) begins with \(fields.count) fields\(isEnd ? " and ends" : "")")
      case .data(let stream, let range, let isEnd):
        events.append("\(stream) sends \(range.count)\(isEnd ? " and ends" : "")")
      case .cancelled(let stream): events.append("\(stream) is cancelled")
      }
    }
    input.removeFirst(place)
  }

  mutating func takenEvents() -> [String] {
    defer { events = [] }
    return events
  }

  /// What the server has sent meanwhile: a line for each frame.
  mutating func sent() -> [String] {
    var bytes: [UInt8] = []
    connection.flush(into: &outbox)
    while outbox.pendingByteCount > 0 {
      _ = outbox.send { waiting, offset in
        bytes += waiting[offset...]
        return waiting.count - offset
      }
      connection.flush(into: &outbox)
    }
    return Self.describe(bytes)
  }

  static func describe(_ bytes: [UInt8]) -> [String] {
    let names = [
      "data", "headers", "priority", "reset", "settings", "push", "ping", "farewell", "room",
    ]
    var lines: [String] = []
    var place = 0
    while place < bytes.count {
      let length = Int(bytes[place]) << 16 | Int(bytes[place + 1]) << 8 | Int(bytes[place + 2])
      let payload = bytes[(place + 9)..<(place + 9 + length)]
      var line = "\(bytes[place + 8]) \(names[Int(bytes[place + 3])])"
      switch bytes[place + 3] {
      case 0, 1, 4: line += " \(length)"
      default: line += " " + payload.map { "\($0)" }.joined(separator: ".")
      }
      lines.append(line + (bytes[place + 4] & 1 == 1 ? " end" : ""))
      place += 9 + length
    }
    return lines
  }
}
