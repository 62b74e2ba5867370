import RoostBase
@testable import RoostStore
import RoostWire
import TestSupport
import Testing

extension CodecTestServer {
  /// Applies a native protocol request, using `identity` as its request ID.
  mutating func applyNativeRequest(_ command: Command, as identity: RequestIdentity) {
    var payload: [UInt8] = []
    RequestBatch.append(Request(identity, command), to: &payload)
    var output = AppliedOutput()
    let index = LogIndex(state.appliedIndex.rawValue + 1)
    state.apply(payload, at: index, time: ClusterTime(now.nanoseconds), into: &output)
  }
}

@Suite struct HTTPBoundaryTests {
  private static let key = "Idempotency-Key: 123e4567-e89b-12d3-a456-426614174000"
  private static let boundaries: [UInt64] = [
    0, 1, 1 << 16, 1 << 31, 1 << 32, UInt64.max / 1_000_000 + 1, 1 << 63 - 1, 1 << 63, .max - 1,
    .max,
  ]
  private static let validNumbers = boundaries.map { String($0) }
  private static let invalidNumbers = [
    "18446744073709551616", "-9223372036854775809", "1e999", "nan", ".", "1.0001",
  ]
  private static let numbers = validNumbers + invalidNumbers + ["", "-1", "\(Int64.min)"]

  /// Request templates in which `$` is a placeholder for a number.
  ///
  /// Any text after `|` is a header field.
  private static let numericRequests = [
    "GET /v1/keys/a?revision=$", "GET /v1/keys?revision=$", "GET /v1/keys?limit=$",
    "GET /v1/tree?limit=$", "PUT /v1/keys/a?lease=$",
    "PUT /v1/keys/a?lock=held&fence=$", "DELETE /v1/keys/a?lock=held&fence=$",
    "PUT /v1/keys/a|If-Match: $", "DELETE /v1/keys/a|If-Match: \"$\"",
    "PUT /v1/keys/a|If-None-Match: $", "PUT /v1/keys/a|Idempotency-Key: $",
    "PUT /v1/keys/a|Content-Length: $0000001000000000", "GET /v1/watch?startRevision=$",
    "GET /v1/watch|Last-Event-ID: $", "GET /v1/leases/$", "PUT /v1/leases/$",
    "DELETE /v1/leases/$", "PUT /v1/locks/held?fence=$", "DELETE /v1/locks/held?fence=$",
    "GET /v1/locks?limit=$", "GET /v1/sessions?limit=$", "GET /v1/sessions?after=$",
    #"if {"check":"version","key":"a","operator":"less","number":"$"}"#,
    #"if {"check":"createRevision","key":"a","operator":"less","number":"$"}"#,
    #"if {"check":"revision","key":"a","operator":"less","number":"$"}"#,
    #"if {"check":"lease","key":"a","operator":"less","lease":"$"}"#,
    #"if {"check":"count","prefix":"a","operator":"less","number":"$"}"#,
    #"if {"check":"lock","lock":"held","fence":"$"}"#,
    #"then {"op":"increment","key":"a","amount":$}"#,
    #"then {"op":"increment","key":"a/b","amount":$}"#,
  ]

  /// Replaces `$` in `template` with `value`, sends the request, and returns the HTTP status code.
  ///
  /// The request goes to a copy of `server`. A template that starts with a lowercase letter is sent
  /// as a transaction with one step.
  private func status(_ template: String, _ value: String, _ server: CodecTestServer) -> Int {
    var server = server
    let request = template.split(separator: "$", omittingEmptySubsequences: false)
      .joined(separator: value)
    let status: String
    if request.first?.isLowercase == true {
      let parts = request.split(separator: " ", maxSplits: 1)
      status =
        server.sendRequest("POST /v1/txn", body: "{\"\(parts[0])\":[\(parts[1])]}").status
    } else {
      let parts = request.split(separator: "|").map(String.init)
      status = server.sendRequest(parts[0], Array(parts.dropFirst())).status
    }
    // Exercise any watch or timer that the request created.
    server.put("a", "1")
    server.advanceTime(.seconds(1))
    return Int(status.prefix(3)) ?? 0
  }

