import RoostBase

/// The client side of a gRPC connection over HTTP/2 (RFC 9113).
///
/// The channel verifies that the server stays within the receive windows. It doesn't track send
/// windows, so a request must be smaller than the server's initial stream window.
struct SimulatedGRPCChannel {
  enum Event {
    case message(stream: UInt32, ProtobufMessage)
    /// The end of a call, with its gRPC status code and message.
    case end(stream: UInt32, code: Int, text: String)
    case goAway
  }

  private enum FrameType: UInt8 {
    case data = 0
    case headers = 1
    case reset = 3
    case settings = 4
    case ping = 6
    case goAway = 7
    case windowUpdate = 8
  }

  private struct Stream {
    /// The received bytes of incomplete messages.
    var buffer: [UInt8] = []
    /// The number of received bytes that no `WINDOW_UPDATE` has covered yet.
    var usedWindow = 0
  }

  /// The `END_STREAM` flag, which has the same value as `ACK`.
  private static let endStream: UInt8 = 1
  private static let endHeaders: UInt8 = 4
  private static let unavailable = 14

  private let streamWindow: Int
  private let token: String?
  private var streams: [UInt32: Stream] = [:]
  private var nextStream: UInt32 = 1
  private var usedConnectionWindow = 0
  private var input: [UInt8] = []
  private var output = Array("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".utf8)

  init(streamWindow: Int, token: String?) {
    self.streamWindow = streamWindow
    self.token = token
    // Setting 4 is SETTINGS_INITIAL_WINDOW_SIZE.
    write(.settings, on: 0, [0, 4] + Self.bigEndian(streamWindow))
  }

  /// Removes and returns the bytes to send.
  mutating func takeOutput() -> [UInt8] { exchange(&output, with: []) }

  // MARK: Sending

  /// Starts a call and returns its stream ID.
  mutating func open(_ method: String) -> UInt32 {
    var headers = [
      (":method", "POST"), (":scheme", "http"), (":path", "/etcdserverpb.\(method)"),
      ("content-type", "application/grpc"), ("te", "trailers"),
    ]
    if let token { headers.append(("token", token)) }
    var block: [UInt8] = []
    for (name, value) in headers {
      block.append(0)
      for text in [name, value] { block += [UInt8(text.utf8.count)] + Array(text.utf8) }
    }
    let stream = nextStream
    nextStream += 2
    streams[stream] = Stream()
    write(.headers, flags: Self.endHeaders, on: stream, block)
    return stream
  }

  mutating func send(_ message: ProtobufMessage, on stream: UInt32, isLast: Bool) {
    let bytes = message.encoded
    let prefix: [UInt8] = [0] + Self.bigEndian(bytes.count)
    write(.data, flags: isLast ? Self.endStream : 0, on: stream, prefix + bytes)
  }

  mutating func cancel(_ stream: UInt32) {
    guard streams.removeValue(forKey: stream) != nil else { return }
    // Error code 8 is CANCEL.
    write(.reset, on: stream, Self.bigEndian(8))
  }

  private mutating func write(
    _ type: FrameType,
    flags: UInt8 = 0,
    on stream: UInt32,
    _ payload: [UInt8]
  ) {
    output += Self.bigEndian(payload.count << 8 | Int(type.rawValue))
    output.append(flags)
    output += Self.bigEndian(Int(stream))
    output += payload
  }

  // MARK: Receiving

