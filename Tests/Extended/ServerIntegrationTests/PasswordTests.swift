import RoostBase
import RoostReplica
import RoostServer
import RoostStore
import RoostWire
import Testing

/// Tests logins with a password, through etcd's gateway and Redis.
@Suite struct PasswordTests {
  private var node: SingleNode

  init() throws {
    node = try SingleNode(users: ["app": ["write a"], "other": ["write b"]])
    try setPassword("secret", of: "app")
  }

  private mutating func setPassword(_ text: String, of user: String, iterations: UInt32 = 2) throws
  {
    let salt = PasswordSalt(Array(1...16), iterationCount: iterations)
    try node.run(.user(salt.change(settingPassword: Array(text.utf8), of: Array(user.utf8))))
  }

  private static func post(_ path: String, _ body: String, token: String? = nil) -> [UInt8] {
    let header = token.map { "Authorization: \($0)\r\n" } ?? ""
    let head = "POST /v3/\(path) HTTP/1.1\r\nHost: localhost\r\n\(header)"
    return Array("\(head)Content-Length: \(body.utf8.count)\r\n\r\n\(body)".utf8)
  }

  /// Sends a login on a new connection, without running a turn.
  private mutating func beginLogin(
    _ name: String,
    _ password: String,
    from address: String = "10.0.0.1",
    source: ConnectionSource = .loopback
  ) throws -> ConnectionID {
    let accepted = node.driver.server.didAccept(from: source, address: address)
    let id = try #require(accepted)
    let body = #"{"name":"\#(name)","password":"\#(password)"}"#
    node.driver.receive(Self.post("auth/authenticate", body), on: id)
    return id
  }

  /// Returns the response to a login, which is empty if it has to wait.
  private mutating func logIn(
    _ name: String,
    _ password: String,
    from address: String = "10.0.0.1"
  ) throws -> String {
    let id = try beginLogin(name, password, from: address)
    node.settle()
    return node.takeText(on: id)
  }

