import RoostBase
import RoostCodec
import RoostEtcd
import RoostWire
import TestSupport
import Testing

@Suite struct EtcdBoundaryTests {
  /// A request message, or a message nested in one.
  struct Message: Sendable {
    let method: EtcdMethod
    /// The field numbers that lead from the request to this message.
    var path: [Int] = []
    /// Valid fields that precede the field under test.
    var base: [UInt8] = []
    var integerFields: [Int] = []
    var bytesFields: [Int] = []

    func request(adding field: [UInt8] = []) -> [UInt8] {
      path.reversed().reduce(base + field) { EtcdBoundaryTests.field($1, $0) }
    }
  }

  private static let boundaryValues: [UInt64] = [
    0, 1, 2, 1 << 16, 1 << 31, 1 << 32, 9_000_000_000, 1 << 63 - 1, 1 << 63, .max,
  ]
  private static let key = field(1, [97])

  private static let messages: [Message] = {
    var messages = [
      Message(method: .compact, base: [8, 2], integerFields: [1, 2]),
      Message(
        method: .watch,
        path: [1],
        base: key,
        integerFields: Array(3...8),
        bytesFields: [1, 2, 5]
      ),
      Message(method: .watch, path: [2], integerFields: [1]),
      Message(method: .authenticate, bytesFields: [1, 2]),
      Message(method: .proclaim, base: field(1, field(2, [97])), bytesFields: [2]),
    ]
    for base in [key, key + field(2, [0])] {
      for (fieldNumber, method) in [(1, EtcdMethod.range), (2, .put), (3, .deleteRange)] {
        let integerFields = Array(3...[13, 6, 3][fieldNumber - 1])
        for (method, path) in [(method, []), (.transaction, [2, 4, 2, fieldNumber])] {
          messages.append(
            Message(
              method: method,
              path: path,
              base: base,
              integerFields: integerFields,
              bytesFields: [1, 2]
            )
          )
        }
      }
    }
    for target in UInt8(0)...4 {
      let base = [16, target] + field(3, [97])
      messages.append(
        Message(
          method: .transaction,
          path: [1],
          base: base,
          integerFields: [1, 2, 4, 5, 6, 8],
          bytesFields: [3, 7, 64]
        )
      )
    }
    messages += [0, 1, 2].map {
      Message(method: .alarm, base: [8, $0, 24, 1], integerFields: [1, 2, 3])
    }
    messages += [
      EtcdMethod.grantLease, .revokeLease, .keepLeaseAlive, .leaseTimeToLive, .leases, .hashKV,
      .moveLeader, .members,
    ].map { Message(method: $0, integerFields: [1, 2]) }
    messages += [EtcdMethod.lock, .unlock, .campaign, .leader, .observe].map {
      Message(method: $0, base: field(1, [98]), integerFields: [2], bytesFields: [1, 3])
    }
    messages += [EtcdMethod.proclaim, .resign].map {
      Message(
        method: $0,
        path: [1],
        base: field(2, [97]),
        integerFields: [3, 4],
        bytesFields: [1, 2]
      )
    }
    return messages
  }()

  private static func field(_ fieldNumber: Int, _ value: [UInt8]) -> [UInt8] {
    var bytes: [UInt8] = []
    bytes.append(element: fieldNumber, value)
    return bytes
  }

  private static func frames(_ kind: UInt8, lastFlags: UInt8, _ payload: [UInt8]) -> [UInt8] {
    stride(from: 0, to: payload.count, by: 16_384).flatMap { start -> [UInt8] in
      let chunk = payload[start...].prefix(16_384)
      let flags = chunk.endIndex == payload.count ? lastFlags : 0
      return [0, UInt8(chunk.count >> 8), UInt8(chunk.count & 255), kind, flags, 0, 0, 0, 1] + chunk
    }
  }

  /// Makes a gRPC call on a copy of `server` and returns the raw response.
  private func call(_ path: String, _ message: [UInt8], _ server: CodecTestServer) -> String {
    var server = server
    server.reconnect(codec: EtcdCodec())
    var headers: [UInt8] = []
    headers.append(header: ":method", "POST".utf8)
    headers.append(header: ":path", path.utf8)
    headers.append(header: "content-type", "application/grpc".utf8)
    headers.append(header: "grpc-timeout", "99999999H".utf8)
    var body: [UInt8] = []
    body.appendMessage { $0 += message }
    _ = server.exchange(HTTP2Connection.preface + [0, 0, 0, 4, 0, 0, 0, 0, 0])
    let response = server.send(
      Self.frames(1, lastFlags: 4, headers) + Self.frames(0, lastFlags: 1, body)
    )
    // Exercise any watch or timer that the request created.
    server.put("a", "1")
    return response + server.wait(.seconds(1))
  }

