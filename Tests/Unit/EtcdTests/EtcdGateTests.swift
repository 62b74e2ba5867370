import RoostBase
import RoostCodec
import RoostEtcd
import RoostWire
import TestSupport
import Testing

/// Tests that gRPC requests are authenticated before their bodies are read.
@Suite struct EtcdGateTests {
  private var client = GRPCClient()

  init() { client.server.enableAuth(rules: ["write k"]) }

  @Test mutating func rejectsEveryNonPublicMethodWithoutToken() {
    for method in EtcdMethod.allCases
    where ![.authenticate, .health, .watchHealth, .snapshot].contains(method) {
      let trailers = client.call(method, field(1, text: "k")).trailers
      #expect(trailers == ["16", "etcdserver: invalid auth token"], "\(method)")
    }
    #expect(client.call(.snapshot).trailers == ["7", "etcdserver: permission denied"])
    #expect(client.server.requestCount == 0 && client.server.readLevels.isEmpty)
    #expect(client.call(.health).status == "0")
    client.token = "app"
    #expect(client.call(.put, field(1, text: "k")).status == "0")
  }

  @Test mutating func discardsRejectedBodyWithoutBuffering() {
    let id = client.start(.put, [])
    let frame = HTTP2Client.frame(0, stream: id, [UInt8](repeating: 0, count: 16_384))
    client.run()
    #expect(client[id].status == "16")
    // The codec consumes a partial frame instead of leaving it in the server's input buffer.
    var codec = client.server.codec
    var context = CodecContext(now: client.server.now, clusterTime: .zero, random: .init(seed: 1))
    var outbox = Outbox()
    var output = CodecOutput()
    let start = Array(frame.prefix(9000))
    #expect(codec.parse(start.span, context: &context, outbox: &outbox, into: &output) == 9000)
    client.send(start)
    client.send(Array(frame.dropFirst(9000)))
    #expect(client.maxHeldByteCount == 0)
    #expect(client.call(.health).status == "0")
  }

  @Test func removedNodeSendsGoAwayInsteadOfStartingCall() {
    var codec = client.server.codec
    var context = CodecContext(now: client.server.now, clusterTime: .zero, random: .init(seed: 1))
    context.node.service = .unavailable(.notMember, since: context.now, isDiskFull: false)
    var outbox = Outbox()
    var output = CodecOutput()
    let request = HTTP2Client.frame(1, flags: 5, stream: 1, [0x83])
    _ = codec.parse(request.span, context: &context, outbox: &outbox, into: &output)
    let goAway = HTTP2Client.frame(7, [127, 255, 255, 255, 0, 0, 0, 0])
    let ping = HTTP2Client.frame(6, [UInt8](repeating: 0, count: 8))
    let refusal = HTTP2Client.frame(3, stream: 1, [0, 0, 0, 7])
    var sent: [UInt8] = []
    _ = outbox.send { bytes, offset in
      sent += bytes[offset...]
      return bytes.count - offset
    }
    #expect(sent == goAway + ping + refusal && !output.shouldClose)
  }

  @Test mutating func loginChecksPasswordAndName() {
    func login(_ name: String, _ password: String) -> [UInt8] {
      field(1, text: name) + field(2, text: password)
    }
    let failure = ["3", "etcdserver: authentication failed, invalid user ID or password"]
    #expect(client.call(.authenticate, login("app", "wrong")).trailers == failure)
    #expect(client.server.readLevels.isEmpty)
    #expect(client.call(.authenticate, login("other", "app")).trailers == failure)
    let response = client.call(.authenticate, login("app", "app"))
    #expect(response.messages.first?.bytes[2] == [Array("app".utf8)])
    let longName = String(repeating: "a", count: 2 << 10)
    #expect(client.call(.authenticate, login(longName, "app")).status == "8")
  }

  @Test mutating func loginWaitsForLeaderIfUserTableCannotBeConfirmed() {
    client.server.nextGateFailure = .noQuorum
    let response = client.call(.authenticate, field(1, text: "app") + field(2, text: "wrong"))
    #expect(response.status == "3" && client.server.readLevels == [.linearizable])
  }

  @Test mutating func chargesForIndexedHeaders() {
    let path = [0x44, 0x7F, 0xBE, 0x1D] + [UInt8](repeating: 0xFF, count: 3901)
    let type = [0x5F, 16] + Array("application/grpc".utf8)
    var frames = HTTP2Client.frame(1, flags: 5, stream: 1, [0x83] + path + type)
    for index in UInt32(1)...500 {
      frames += HTTP2Client.frame(1, flags: 5, stream: 2 * index + 1, [0x83, 0xBE, 0xBF])
    }
    var context = CodecContext(now: client.server.now, clusterTime: .zero, random: .init(seed: 1))
    var codec = client.server.codec
    var outbox = Outbox()
    var output = CodecOutput()
    var callCount = 0
    while !frames.isEmpty, callCount < 100 {
      context.budget = WorkBudget(limit: 1 << 18)
      let input = frames
      frames.removeFirst(codec.parse(input.span, context: &context, outbox: &outbox, into: &output))
      callCount += 1
    }
    // The requests take 12 bytes each on the wire, but 4 KB after decoding.
    #expect((10..<100).contains(callCount) && outbox.pendingByteCount < 200_000)
  }
}
