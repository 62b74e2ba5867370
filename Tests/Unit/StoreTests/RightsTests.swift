import RoostBase
import RoostStore
import RoostWire
import Testing

extension Driver {
  /// Sends a request over a connection that has shown something.
  mutating func apply(
    _ identity: RequestIdentity,
    _ command: Command,
    as credential: Credential
  ) throws -> Reply {
    var payload: [UInt8] = []
    let request = Request(identity, command).encoded()
    RequestBatch.append(request.span, of: credential, to: &payload)
    return try #require(try apply(payload).first)
  }

  mutating func once(_ command: Command, as credential: Credential) throws -> Reply {
    let id = OneShotID(high: 9, low: state.appliedIndex.rawValue)
    let expiry = ClusterTime(time + 1_000_000_000)
    return try apply(.oneShot(id, expiry: expiry), command, as: credential)
  }

  func read(_ query: Query, as credential: Credential) throws -> Reply {
    var bytes: [UInt8] = []
    state.read(query.encoded().span, by: credential, into: &bytes)
    return try Reply(decodingAll: bytes)
  }

  /// A cluster that checks rights, with one admin.
  static func checking(limits: StateLimits = StateLimits()) throws -> Driver {
    var driver = Driver(limits: limits)
    _ = try driver.once(.user(.setAuthEnabled(true, first: .admin)), as: .none)
    return driver
  }

  /// Makes a user with those rules, known by a certificate.
  mutating func set(_ name: String, _ rules: [String]) throws -> Credential {
    let rules = try rules.map { try #require(UserRule($0), "a rule: \($0)") }
    let reply = try once(.user(.set(Array(name.utf8), rules)), as: .admin)
    try #require(reply == .done)
    return Credential(commonName: Array(name.utf8).span)
  }
}

extension Credential {
  static let admin = Credential(token: "the first token")
}

extension Reply {
  /// Whether somebody was refused because of who he is.
  var isRefusal: Bool {
    guard case .failure(let failure) = self else { return false }
    return failure.code == .permissionDenied || failure.code == .notAuthenticated
  }

  var code: ErrorCode? { if case .failure(let failure) = self { failure.code } else { nil } }
}

/// Every command and query, with the rules that it needs: no more and no fewer.
@Suite struct RightsTests {
  /// By the names of `CommandExamples`; `own` needs no rule, but a session, lease or name of the user's own.
  static let commands: [String: [String]] = [
    "put": ["write a"],
    "put with all options": ["write a", "lock deploy"],
    "delete": ["write a"],
    "delete range": ["write jobs/"],
    "add": ["write n"],
    "append": ["write n"],
    "transaction": ["write a", "lock deploy"],
    "open session": [],
    "keep alive": ["own"],
    "close session": ["own"],
    "outcome": ["own"],
    "grant lease": [],
    "renew leases": ["own"],
    "revoke lease": ["own"],
    "grant named lease": [],
    "acquire": ["lock deploy"],
    "acquire two": ["lock deploy", "lock slots"],
    "release": [],
    "cancel acquire": [],
    "force release": ["admin"],
    "bind prefix": ["admin"],
    "unbind prefix": ["admin"],
    "compact": ["write"],
    "compact once": ["write"],
    "machine": ["write", "lock deploy"],
    "set user": ["admin"],
    "remove user": ["admin"],
    "add token": ["admin"],
    "remove token": ["admin"],
    "check rights": ["admin"],
  ]

  static let queries: [String: [String]] = [
    "get": ["read a"],
    "range": ["read jobs/"],
    "status query": [],
    "sessions": ["look"],
    "leases": ["look"],
    "lease": ["own"],
    "lease keys": ["own"],
    "locks": ["look"],
    // Who may take the lock sees it too.
    "lock": ["look"],
    "machine query": ["write"],
    "me": [],
    "users": ["admin"],
    "right": ["admin"],
  ]

  /// One rule of each kind that fits none of the examples.
  private static let others = [
    "read other/", "write other/", "lock other", "look", "limit requests 5",
  ]

  @Test func everyCommandAndQueryIsInTheTable() {
    #expect(Set(CommandExamples.commands.map(\.name)) == Set(Self.commands.keys))
    #expect(Set(CommandExamples.queries.map(\.name)) == Set(Self.queries.keys))
    // And there is an example of each kind that can be decoded.
    let commands = Set(CommandExamples.commands.map { $0.command.encoded()[0] })
    for kind in UInt8.min...UInt8.max where Command.isKind(kind) && !(5...6).contains(kind) {
      #expect(commands.contains(kind), "command \(kind)")
    }
    let queries = Set(CommandExamples.queries.map { $0.query.encoded()[0] })
    for kind in UInt8.min...UInt8.max {
      do throws(WireError) {
        _ = try Query(decodingAll: [kind])
      } catch {
        guard case .invalid("query kind") = error else {
          #expect(queries.contains(kind), "query \(kind)")
          continue
        }
      }
    }
  }

  // Invariants: U1.
  @Test(arguments: CommandExamples.commands.map(\.name))
  func aCommandNeedsItsRulesAndNoOthers(name: String) throws {
    let command = try #require(CommandExamples.commands.first { $0.name == name }).command
    let needed = try #require(Self.commands[name])
    try check(needed) { driver, credential in
      try driver.once(command, as: credential)
    }
  }

  // Invariants: U1.
  @Test(arguments: CommandExamples.queries.map(\.name))
  func aQueryNeedsItsRulesAndNoOthers(name: String) throws {
    let query = try #require(CommandExamples.queries.first { $0.name == name }).query
    let needed = try #require(Self.queries[name])
    try check(needed) { driver, credential in
      try driver.read(query, as: credential)
    }
  }

  private func check(
    _ needed: [String],
    _ ask: (inout Driver, Credential) throws -> Reply
  ) throws {
    let rules = needed.filter { $0 != "own" }
    func answer(_ rules: [String]) throws -> Reply {
      var driver = try Driver.checking()
      let anna = try driver.set("anna", rules)
      return try ask(&driver, anna)
    }
    #expect(try !answer(rules).isRefusal, "what is needed is enough")
    #expect(try !answer(["admin"]).isRefusal)
    for missing in rules {
      let reply = try answer((rules + Self.others).filter { $0 != missing })
      #expect(reply.code == .permissionDenied, "without \(missing)")
    }
    var driver = try Driver.checking()
    let stranger = try ask(&driver, Credential(token: "guessed"))
    let isOpen = if case .inspection(.users(true, [])) = stranger { true } else { false }
    #expect(isOpen || stranger.code == .notAuthenticated)
    #expect(try ask(&driver, .none) == stranger)
    driver = Driver()
    #expect(try !ask(&driver, .none).isRefusal, "without users everybody may do everything")
  }
}
