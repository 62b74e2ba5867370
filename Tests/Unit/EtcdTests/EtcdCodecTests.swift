import RoostEtcd
import RoostStore
import RoostWire
import TestSupport
import Testing

/// Tests the etcd gRPC API at the wire level.
@Suite struct EtcdCodecTests {
  /// The headers and messages received on one stream.
  private struct StreamResponse: Equatable {
    var fields: [String] = []
    var messages: [[UInt8]] = []
    var isFinished = false
  }

  private var server = CodecTestServer(codec: EtcdCodec())
  private var decoder = HeaderDecoder(maxListSize: 1 << 16)
  private var responses: [UInt32: StreamResponse] = [:]

  init() {
    server.cluster = .example
    exchange(HTTP2Connection.preface + Self.frame(4, 0, 0, []))
  }

  private static func frame(
    _ kind: UInt8,
    _ flags: UInt8,
    _ stream: UInt32,
    _ payload: [UInt8]
  ) -> [UInt8] {
    let length = payload.count
    return [UInt8(length >> 16), UInt8(length >> 8 & 255), UInt8(length & 255), kind, flags, 0, 0]
      + [UInt8(stream >> 8), UInt8(stream & 255)] + payload
  }

  private mutating func exchange(_ bytes: [UInt8]) { parseFrames(server.exchange(bytes)) }

  private mutating func parseFrames(_ bytes: [UInt8]) {
    var offset = 0
    while offset < bytes.count {
      let length = Int(bytes[offset]) << 16 | Int(bytes[offset + 1]) << 8 | Int(bytes[offset + 2])
      let stream = UInt32(bytes[offset + 7]) << 8 | UInt32(bytes[offset + 8])
      let payload = Array(bytes[(offset + 9)..<(offset + 9 + length)])
      switch bytes[offset + 3] {
      case 0:
        responses[stream, default: StreamResponse()].messages.append(Array(payload.dropFirst(5)))
      case 1:
        let fields = (try? decoder.decode(payload.span)) ?? []
        responses[stream, default: StreamResponse()].fields += fields.map {
          String(decoding: $0.name + [58] + $0.value, as: UTF8.self)
        }
      default: break
      }
      if bytes[offset + 3] < 2, bytes[offset + 4] & 1 == 1 { responses[stream]?.isFinished = true }
      offset += 9 + length
    }
  }

  /// Starts a call with a single message and returns the response received so far.
  private mutating func call(
    _ path: String,
    on stream: UInt32,
    endStream: Bool = true,
    _ message: (inout [UInt8]) -> Void
  ) -> StreamResponse? {
    var block: [UInt8] = []
    for (name, value) in [
      (":method", "POST"), (":path", path), ("content-type", "application/grpc"),
      ("grpc-timeout", "5S"),
    ] {
      block.append(header: name, value.utf8)
    }
    var body: [UInt8] = []
    body.appendMessage(message)
    exchange(Self.frame(1, 4, stream, block) + Self.frame(0, endStream ? 1 : 0, stream, body))
    return responses[stream]
  }

  // Invariants: I10.
  @Test mutating func putResponseMatchesEtcd() {
    let response = call("/etcdserverpb.KV/Put", on: 1) { output in
      output.append(field: 1, "a")
      output.append(field: 2, "1")
    }
    // The revision is the only nonzero header field in this setup.
    #expect(response?.messages == [[0x0A, 0x02, 0x18, 0x02]])
    #expect(
      response?.fields == [
        ":status:200", "content-type:application/grpc", "grpc-status:0", "grpc-message:",
      ]
    )
    #expect(response?.isFinished == true)
  }

  // Invariants: I10.
  @Test mutating func failureSendsTrailersOnlyResponse() {
    let response = call("/etcdserverpb.Lease/LeaseRevoke", on: 1) {
      $0.append(field: 1, 77 as UInt64)
    }
    #expect(
      response?.fields == [
        ":status:200", "content-type:application/grpc", "grpc-status:5",
        "grpc-message:etcdserver: requested lease not found",
      ]
    )
    #expect(response?.messages == [] && response?.isFinished == true)
  }

  @Test mutating func unknownMethodReturnsUnimplemented() {
    let response = call("/etcdserverpb.KV/Nothing", on: 1) { _ in }
    #expect(response?.fields.contains("grpc-status:12") == true)
    #expect(
      response?.fields.last == "grpc-message:unknown method Nothing for service etcdserverpb.KV"
    )
  }

  @Test mutating func watchSendsHeadersBeforeFirstEvent() {
    let response = call("/etcdserverpb.Watch/Watch", on: 1, endStream: false) { output in
      output.append(message: 1) { $0.append(field: 1, "a") }
    }
    #expect(response?.fields == [":status:200", "content-type:application/grpc"])
    #expect(response?.messages.count == 1 && response?.isFinished == false)
    server.put("b", "1")
    server.put("a", "1")
    server.advanceTime(.milliseconds(1))
    exchange([])
    #expect(responses[1]?.messages.count == 2)
    // The open watch must not block another call on the same connection.
    let rangeResponse = call("/etcdserverpb.KV/Range", on: 3) { $0.append(field: 1, "a") }
    #expect(rangeResponse?.messages.first?.suffix(2) == [0x20, 0x01])
  }

  /// Regression test for an overflow when the reader requested `limit + 1` keys.
  @Test mutating func maxRangeLimitDoesNotOverflow() {
    server.put("a", "1")
    let response = call("/etcdserverpb.KV/Range", on: 1) { output in
      output.append(field: 1, "a")
      output.append(field: 2, "b")
      output.append(field: 3, UInt64(Int64.max))
    }
    #expect(response?.fields.contains("grpc-status:0") == true)
    #expect(response?.messages.first?.suffix(2) == [0x20, 0x01])
  }

  /// Regression test for a second message overwriting the state of an in-flight unary call.
  @Test mutating func unaryCallIgnoresExtraMessages() {
    var messages: [UInt8] = []
    messages.appendMessage { output in
      output.append(field: 1, 1 as UInt64)
      output.append(field: 3, 1 as UInt64)
    }
    messages.appendMessage { _ in }
    _ = call("/etcdserverpb.KV/Range", on: 1) { $0.append(field: 1, "a") }
    var block: [UInt8] = []
    for (name, value) in [
      (":method", "POST"), (":path", "/etcdserverpb.Maintenance/Alarm"),
      ("content-type", "application/grpc"),
    ] {
      block.append(header: name, value.utf8)
    }
    exchange(Self.frame(1, 4, 3, block) + Self.frame(0, 1, 3, messages))
    server.advanceTime(.milliseconds(1))
    exchange([])
    #expect(responses[3]?.messages.count == 1)
    #expect(responses[3]?.fields.filter { $0 == "grpc-status:0" }.count == 1)
  }

  @Test mutating func rejectsOversizedMessage() {
    var block: [UInt8] = []
    for (name, value) in [
      (":method", "POST"), (":path", "/etcdserverpb.KV/Put"), ("content-type", "application/grpc"),
    ] {
      block.append(header: name, value.utf8)
    }
    exchange(Self.frame(1, 4, 1, block) + Self.frame(0, 0, 1, [0, 0, 0x30, 0, 0]))
    #expect(responses[1]?.fields.contains("grpc-status:8") == true)
  }
}