  @Test func paginatesLocksWithMaximumLengthNames() {
    var server = CodecTestServer(routes: [])
    let names = ["a", "b", "c"].map {
      String(repeating: $0, count: CommandLimits.lockNameByteCount)
    }
    for name in names { #expect(server.sendRequest("POST /v1/locks/\(name)").status == "200 OK") }
    for (cursor, expected) in zip(["a"] + names, names) {
      let page = server.sendRequest("GET /v1/locks?limit=1&after=\(cursor)")
      #expect(names.filter { page.body.contains($0) } == [expected])
    }
  }

  @Test(.slow, arguments: [false, true]) func handlesBoundaryNumbers(isRestored: Bool) {
    let server = CodecTestServer.withExtremeValues(isRestored: isRestored)
    for request in Self.numericRequests {
      for number in Self.numbers {
        let expected = Self.invalidNumbers.contains(number) ? 400..<500 : 200..<500
        #expect(expected.contains(status(request, number, server)), "\(request): \(number)")
      }
    }
  }

  @Test(arguments: [
    "PUT /v1/keys/a?ttl=$", "POST /v1/leases?ttl=$", "POST /v1/locks/a?ttl=$",
    "POST /v1/locks/held?wait=$", "POST /v1/locks/retried?ttl=$|\(key)",
  ])
  func rejectsOutOfRangeDurations(request: String) {
    var server = CodecTestServer.withExtremeValues(isRestored: true)
    #expect(server.sendRequest("POST /v1/locks/retried?ttl=30s", Self.key).status == "200 OK")
    let large = Self.validNumbers[5...] + Self.invalidNumbers + ["18446744073709551.999", "-1"]
    let durations = large.flatMap { number in ["", "ms", "m", "h", "d"].map { number + $0 } }
    // A duration that parses is first compared with that of the key's earlier request.
    let expected = request.hasSuffix(Self.key) ? [400, 422] : [400]
    for duration in durations + ["36526d", "999999d"] {
      #expect(expected.contains(status(request, duration, server)), "\(duration)")
    }
  }

  @Test(
    .slow,
    arguments: [
      "GET /v1/keys/$", "PUT /v1/keys/$", "DELETE /v1/keys/$", "GET /v1/keys?prefix=$",
      "GET /v1/keys?prefix=a&after=$", "GET /v1/tree?prefix=$",
      "GET /v1/tree?prefix=a&delimiter=z&after=$", "GET /v1/tree?delimiter=$",
      "PUT /v1/keys/a?fence=1&lock=$", "GET /v1/watch?prefix=$", "GET /v1/watch?key=$",
      "GET /v1/locks/$", "POST /v1/locks/$", "DELETE /v1/holders/$", "GET /v1/locks?after=$",
      "POST /v1/locks/a?label=$", "POST /v1/locks/a|User-Agent: $",
      "GET /v1/keys/a|Authorization: $", #"if {"check":"present","key":"$"}"#,
      #"if {"check":"lock","lock":"$","fence":"1"}"#,
      #"if {"check":"count","prefix":"$","number":1}"#,
      #"if {"check":"value","key":"a","value":"$"}"#, #"then {"op":"put","key":"$","value":"1"}"#,
      #"then {"op":"deletePrefix","prefix":"$"}"#, #"then {"op":"list","prefix":"$"}"#,
      #"then {"op":"append","key":"a","value":"$"}"#, "GET /v1/entries/$",
      "GET /v1/search?prefix=$",
    ]
  )
  func handlesBoundaryLengths(request: String) {
    let server = CodecTestServer.withExtremeValues(isRestored: false)
    for length in [0, 257, 1024, 1025, 8192, 8194, 65_536] {
      let value = String(repeating: "z", count: length)
      #expect((200..<500).contains(status(request, value, server)), "\(length)")
    }
  }

  @Test(arguments: [(256, "200 OK"), (257, "400 Bad Request")])
  func rejectsLockLabelOverLimit(length: Int, expected: String) {
    var server = CodecTestServer()
    let label = String(repeating: "z", count: length)
    #expect(server.sendRequest("POST /v1/locks/a?label=\(label)").status == expected)
  }

  // Invariants: G6.
  @Test func onlyWatchWithStartRevisionKeepsWaitingForLeader() {
    var server = CodecTestServer()
    server.nextWatchFailure = .noQuorum
    #expect(server.sendRequest("GET /v1/watch").status == "503 Service Unavailable")
    server.nextWatchFailure = .noQuorum
    // An immediate retry would keep the connection of a client that has left.
    #expect(server.sendRequest("GET /v1/watch?startRevision=2").status == "")
    #expect(server.wait(.milliseconds(100)).contains("id: 1"))
  }

  @Test func rejectsLockReleaseWhenSequenceNumbersAreExhausted() {
    var server = CodecTestServer()
    server.run(.openSession(OpenSession(ttl: 10_000)))
    let last = SequenceNumber(.max)
    var acquire = Acquire([Acquire.Target([97], .exclusive)], wait: 0)
    acquire.hasDedicatedSession = true
    server.applyNativeRequest(
      .acquire(acquire),
      as: .session(SessionID(server.state.sessions.id(ofSlot: 0)), last, firstIncomplete: last)
    )
    #expect(server.sendRequest("DELETE /v1/locks/a?fence=1").status == "409 Conflict")
    #expect(server.sendRequest("GET /v1/locks/a").body.contains("\"holderCount\":1"))
  }

  @Test func statusAcceptsCertificateExpiringInYear9999() {
    var server = CodecTestServer()
    var nodes = server.cluster.nodes
    nodes[0][.certificateExpiry] = 253_402_300_799
    server.cluster = ClusterStatus(responder: NodeID(1), nodes: nodes)
    let (status, body) = server.sendRequest("GET /v1/status")
    #expect(status == "200 OK" && !body.contains("certificateExpiry"))
  }

  @Test func repeatedWatchRequestTimesOutWithoutReply() {
    var server = CodecTestServer()
    server.nextWatchFailure = .noQuorum
    #expect(server.sendRequest("GET /v1/watch?startRevision=2").status == "")
    server.dropsRequests = true
    #expect(server.wait(.milliseconds(100)).isEmpty)
    #expect(server.wait(.seconds(11)).contains("504"))
  }
}
