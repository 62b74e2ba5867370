import TestSupport
import RoostBase
import RoostEtcd
import RoostServer
import RoostWire
import Foundation
import Testing

/// Every way in asks who is there and what he may: each kind of frame, each path of HTTP, each method of etcd's API.
///
/// What is not in the tables fails, so whoever adds a way in has to say what it needs.
@Suite struct DoorTests {
  /// What a user needs for something.
  enum Need: Equatable {
    case rule(String)
    /// To be a user.
    case any
    /// Nothing: anybody gets an answer.
    case nothing
    /// A member's connection.
    case member
  }

  /// A cluster of one that checks rights, and connections to it.
  private struct House {
    var lone = LoneServer()
    private let owner: ConnectionID

    init() throws {
      let id = lone.server.didAccept(from: .dataDirectory)
      owner = try #require(id)
      lone.receive(Hello(role: .client, cluster: .zero).encoded(), on: owner)
      for _ in 0..<20 { lone.turn(after: .milliseconds(100)) }
      try change(.setAuthEnabled(true, first: Credential(token: "first")))
    }

    private var number: UInt64 = 0
    private var hasToken = false
    private var count: UInt8 = 0

    mutating func change(_ change: UserChange) throws {
      number += 1
      let identity = RequestIdentity.oneShot(
        OneShotID(high: 5, low: number),
        expiry: ClusterTime(lone.server.clusterTime.rawValue + 30_000_000_000)
      )
      let reply = try ask(.request, Request(identity, .user(change)).encoded(), on: owner)
      let isDone = if case .failure = try Reply(decodingAll: reply) { false } else { true }
      try #require(isDone, "\(change): \(reply)")
    }

    /// Makes a user whose token is `token`.
    mutating func set(_ rules: [String]) throws {
      let name = Array("anna".utf8)
      try change(.set(name, rules.compactMap { UserRule($0) }))
      guard !hasToken else { return }
      hasToken = true
      try change(.addToken(user: name, label: [1], ttl: 0, Credential(token: "token")))
    }

    /// Sends a frame, and answers the body of the reply.
    mutating func ask(_ kind: FrameKind, _ body: [UInt8], on id: ConnectionID) throws -> [UInt8] {
      _ = lone.takeSent(on: id)
      var (bytes, body): ([UInt8], [UInt8]) = ([], body)
      // No request is sent twice: the second would get the answer to the first.
      count += 1
      if kind == .request { body[9] = count }
      bytes.appendFrame(kind, correlationID: 9) { $0 += body }
      lone.receive(bytes, on: id)
      for _ in 0..<4 { lone.turn() }
      let sent = lone.takeSent(on: id)
      var rest = sent.span
      while let header = try FrameHeader.next(in: &rest, bodyLimit: FrameHeader.bodyLimit) {
        let body = try rest.readBytes(header.bodyByteCount)
        if header.kind == .reply, header.correlationID == 9 { return body }
      }
      return []
    }

    mutating func client(
      showing token: String?,
      from source: ConnectionSource = .loopback
    ) throws
      -> ConnectionID
    {
      let opened = lone.client(from: source)
      let id = try #require(opened)
      if let token { _ = try ask(.authenticate, Array(token.utf8), on: id) }
      return id
    }