  @Test(.slow, arguments: [false, true]) func handlesBoundaryValuesInEveryField(isRestored: Bool) {
    let server = CodecTestServer.withExtremeValues(isRestored: isRestored, routes: [.etcdGateway])
    for message in Self.messages {
      var fields: [[UInt8]] = []
      for fieldNumber in message.integerFields {
        for value in Self.boundaryValues {
          var field = [UInt8(fieldNumber << 3)]
          field.append(varint: value)
          fields.append(field)
        }
      }
      for fieldNumber in message.bytesFields where !isRestored {
        for length in [0, 8175, 8192, 8193, 65_536] {
          fields.append(Self.field(fieldNumber, [UInt8](repeating: 255, count: length)))
        }
      }
      for field in fields {
        let response = call(message.method.rawValue, message.request(adding: field), server)
        let expected = message.method.isServerStreaming ? "application/grpc" : "grpc-status"
        #expect(response.contains(expected), "\(message): \(field.prefix(11))")
      }
    }
  }

  /// An etcd call must fail if it receives a cached reply to a different kind of command.
  ///
  /// This can happen if a native client has already sent a request with the sequence number that
  /// the etcd connection uses next.
  @Test(arguments: [
    EtcdMethod.put, .deleteRange, .transaction, .compact, .grantLease, .revokeLease, .lock, .unlock,
    .campaign, .proclaim, .resign,
  ])
  func rejectsCachedReplyOfDifferentType(method: EtcdMethod) throws {
    let request = try #require(Self.messages.first { $0.method == method }).request()
    let now = Instant(nanoseconds: 1)
    var context = CodecContext(now: now, clusterTime: .zero, random: SplitMix64(seed: 1))
    var calls = EtcdCalls()
    var output = CodecOutput()
    calls.begin(1, method, for: nil, now: now)
    calls.handle(message: request.span, for: 1, &context, &output)
    let correlationID = try #require(output.requests.first).correlationID
    calls.handleReply(Reply.released.encoded().span, to: correlationID, &context, &output)
    guard case .end(_, let failure)? = calls.responses.first else {
      return #expect(Bool(false), "expected the call to fail")
    }
    #expect(failure?.code == .internalError)
  }

  @Test func rejectsOversizedTransactions() {
    let server = CodecTestServer(routes: [.etcdGateway])
    let path = EtcdMethod.transaction.rawValue
    let range = Self.field(2, Self.field(1, Self.key + Self.field(2, [0])))
    let nested = Message(method: .transaction, path: (0..<1000).flatMap { _ in [2, 4] })
    #expect(call(path, nested.request(), server).contains("too many operations"))
    #expect(call(path, (0...10_000).flatMap { _ in range }, server).contains("too many operations"))
  }

  @Test func unknownMethodErrorFitsInOneFrame() {
    let response = call(
      String(repeating: "%", count: 16_000),
      [],
      CodecTestServer(routes: [.etcdGateway])
    )
    #expect(response.contains("unknown method") && response.utf8.count < 16_384)
  }

  @Test(arguments: [
    ("lease/grant", #"{"TTL":9223372036854775808}"#), ("lease/grant", #"{"TTL":1e999}"#),
    ("kv/range", #"{"key":"YQ==","revision":"18446744073709551615"}"#),
    ("kv/range", #"{"key":"YQ==","sort_order":3}"#),
    ("kv/range", #"{"key":"YQ==","sort_target":5}"#),
    ("maintenance/transfer-leadership", #"{"targetID":-1}"#),
  ])
  func gatewayRejectsOutOfRangeNumbers(path: String, body: String) {
    var server = CodecTestServer(routes: [.etcdGateway])
    #expect(server.sendRequest("POST /v3/\(path)", body: body).status == "400 Bad Request")
  }

  @Test(arguments: ["EQUAL", "NOT_EQUAL"]) func comparesNegativeLeaseID(result: String) {
    var server = CodecTestServer.withExtremeValues(isRestored: false, routes: [.etcdGateway])
    let body =
      #"{"compare":[{"key":"bGVhc2Vk","target":"LEASE","result":"\#(result)","lease":-1}]}"#
    let response = server.sendRequest("POST /v3/kv/txn", body: body).body
    #expect(response.contains("\"succeeded\":true") == (result == "EQUAL"))
  }
}
