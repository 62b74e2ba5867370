import RoostEtcd
import RoostStore
import RoostWire
import TestSupport
import Testing

/// etcd's API over gRPC, as a client that knows nothing of Roost sees it on its connection.
@Suite struct EtcdCodecTests {
  /// What came back on one stream: header fields, messages, and how it ended.
  private struct Answer: Equatable {
    var fields: [String] = []
    var messages: [[UInt8]] = []
    var isOver = false
  }

  private var server = LoneServer(speaking: EtcdCodec())
  private var decoder = HeaderDecoder(listLimit: 1 << 16)
  private var answers: [UInt32: Answer] = [:]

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

  private mutating func exchange(_ bytes: [UInt8]) { read(server.exchange(bytes)) }

  private mutating func read(_ bytes: [UInt8]) {
    var place = 0
    while place < bytes.count {
      let length = Int(bytes[place]) << 16 | Int(bytes[place + 1]) << 8 | Int(bytes[place + 2])
      let stream = UInt32(bytes[place + 7]) << 8 | UInt32(bytes[place + 8])
      let payload = Array(bytes[(place + 9)..<(place + 9 + length)])
      switch bytes[place + 3] {
      case 0: answers[stream, default: Answer()].messages.append(Array(payload.dropFirst(5)))
      case 1:
        let fields = (try? decoder.decode(payload.span)) ?? []
        answers[stream, default: Answer()].fields += fields.map {
          String(decoding: $0.name + [58] + $0.value, as: UTF8.self)
        }
      default: break
      }
      if bytes[place + 3] < 2, bytes[place + 4] & 1 == 1 { answers[stream]?.isOver = true }
      place += 9 + length
    }
  }

  /// Begins a call, and sends its one message.
  private mutating func call(
    _ path: String,
    on stream: UInt32,
    isLast: Bool = true,
    _ message: (inout [UInt8]) -> Void
  ) -> Answer? {
    var block: [UInt8] = []
    for (name, value) in [
      (":method", "POST"), (":path", path), ("content-type", "application/grpc"),
      ("grpc-timeout", "5S"),
    ] {
      block.append(header: name, value.utf8)
    }
    var body: [UInt8] = []
    body.appendMessage(message)
    exchange(Self.frame(1, 4, stream, block) + Self.frame(0, isLast ? 1 : 0, stream, body))
    return answers[stream]
  }

  // Invariants: I10.
  @Test mutating func aPutIsAnsweredAsEtcdDoes() {
    let answer = call("/etcdserverpb.KV/Put", on: 1) { output in
      output.append(field: 1, "a")
      output.append(field: 2, "1")
    }
    // The header holds the revision and nothing else that is not 0 here.
    #expect(answer?.messages == [[0x0A, 0x02, 0x18, 0x02]])
    #expect(
      answer?.fields == [
        ":status:200", "content-type:application/grpc", "grpc-status:0", "grpc-message:",
      ]
    )
    #expect(answer?.isOver == true)
  }

  // Invariants: I10.
  @Test mutating func aFailureIsOneHeaderBlock() {
    let answer = call("/etcdserverpb.Lease/LeaseRevoke", on: 1) {
      $0.append(field: 1, 77 as UInt64)
    }
    #expect(
      answer?.fields == [
        ":status:200", "content-type:application/grpc", "grpc-status:5",
        "grpc-message:etcdserver: requested lease not found",
      ]
    )
    #expect(answer?.messages == [] && answer?.isOver == true)
  }

  @Test mutating func anUnknownMethodIsThatOfAnOlderServer() {
    let answer = call("/etcdserverpb.KV/Nothing", on: 1) { _ in }
    #expect(answer?.fields.contains("grpc-status:12") == true)
    #expect(
      answer?.fields.last == "grpc-message:unknown method Nothing for service etcdserverpb.KV"
    )
  }

  @Test mutating func aWatchIsOpenBeforeAnythingHappens() {
    let answer = call("/etcdserverpb.Watch/Watch", on: 1, isLast: false) { output in
      output.append(message: 1) { $0.append(field: 1, "a") }
    }
    #expect(answer?.fields == [":status:200", "content-type:application/grpc"])
    #expect(answer?.messages.count == 1 && answer?.isOver == false)
    server.put("b", "1")
    server.put("a", "1")
    server.pass(.milliseconds(1))
    exchange([])
    #expect(answers[1]?.messages.count == 2)
    // The next one on the same connection is not held up by it.
    let get = call("/etcdserverpb.KV/Range", on: 3) { $0.append(field: 1, "a") }
    #expect(get?.messages.first?.suffix(2) == [0x20, 0x01])
  }

  @Test mutating func aClientThatWritesMuchGetsASession() {
    for number in 0..<200 {
      let answer = call("/etcdserverpb.KV/Put", on: UInt32(2 * number + 1)) { output in
        output.append(field: 1, "k\(number)")
      }
      #expect(answer?.fields.contains("grpc-status:0") == true)
    }
    #expect(server.state.status.sessions == 1)
    #expect(server.state.status.oneShots < 70)
    #expect(server.state.status.keys == 200)
  }

  /// Such a limit once overflowed where one more key was asked for than the client wants.
  @Test mutating func theLargestLimitIsNone() {
    server.put("a", "1")
    let answer = call("/etcdserverpb.KV/Range", on: 1) { output in
      output.append(field: 1, "a")
      output.append(field: 2, "b")
      output.append(field: 3, UInt64(Int64.max))
    }
    #expect(answer?.fields.contains("grpc-status:0") == true)
    #expect(answer?.messages.first?.suffix(2) == [0x20, 0x01])
  }

  /// A second message once took the place of the first while that was at work.
  @Test mutating func aCallOfOneMessageTakesOne() {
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
    server.pass(.milliseconds(1))
    exchange([])
    #expect(answers[3]?.messages.count == 1)
    #expect(answers[3]?.fields.filter { $0 == "grpc-status:0" }.count == 1)
  }

  @Test mutating func aLongMessageIsRefused() {
    var block: [UInt8] = []
    for (name, value) in [
      (":method", "POST"), (":path", "/etcdserverpb.KV/Put"), ("content-type", "application/grpc"),
    ] {
      block.append(header: name, value.utf8)
    }
    exchange(Self.frame(1, 4, 1, block) + Self.frame(0, 0, 1, [0, 0, 0x30, 0, 0]))
    #expect(answers[1]?.fields.contains("grpc-status:8") == true)
  }
}