    /// Asks over HTTP, and answers the status code.
    mutating func get(_ request: String, _ body: String, _ token: String?) throws -> Int {
      let opened = lone.server.didAccept(from: .loopback)
      let id = try #require(opened)
      let field = token.map { "Authorization: Bearer \($0)\r\n" } ?? ""
      let head =
        "\(request) HTTP/1.1\r\nHost: localhost\r\n\(field)Content-Length: \(body.utf8.count)"
      lone.receive(Array("\(head)\r\n\r\n\(body)".utf8), on: id)
      for _ in 0..<200 where lone.sent[id]?.isEmpty ?? true { lone.turn(after: .milliseconds(5)) }
      let answer = String(decoding: lone.takeSent(on: id), as: UTF8.self).split(separator: " ")
      return try #require(
        answer.count > 1 ? Int(answer[1]) : nil,
        "\(request) \(token ?? ""): \(lone.closed.contains(id)) \(lone.lines.suffix(3))"
      )
    }
  }

  private static func bytes(_ text: String) -> [UInt8] { Array(text.utf8) }

  /// Bodies are examples; what single commands and queries need is in `RightsTests`.
  private static let frames: [FrameKind: (need: Need, body: [UInt8])] = [
    .request: (
      .rule("write a"),
      Request(
        .oneShot(OneShotID(high: 6, low: 1), expiry: ClusterTime(20_000_000_000)),
        .operation(.put(Put(key: bytes("a"), value: [])))
      ).encoded()
    ),
    .query: (
      .rule("read a"), [ReadLevel.linearizable.rawValue] + Query.get(Get(key: [97])).encoded()
    ),
    .status: (.rule("look"), []),
    .watch: (.rule("read a"), WatchRequest(watch: 1, range: KeyRange(prefix: [97])).encoded()),
    // These concern what the connection itself has begun.
    .cancelWatch: (.nothing, [1, 0, 0, 0, 0, 0, 0, 0]),
    .progress: (.nothing, []),
    .authenticate: (.nothing, bytes("token")),
    .admin: (.rule("admin"), AdminRequest.transferLeadership(NodeID(1)).encoded()),
    .backup: (.rule("admin"), BackupRequest.begin.encoded()),
    .clusterStatus: (.rule("look"), []),
    .reply: (.member, []), .event: (.member, []), .consensus: (.member, []),
    .forward: (.member, []), .forwardReply: (.member, []), .forwardAdmin: (.member, []),
    .bootstrap: (.member, []), .probe: (.member, []), .probeReply: (.member, []),
    .memberStatus: (.member, []), .memberStatusReply: (.member, []),
  ]

  // Invariants: U1.
  @Test func everyKindOfFrameAsks() throws {
    for number in UInt8.min...UInt8.max {
      guard let kind = FrameKind(rawValue: number) else { continue }
      let (need, body) = try #require(Self.frames[kind], "frame \(kind) is not in the table")
      var house = try House()
      let stranger = try house.client(showing: nil)
      let refusal = try house.ask(kind, body, on: stranger)
      switch need {
      case .member:
        #expect(house.lone.closed.contains(stranger), "\(kind) on a client's connection")
      case .nothing: #expect(code(refusal) == nil, "\(kind)")
      case .any, .rule: #expect(code(refusal) == .notAuthenticated, "\(kind)")
      }
      guard case .rule(let rule) = need else { continue }
      try house.set(["write other/", "lock", "limit watches 5"])
      let anna = try house.client(showing: "token")
      #expect(try code(house.ask(kind, body, on: anna)) == .permissionDenied, "\(kind)")
      try house.set([rule])
      let reply = try house.ask(kind, body, on: anna)
      #expect(!reply.isEmpty && code(reply) == nil, "\(kind): \(reply)")
    }
  }

  @Test func scriptLoadCountsTowardUserRateLimit() throws {
    var house = try House()
    try house.set(["write redis/", "limit bytes 1000"])
    let accepted = house.lone.server.didAccept(from: .loopback)
    let id = try #require(accepted)
    let padding = String(repeating: " ", count: 5000)
    let loads = (0..<10).map { "SCRIPT LOAD 'return \($0)\(padding)'" }
    for line in ["AUTH token"] + loads {
      house.lone.receive(Array("\(line)\r\n".utf8), on: id)
      for _ in 0..<8 { house.lone.turn() }
    }
    #expect(house.lone.server.status()[.keys] == 1)
  }

  private func code(_ reply: [UInt8]) -> ErrorCode? {
    // The status of a cluster of one begins like a failure.
    guard (try? ClusterStatus(decodingAll: reply)) == nil,
      case .failure(let failure)? = try? Reply(decodingAll: reply)
    else { return nil }
    return failure.code
  }

  /// By what stands in the router.
  private static let paths: [String: (need: Need, request: String)] = [
    "/v1/keys/": (.rule("read a"), "GET /v1/keys/a"),
    "/v1/watch/": (.rule("read a"), "GET /v1/watch/a"),
    "/v1/locks/": (.rule("lock a"), "GET /v1/locks/a"),
    "/v1/leases/": (.any, "GET /v1/leases/5"),
    "/v3/": (.nothing, "POST /v3/auth/status"),
    "/v1/txn": (.rule("write a"), "POST /v1/txn"),
    "/v1/leases": (.any, "POST /v1/leases?ttl=10s"),
    "/": (.nothing, "GET /"),
    "/livez": (.nothing, "GET /livez"),
    "/readyz": (.nothing, "GET /readyz"),
    "/health": (.nothing, "GET /health"),
    "/version": (.nothing, "GET /version"),
    "/metrics": (.rule("look"), "GET /metrics"),
    "/v1/status": (.rule("look"), "GET /v1/status"),
    "/v1/members": (.rule("look"), "GET /v1/members"),
    "/v1/live": (.rule("look"), "GET /v1/live"),
    "/v1/locks": (.rule("look"), "GET /v1/locks"),
    "/v1/sessions": (.rule("look"), "GET /v1/sessions"),
  ]

  // Invariants: U1.
  @Test func everyPathOfHTTPAsks() throws {
    let source = try [
      "Sources/Frontends/HTTP/HTTPRouter.swift", "Sources/Frontends/Etcd/Frontend+Etcd.swift",
    ]
    .map { try String(contentsOf: repositoryRoot.appending(path: $0), encoding: .utf8) }.joined()
    let known = Set(source.matches(of: #/"(/[a-z0-9/]*)"/#).map { String($0.output.1) })
    #expect(known == Set(Self.paths.keys))
    for (path, (need, request)) in Self.paths {
      let body = path == "/v1/txn" ? #"{"then":["put a 1"]}"# : ""
      try check(need, request, body)
    }
  }

  private func check(_ need: Need, _ request: String, _ body: String) throws {
    var house = try House()
    let stranger = try house.get(request, body, nil)
    #expect((stranger == 401) == (need != .nothing), "\(request): \(stranger)")
    #expect(try house.get(request, body, "guessed") == stranger, "\(request)")
    guard case .rule(let rule) = need else { return }
    try house.set(["write other/", "lock other", "limit watches 5"])
    #expect(try house.get(request, body, "token") == 403, "\(request)")
    try house.set([rule])
    let answer = try house.get(request, body, "token")
    #expect(![401, 403].contains(answer), "\(request): \(answer)")
  }

  private static let methods: [EtcdMethod: (need: Need, path: String, body: String)] = [
    .range: (.rule("read a"), "kv/range", #"{"key":"YQ=="}"#),
    .put: (.rule("write a"), "kv/put", #"{"key":"YQ==","value":"YQ=="}"#),
    .deleteRange: (.rule("write a"), "kv/deleterange", #"{"key":"YQ=="}"#),
    .transaction: (
      .rule("write a"), "kv/txn", #"{"success":[{"requestPut":{"key":"YQ==","value":"YQ=="}}]}"#
    ),
    .compact: (.rule("write"), "kv/compaction", #"{"revision":1}"#),
    .watch: (.rule("read a"), "watch", #"{"createRequest":{"key":"YQ=="}}"#),
    .grantLease: (.any, "lease/grant", #"{"TTL":10}"#),
    .revokeLease: (.any, "lease/revoke", #"{"ID":5}"#),
    .keepLeaseAlive: (.any, "lease/keepalive", #"{"ID":5}"#),
    .leaseTimeToLive: (.any, "lease/timetolive", #"{"ID":5}"#),
    .leases: (.rule("look"), "lease/leases", "{}"),
    .members: (.rule("look"), "cluster/member/list", "{}"),
    .alarm: (.rule("look"), "maintenance/alarm", "{}"),
    .status: (.rule("look"), "maintenance/status", "{}"),
    .defragment: (.nothing, "maintenance/defragment", "{}"),
    .hash: (.rule("read"), "maintenance/hash", "{}"),
    .hashOfKeys: (.rule("read"), "maintenance/hashkv", "{}"),
    .snapshot: (.rule("read"), "maintenance/snapshot", "{}"),
    .moveLeader: (.rule("admin"), "maintenance/transfer-leadership", #"{"targetID":1}"#),
    .authenticationStatus: (.nothing, "auth/status", "{}"),
    .authenticate: (.nothing, "auth/authenticate", #"{"name":"a","password":"b"}"#),
    .lock: (.rule("write a"), "lock/lock", #"{"name":"YQ==","lease":5}"#),
    .unlock: (.rule("write a"), "lock/unlock", #"{"key":"YQ=="}"#),
    .campaign: (.rule("write a"), "election/campaign", #"{"name":"YQ==","lease":5}"#),
    .proclaim: (
      .rule("write a"), "election/proclaim",
      #"{"leader":{"name":"YQ==","key":"YQ==","rev":1,"lease":5}}"#
    ),
    .leader: (.rule("read a"), "election/leader", #"{"name":"YQ=="}"#),
    .observe: (.rule("read a"), "election/observe", #"{"name":"YQ=="}"#),
    .resign: (
      .rule("write a"), "election/resign",
      #"{"leader":{"name":"YQ==","key":"YQ==","rev":1,"lease":5}}"#
    ),
  ]

  // Invariants: U1.
  @Test func everyMethodOfEtcdAsks() throws {
    for method in EtcdMethod.allCases where method != .health && method != .watchHealth {
      let (need, path, body) = try #require(Self.methods[method], "\(method) is not in the table")
      #expect(EtcdMethod(jsonPath: "/v3/\(path)") == method)
      // A stream says what is wrong in its body, behind a 200.
      guard !method.isStream else { continue }
      try check(need, "POST /v3/\(path)", body)
    }
  }

  // Invariants: U7.
  @Test func aTokenIsTakenWhereNobodyCanReadItAlone() throws {
    var house = try House()
    try house.set(["read a"])
    let body = [ReadLevel.linearizable.rawValue] + Query.get(Get(key: [97])).encoded()
    let far = try house.client(showing: "token", from: .network)
    #expect(try code(house.ask(.query, body, on: far)) == .notAuthenticated)
    let near = try house.client(showing: "token", from: .unixSocket)
    #expect(try code(house.ask(.query, body, on: near)) == nil)
    let opened = house.lone.server.didAccept(from: .network)
    let secured = try #require(opened)
    let certificate = PeerCertificate(commonName: "anna", canBeMember: false, hosts: [])
    house.lone.server.didSecure(secured, certificate)
    house.lone.receive(Hello(role: .client, cluster: .zero).encoded(), on: secured)
    house.lone.turn()
    #expect(try code(house.ask(.query, body, on: secured)) == nil, "a certificate names the user")
  }

  // Invariants: U8.
  @Test func aClientCantSayForWhomItAsks() throws {
    var house = try House()
    let id = try house.client(showing: nil)
    let request = Request(
      .oneShot(OneShotID(high: 6, low: 1), expiry: ClusterTime(20_000_000_000)),
      .operation(.put(Put(key: [97], value: [])))
    ).encoded()
    var claimed: [UInt8] = []
    Request.append(request.span, of: .owner, to: &claimed)
    #expect(try code(house.ask(.request, claimed, on: id)) == .malformed)
  }

  // Invariants: U6.
  @Test func whoSendsTooFastIsToldToWait() throws {
    var house = try House()
    try house.set(["read a", "limit requests 5", "limit watches 1"])
    let id = try house.client(showing: "token")
    let body = [ReadLevel.serializable.rawValue] + Query.get(Get(key: [97])).encoded()
    var codes: [ErrorCode?] = []
    for _ in 0..<20 { codes.append(try code(house.ask(.query, body, on: id))) }
    #expect(codes.prefix(5).allSatisfy { $0 == nil } && codes.last == .rateLimited, "\(codes)")
    house.lone.turn(after: .seconds(3))
    #expect(try code(house.ask(.query, body, on: id)) == nil)
    house.lone.turn(after: .seconds(3))
    let watch = { (number: UInt64) in
      WatchRequest(watch: number, range: KeyRange(prefix: [97])).encoded()
    }
    #expect(try code(house.ask(.watch, watch(1), on: id)) == nil)
    #expect(try code(house.ask(.watch, watch(2), on: id)) == .quotaExceeded)
  }

  // Invariants: U9.
  @Test func theAuditTrailTellsWhoDidWhatAndNoSecrets() throws {
    var house = try House()
    try house.set(["write a"])
    let id = try house.client(showing: "token")
    let (need, body) = try #require(Self.frames[.admin])
    #expect(need == .rule("admin"))
    _ = try house.ask(.admin, body, on: id)
    let lines = house.lone.audit
    #expect(lines.count == 4, "\(lines)")
    #expect(lines.contains { $0.contains(#""action":"set user","what":["anna","write a"]"#) })
    #expect(lines.last?.contains(#""user":"anna","action":"transfer leadership""#) == true)
    #expect(lines.last?.contains(#""outcome":"permissionDenied""#) == true)
    #expect(!lines.contains { $0.contains("token\"]") })
  }
}
