import RoostBase
import RoostServer
import RoostWire
import Testing

/// A single-node cluster with helpers for native and frontend clients.
struct SingleNode {
  var driver: ServerDriver
  private(set) var owner = ConnectionID(token: 0)
  private var lastRequestID: UInt64 = 0

  /// Starts a node.
  ///
  /// If `users` isn't empty, enables auth and gives each user its name as a token.
  init(
    users: KeyValuePairs<String, [String]> = [:],
    configure: (inout ServerSettings) -> Void = { _ in }
  ) throws {
    driver = ServerDriver(configure: configure)
    owner = try connect(from: .dataDirectory)
    for _ in 0..<10 { driver.turn(after: .milliseconds(100)) }
    guard !users.isEmpty else { return }
    try run(.user(.setAuthEnabled(true, initialAdmin: Credential(token: "root"))))
    for (name, rules) in users {
      try run(.user(.set(Array(name.utf8), rules.compactMap { UserRule($0) })))
      try run(.user(.addToken(user: Array(name.utf8), label: [1], ttl: 0, Credential(token: name))))
    }
  }

  /// Opens a native connection and completes its handshake and login.
  mutating func connect(
    as token: String? = nil,
    from source: ConnectionSource = .loopback
  ) throws -> ConnectionID {
    let accepted = driver.connectClient(from: source)
    let id = try #require(accepted)
    if let token { driver.receive(.frame(.authenticate, 1, Array(token.utf8)), on: id) }
    settle()
    _ = driver.takeSent(on: id)
    return id
  }

  /// Opens a connection and sends the first bytes of a frontend protocol, without running a turn.
  mutating func open(sending text: String) throws -> ConnectionID {
    let accepted = driver.server.didAccept(from: .loopback)
    let id = try #require(accepted)
    driver.receive(Array(text.utf8), on: id)
    return id
  }

  mutating func takeText(on id: ConnectionID) -> String {
    String(decoding: driver.takeSent(on: id), as: UTF8.self)
  }

  /// Runs turns until the server has nothing to do, and checks each turn's work against the limit.
  mutating func settle() {
    for _ in 0..<10_000 {
      driver.turn(after: .microseconds(10))
      let work = driver.server.turnWork
      let limit = driver.server.maxTurnWork
      #expect(work <= limit)
      if driver.server.nextDeadline > driver.now { return }
    }
    Issue.record("the server never became idle")
  }

  mutating func wait(seconds: Int) {
    for _ in 0..<4 * seconds {
      driver.turn(after: .milliseconds(250))
      settle()
    }
  }

  /// Returns a request frame with a new one-shot ID.
  mutating func frame(_ command: Command, correlationID: UInt64 = 1) -> [UInt8] {
    lastRequestID += 1
    let identity = RequestIdentity.oneShot(
      OneShotID(high: 5, low: lastRequestID),
      expiry: ClusterTime(driver.server.clusterTime.rawValue + 30_000_000_000)
    )
    return .frame(.request, correlationID, Request(identity, command).encoded())
  }

  /// Sends bytes on a native connection and returns the replies that have arrived on it.
  mutating func exchange(_ bytes: [UInt8] = [], on id: ConnectionID) throws -> [Reply] {
    driver.receive(bytes, on: id)
    settle()
    return try takeFrames(.reply, on: id).map { try Reply(decodingAll: $0) }
  }

  mutating func takeFrames(_ kind: FrameKind, on id: ConnectionID) throws -> [[UInt8]] {
    let sent = driver.takeSent(on: id)
    var input = sent.span
    var bodies = [[UInt8]]()
    while let header = try FrameHeader.next(in: &input, bodyLimit: FrameHeader.bodyLimit) {
      let body = try input.readBytes(header.bodyByteCount)
      if header.kind == kind { bodies.append(body) }
    }
    return bodies
  }

  /// Runs a command as the data directory's owner.
  @discardableResult
  mutating func run(_ command: Command) throws -> Reply {
    let bytes = frame(command)
    let replies = try exchange(bytes, on: owner)
    let reply = try #require(replies.first)
    try #require(reply.errorCode == nil, "\(command): \(reply)")
    return reply
  }

  /// Lets a client that had stopped reading continue.
  mutating func unblock(_ id: ConnectionID) {
    driver.blockedConnections.remove(id)
    driver.server.markWritable(id)
  }
}

extension Reply {
  var errorCode: ErrorCode? { if case .failure(let failure) = self { failure.code } else { nil } }
}

extension Command {
  static func put(_ key: String, byteCount: Int = 1) -> Command {
    .operation(.put(Put(key: Array(key.utf8), value: [UInt8](repeating: 7, count: byteCount))))
  }
}

extension [UInt8] {
  /// Returns `count` frames that each read `key`.
  static func gets(_ key: String, count: Int = 1, level: ReadLevel = .linearizable) -> [UInt8] {
    let query = [level.rawValue] + Query.get(Get(key: Array(key.utf8))).encoded()
    return (0..<count).flatMap { frame(.query, UInt64($0 + 1), query) }
  }
}