  /// Consumes bytes from the server and returns the events that they complete.
  mutating func receive(_ bytes: [UInt8]) throws(WireError) -> [Event] {
    input += bytes
    var events: [Event] = []
    while input.count >= 9, input.count >= 9 + Self.integer(input[..<3]) {
      let type = FrameType(rawValue: input[3])
      let flags = input[4]
      let stream = UInt32(Self.integer(input[5..<9]))
      let payload = Array(input[9..<9 + Self.integer(input[..<3])])
      input.removeFirst(9 + payload.count)
      switch type {
      case .data?: events += try receiveData(payload, on: stream)
      case .headers? where flags & Self.endStream != 0:
        let trailers = try Self.decodeHeaders(payload)
        guard let code = trailers["grpc-status"].flatMap({ Int($0) }) else {
          throw .invalid("gRPC status")
        }
        guard let state = streams.removeValue(forKey: stream) else { continue }
        guard code != 0 || state.buffer.isEmpty else { throw .invalid("gRPC message length") }
        events.append(.end(stream: stream, code: code, text: trailers["grpc-message"] ?? ""))
      case .reset? where streams[stream] != nil:
        streams[stream] = nil
        events.append(.end(stream: stream, code: Self.unavailable, text: "stream reset"))
      case .settings? where flags == 0: write(.settings, flags: Self.endStream, on: 0, [])
      case .ping? where flags == 0: write(.ping, flags: Self.endStream, on: 0, payload)
      case .goAway?:
        guard payload.count >= 8, Self.integer(payload[4..<8]) == 0 else {
          throw .invalid("GOAWAY error code")
        }
        events.append(.goAway)
      default: break
      }
    }
    replenishWindows()
    return events
  }

  private mutating func receiveData(_ payload: [UInt8], on id: UInt32) throws(WireError) -> [Event]
  {
    usedConnectionWindow += payload.count
    guard usedConnectionWindow <= 65_535 else { throw .invalid("use of the connection window") }
    guard var stream = streams[id] else { return [] }
    stream.usedWindow += payload.count
    guard stream.usedWindow <= streamWindow else { throw .invalid("use of the stream window") }
    stream.buffer += payload
    var events: [Event] = []
    while stream.buffer.count >= 5, stream.buffer.count >= 5 + Self.integer(stream.buffer[1..<5]) {
      let end = 5 + Self.integer(stream.buffer[1..<5])
      let message = try ProtobufMessage(decoding: Array(stream.buffer[5..<end]))
      events.append(.message(stream: id, message))
      stream.buffer.removeFirst(end)
    }
    streams[id] = stream
    return events
  }

  /// Restores each receive window that is at least half used.
  private mutating func replenishWindows() {
    if usedConnectionWindow >= 32_768 {
      write(.windowUpdate, on: 0, Self.bigEndian(usedConnectionWindow))
      usedConnectionWindow = 0
    }
    for id in streams.keys.sorted() {
      guard let usedWindow = streams[id]?.usedWindow, usedWindow >= streamWindow / 2 else {
        continue
      }
      write(.windowUpdate, on: id, Self.bigEndian(usedWindow))
      streams[id]?.usedWindow = 0
    }
  }

  /// Decodes the subset of HPACK that the server uses: `:status: 200` and plain literals.
  private static func decodeHeaders(_ block: [UInt8]) throws(WireError) -> [String: String] {
    var input = block.drop { $0 == 0x88 }
    var headers: [String: String] = [:]
    while let representation = input.popFirst() {
      guard representation == 0 else { throw .invalid("HPACK representation") }
      let name = try readString(&input)
      headers[name] = try readString(&input)
    }
    return headers
  }

  private static func readString(_ input: inout ArraySlice<UInt8>) throws(WireError) -> String {
    guard var count = input.popFirst().map({ Int($0) }), count < 128 else {
      throw .invalid("HPACK string")
    }
    if count == 127 { count += Int(input.popFirst() ?? 0) }
    guard count <= min(input.count, 254) else { throw .invalid("HPACK string length") }
    defer { input = input.dropFirst(count) }
    return String(decoding: input.prefix(count), as: UTF8.self)
  }

  private static func bigEndian(_ value: Int) -> [UInt8] {
    [24, 16, 8, 0].map { (shift: Int) in UInt8(truncatingIfNeeded: value >> shift) }
  }

  private static func integer(_ bytes: ArraySlice<UInt8>) -> Int {
    bytes.reduce(0) { $0 << 8 | Int($1) }
  }
}
