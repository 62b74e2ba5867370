import RoostBase
import RoostCodec
import RoostEtcd
import RoostStore
import RoostWire
import TestSupport

/// An in-memory gRPC client that respects flow control in both directions.
struct GRPCClient {
  struct Stream {
    var unsent: ArraySlice<UInt8> = []
    var endsStream = true
    var sendWindow = 16 << 10
    /// Whether the client opens the stream's window again after receiving data.
    var isReading = true
    var data: [UInt8] = []
    /// The `grpc-status` and `grpc-message` trailers.
    var trailers: [String] = []

    var status: String? { trailers.first }

    var messages: [ProtobufMessage] {
      var messages: [ProtobufMessage] = []
      var offset = 0
      while offset + 5 <= data.count {
        let end = offset + 5 + data[(offset + 1)..<(offset + 5)].reduce(0) { $0 << 8 | Int($1) }
        guard end <= data.count else { break }
        messages.append(ProtobufMessage(Array(data[(offset + 5)..<end])))
        offset = end
      }
      return messages
    }
  }

  var server = CodecTestServer(codec: EtcdCodec())
  var token: String?
  private(set) var streams: [UInt32: Stream] = [:]
  /// The most memory that the codec held between two exchanges.
  private(set) var maxHeldByteCount = 0
  private var nextStream: UInt32 = 1
  private var sendWindow = 65_535
  private var outgoing: [UInt8] = []
  private var decoder = HeaderDecoder(maxListSize: 1 << 16)

  init() {
    outgoing = HTTP2Connection.preface + HTTP2Client.frame(4) + Self.windowUpdate(0, 1 << 30)
    run()
  }

  subscript(id: UInt32) -> Stream { streams[id] ?? Stream() }

  /// Enables auth and authenticates as a user who may write all keys that start with `k`.
  mutating func logInAsUser() {
    server.enableAuth(rules: ["write k"])
    token = "app"
  }

  /// Queues a call without sending it.
  @discardableResult
  mutating func start(
    _ method: EtcdMethod,
    _ messages: [[UInt8]],
    endsStream: Bool = true,
    isReading: Bool = true
  ) -> UInt32 {
    defer { nextStream += 2 }
    var block: [UInt8] = [0x83]
    block.append(header: ":path", method.rawValue.utf8)
    block.append(header: "content-type", "application/grpc".utf8)
    if let token { block.append(header: "token", token.utf8) }
    outgoing += HTTP2Client.frame(1, flags: 4, stream: nextStream, block)
    var body: [UInt8] = []
    for message in messages { body.appendMessage { $0 += message } }
    streams[nextStream] = Stream(unsent: body[...], endsStream: endsStream, isReading: isReading)
    return nextStream
  }

  mutating func call(_ method: EtcdMethod, _ message: [UInt8] = []) -> Stream {
    let id = start(method, [message])
    run()
    return self[id]
  }

  /// Sends another message on an open stream.
  mutating func send(_ message: [UInt8], on id: UInt32) {
    var body: [UInt8] = []
    body.appendMessage { $0 += message }
    streams[id]?.unsent += body
    run()
  }

  mutating func resumeReading(_ id: UInt32) {
    streams[id]?.isReading = true
    outgoing += Self.windowUpdate(id, 1 << 16)
    run()
  }

  mutating func send(_ frames: [UInt8]) {
    outgoing += frames
    run()
  }

  /// Exchanges frames until neither side can make progress.
  mutating func run() {
    queueRequestData()
    repeat {
      let bytes = outgoing
      outgoing = []
      receive(server.exchange(bytes))
      maxHeldByteCount = max(maxHeldByteCount, server.codec.heldByteCount)
      queueRequestData()
    } while !outgoing.isEmpty
  }

  /// Queues one frame per stream, so that the streams' messages are interleaved.
  private mutating func queueRequestData() {
    for (id, stream) in streams.sorted(by: { $0.key < $1.key }) where stream.status == nil {
      let count = min(stream.unsent.count, stream.sendWindow, sendWindow, 16_384)
      guard count > 0 else { continue }
      let flags: UInt8 = count == stream.unsent.count && stream.endsStream ? 1 : 0
      outgoing += HTTP2Client.frame(0, flags: flags, stream: id, Array(stream.unsent.prefix(count)))
      streams[id]?.unsent = stream.unsent.dropFirst(count)
      streams[id]?.sendWindow -= count
      sendWindow -= count
    }
  }

  private mutating func receive(_ bytes: [UInt8]) {
    func integer(_ range: Range<Int>) -> Int { bytes[range].reduce(0) { $0 << 8 | Int($1) } }
    var offset = 0
    while offset < bytes.count {
      let id = UInt32(integer((offset + 5)..<(offset + 9)))
      let payload = (offset + 9)..<(offset + 9 + integer(offset..<(offset + 3)))
      switch bytes[offset + 3] {
      case 0:
        streams[id]?.data += bytes[payload]
        if streams[id]?.isReading == true { outgoing += Self.windowUpdate(id, payload.count) }
      case 1:
        let block = Array(bytes[payload])
        let fields = (try? decoder.decode(block.span)) ?? []
        streams[id]?.trailers = fields.filter { $0.name.starts(with: "grpc-".utf8) }
          .map { String(decoding: $0.value, as: UTF8.self) }
      case 8 where id == 0: sendWindow += integer(payload)
      case 8: streams[id]?.sendWindow += integer(payload)
      default: break
      }
      offset = payload.upperBound
    }
  }

  private static func windowUpdate(_ id: UInt32, _ count: Int) -> [UInt8] {
    HTTP2Client.frame(8, stream: id, HTTP2Client.bigEndianBytes(UInt32(count)))
  }
}

/// A protobuf message that is decoded without a schema.
struct ProtobufMessage {
  private(set) var integers: [Int: UInt64] = [:]
  private(set) var bytes: [Int: [[UInt8]]] = [:]

  init(_ encoded: [UInt8]) {
    var input = encoded.span
    while let tag = try? input.readTag() {
      if tag.wire == .varint {
        integers[tag.number] = try? input.readVarint()
      } else if let value = try? input.readFieldBytes(tag.wire) {
        bytes[tag.number, default: []].append(value)
      }
    }
  }

  subscript(field: Int) -> [ProtobufMessage] { bytes[field, default: []].map(ProtobufMessage.init) }

  /// Returns the keys of the `KeyValue` messages in a repeated field.
  func keys(in field: Int = 2) -> [String] {
    self[field].map { String(decoding: $0.bytes[1]?.first ?? [], as: UTF8.self) }
  }
}

func field(_ number: Int, _ bytes: [UInt8]) -> [UInt8] {
  var output: [UInt8] = []
  output.append(element: number, bytes)
  return output
}

func field(_ number: Int, text: String) -> [UInt8] { field(number, Array(text.utf8)) }

func field(_ number: Int, integer: Int) -> [UInt8] {
  var output: [UInt8] = []
  output.append(field: number, UInt64(integer))
  return output
}