  private static func token(in response: String) -> String? {
    response.firstMatch(of: #/"token":"(\w+)"/#).map { String($0.output.1) }
  }

  private mutating func status(ofPut key: String, token: String) throws -> String {
    let id = try node.open(sending: "")
    node.driver.receive(Self.post("kv/put", #"{"key":"\#(key)"}"#, token: token), on: id)
    node.settle()
    return String(node.takeText(on: id).dropFirst(9).prefix(3))
  }

  @Test mutating func sharedPasswordGivesEachUserItsOwnToken() throws {
    try setPassword("secret", of: "other")
    let responses = [try logIn("app", "secret"), try logIn("other", "secret")]
    let tokens = responses.compactMap(Self.token)
    try #require(Set(tokens).count == 2)
    #expect(try status(ofPut: "YQ==", token: tokens[0]) == "200")
    #expect(try status(ofPut: "YQ==", token: tokens[1]) == "403")
    #expect(try status(ofPut: "YQ==", token: "secret") == "401")
    for (name, password) in [
      ("app", "wrong"), ("admin", "secret"), ("", "secret"), ("x", "secret"),
    ] {
      #expect(try logIn(name, password).contains("authentication failed"), "\(name)")
    }
    #expect(node.driver.auditLines.contains { $0.isRejection && $0.address == "10.0.0.1" })
  }

  @Test(arguments: [false, true])
  mutating func oldPasswordAndItsTokenEndWhenReplacedOrRevoked(revokes: Bool) throws {
    let response = try logIn("app", "secret")
    let token = try #require(Self.token(in: response))
    if revokes {
      try node.run(.user(.removeToken(user: Array("app".utf8), label: PasswordSalt.tokenLabel)))
    } else {
      try setPassword("new", of: "app")
    }
    #expect(try logIn("app", "secret").contains("authentication failed"))
    #expect(try status(ofPut: "YQ==", token: token) == "401")
    #expect(try logIn("app", "new").hasPrefix("HTTP/1.1 200") == !revokes)
  }

  @Test mutating func snapshotKeepsPasswordWithoutFastHash() throws {
    var encoder = StateEncoder(of: node.driver.server.replica.state)
    var decoder = StateDecoder(machine: OpaqueMachine())
    var bytes: [UInt8] = []
    while let chunk = encoder.nextChunk() {
      bytes += chunk
      try decoder.add(chunk)
    }
    #expect(
      !bytes.contains(Array("secret".utf8))
        && !bytes.contains(Credential(token: "secret").encoded())
    )
    let password = try decoder.finish().password(of: Array("app".utf8))
    #expect(password?.salt == PasswordSalt(Array(1...16), iterationCount: 2))
  }

  @Test mutating func slowHashTakesLittleOfEachTurnAndRunsOncePerFleet() throws {
    try setPassword("secret", of: "app", iterations: 2000)
    let writer = try node.connect(as: "other")
    var waiting = try (0..<10).map { _ in try beginLogin("app", "secret") }
    var turnCount = 0
    var maxWork = 0
    var replyCount = 0
    while !waiting.isEmpty, turnCount < 200 {
      node.driver.receive(.gets("b"), on: writer)
      node.driver.turn(after: .microseconds(100))
      turnCount += 1
      maxWork = max(maxWork, node.driver.server.turnWork)
      replyCount += try node.takeFrames(.reply, on: writer).count
      waiting = waiting.filter { Self.token(in: node.takeText(on: $0)) == nil }
    }
    #expect((10..<40).contains(turnCount) && replyCount == turnCount)
    #expect(maxWork < 600_000)
  }

  // Invariants: U11.
  @Test mutating func failuresDelayTheirAddressButNotTheirUser() throws {
    #expect(Self.token(in: try logIn("app", "secret")) != nil)
    for guess in 0..<5 { #expect(try logIn("app", "\(guess)").contains("authentication failed")) }
    let delayed = [try beginLogin("app", "wrong"), try beginLogin("app", "secret")]
    #expect(Self.token(in: try logIn("app", "secret", from: "10.0.0.2")) != nil)
    node.wait(seconds: 1)
    #expect(delayed.map { node.takeText(on: $0) } == ["", ""])
    node.wait(seconds: 3)
    let responses = delayed.map { node.takeText(on: $0) }
    #expect(responses[0].contains("authentication failed") && Self.token(in: responses[1]) != nil)
  }

  // Invariants: U11.
  @Test mutating func failuresDelayTheirWholeIPv6Network() throws {
    #expect(Self.token(in: try logIn("app", "secret")) != nil)
    for suffix in [":", ":1", ":1:2:3:4", "0:0:1::", ":2:0:0:1"] {
      #expect(try logIn("app", suffix, from: "2001:db8:" + suffix).contains("failed"))
    }
    for address in ["2001:db8:0:1::1", "2001::db8:1:2:3:4"] {
      #expect(Self.token(in: try logIn("app", "secret", from: address)) != nil)
    }
    #expect(try logIn("app", "secret", from: "2001:db8::9").isEmpty)
  }

  // Invariants: U11.
  @Test(arguments: [false, true])
  mutating func repeatedOldPasswordDelaysNoOtherLogin(clientsLeave: Bool) throws {
    try setPassword("new", of: "app", iterations: 600)
    try setPassword("secret", of: "other")
    for round in 0..<3 {
      let clients = try (0..<20).map { _ in try beginLogin("app", "secret") }
      for _ in 0..<2 { node.driver.turn(after: .microseconds(10)) }
      // Until the first of these logins has failed, each one that leaves may be a guess.
      let leavingCount = clientsLeave && round > 0 ? clients.count : 0
      for id in clients.prefix(leavingCount) {
        node.driver.server.didDisconnect(id, because: "reset")
      }
      node.settle()
      for id in clients.dropFirst(leavingCount) {
        #expect(node.takeText(on: id).contains("authentication failed"))
      }
      #expect(Self.token(in: try logIn("other", "secret")) != nil)
      #expect(Self.token(in: try logIn("app", "new")) != nil)
    }
    try setPassword("secret", of: "app")
    #expect(Self.token(in: try logIn("app", "secret")) != nil)
  }

  // Invariants: U11.
  @Test mutating func repeatedGuessRevealsNothing() throws {
    #expect(Self.token(in: try logIn("app", "secret")) != nil)
    #expect(try logIn("app", "old", from: "10.0.0.2").contains("authentication failed"))
    // Another address's old password counts as a guess.
    for guess in ["old", "1", "2", "3", "4"] {
      #expect(try logIn("app", guess).contains("authentication failed"))
    }
    for guess in ["old", "secret"] { #expect(try logIn("app", guess).isEmpty) }
  }

  @Test mutating func forgetsOldestOfManyFailedLogins() throws {
    for guess in 0..<4 { _ = try logIn("app", "\(guess)") }
    for host in 0..<1021 {
      let id = try beginLogin("app", "wrong", from: "10.1.\(host >> 8).\(host & 255)")
      node.settle()
      node.driver.server.didDisconnect(id, because: "reset")
    }
    // The fifth guess delays the address.
    for guess in ["1", "2", "3", "0"] { #expect(try logIn("app", guess).contains("failed")) }
    #expect(try logIn("app", "secret").isEmpty)
  }

  @Test mutating func delayedLoginOutlastsHandshakeTimeout() throws {
    for guess in 0..<9 { _ = try beginLogin("app", "\(guess)") }
    node.settle()
    let id = try beginLogin("app", "secret")
    node.wait(seconds: 12)
    #expect(Self.token(in: node.takeText(on: id)) != nil)
  }

  @Test mutating func rememberedPasswordDoesNotWaitForOtherAddresses() throws {
    try setPassword("secret", of: "other", iterations: 2000)
    #expect(Self.token(in: try logIn("app", "secret")) != nil)
    _ = try beginLogin("other", "wrong", from: "10.0.0.2")
    node.driver.turn()
    let id = try beginLogin("app", "secret")
    for _ in 0..<5 { node.driver.turn() }
    #expect(Self.token(in: node.takeText(on: id)) != nil)
  }

  @Test mutating func guessCountsEvenIfClientLeavesBeforeAnswer() throws {
    try setPassword("secret", of: "app", iterations: 600)
    for guess in 0..<5 {
      let id = try beginLogin("app", "\(guess)")
      for _ in 0..<2 { node.driver.turn(after: .microseconds(10)) }
      #expect(node.takeText(on: id).isEmpty)
      node.driver.server.didDisconnect(id, because: "reset")
      node.settle()
    }
    #expect(try logIn("app", "secret").isEmpty)
  }

  @Test(arguments: [false, true])
  mutating func answersPlaintextLoginAsEtcdDoes(isAuthEnabled: Bool) throws {
    if !isAuthEnabled { try node.run(.user(.setAuthEnabled(false, initialAdmin: .none))) }
    for secret in ["secret", "app", "wrong"] {
      let id = try beginLogin("app", secret, source: .network)
      node.settle()
      let message = isAuthEnabled ? "authentication failed" : "authentication is not enabled"
      #expect(node.takeText(on: id).contains(message))
      node.driver.receive(Self.post("kv/put", #"{"key":"YQ=="}"#), on: id)
      node.settle()
      #expect(node.takeText(on: id).hasPrefix("HTTP/1.1 200") == !isAuthEnabled)
    }
  }

  @Test(arguments: ["AUTH app", "HELLO 2 AUTH app"])
  mutating func redisClientLogsInWithPassword(command: String) throws {
    let id = try node.open(sending: "\(command) wrong\r\nPING\r\n\(command) secret\r\nPING\r\n")
    node.settle()
    let text = node.takeText(on: id)
    #expect(text.hasPrefix("-WRONGPASS") && text.contains("-NOAUTH") && text.hasSuffix("+PONG\r\n"))
  }
}
