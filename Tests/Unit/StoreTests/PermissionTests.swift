import RoostBase
import RoostStore
import RoostWire
import Testing

extension Driver {
  /// Applies a request that is authenticated with `credential`.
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

  mutating func applyOneShot(_ command: Command, as credential: Credential) throws -> Reply {
    let id = OneShotID(high: 9, low: state.appliedIndex.rawValue)
    let expiry = ClusterTime(time + 1_000_000_000)
    return try apply(.oneShot(id, expiry: expiry), command, as: credential)
  }

  func read(_ query: Query, as credential: Credential) throws -> Reply {
    var bytes: [UInt8] = []
    state.read(query.encoded().span, by: credential, into: &bytes)
    return try Reply(decodingAll: bytes)
  }

  /// Returns a driver with auth enabled and a single admin user.
  static func withAuthEnabled(limits: StateLimits = StateLimits()) throws -> Driver {
    var driver = Driver(limits: limits)
    _ = try driver.applyOneShot(.user(.setAuthEnabled(true, initialAdmin: .admin)), as: .none)
    return driver
  }

  /// Creates or updates a user and returns its certificate credential.
  mutating func setUser(_ name: String, _ rules: [String]) throws -> Credential {
    let rules = try rules.map { try #require(UserRule($0), "invalid rule: \($0)") }
    let reply = try applyOneShot(.user(.set(Array(name.utf8), rules)), as: .admin)
    try #require(reply == .done)
    return Credential(commonName: Array(name.utf8).span)
  }
}

extension Credential {
  static let admin = Credential(token: "the first token")
}

extension Reply {
  /// Whether the reply is an authentication or permission error.
  var isAuthError: Bool {
    guard case .failure(let failure) = self else { return false }
    return failure.code == .permissionDenied || failure.code == .notAuthenticated
  }

  var code: ErrorCode? { if case .failure(let failure) = self { failure.code } else { nil } }
}

/// Tests that every command and query requires exactly the expected rules.
@Suite struct PermissionTests {
  /// The required rules, keyed by the names in `CommandExamples`.
  ///
  /// `own` means that no rule is needed, but the session, lease, or name must belong to the user.
  static let commands: [String: [String]] = [
    "put": ["write a"],
    "put with all options": ["write a", "lock deploy"],
    "delete": ["write a"],
    "delete range": ["write jobs/"],
    "add": ["write n"],
    "append": ["write n"],
    "reserve": ["write n"],
    "enqueue": ["write q/"],
    "unlock": ["lock deploy"],
    "claim": ["read q/", "lock q/"],
    "transaction": ["write a", "lock deploy"],
    "complete transaction": ["read jobs/"],
    "open session": [],
    "keep alive": ["own"],
    "keep alive with grants": ["own"],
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
    "renew grant": ["lock deploy"],
    "release grant": ["lock deploy"],
    "compact": ["write"],
    "compact once": ["write"],
    "configure": ["admin"],
    "set alarm": ["admin"],
    "machine": ["machine", "lock deploy"],
    "machine transaction": ["machine", "write a"],
    "set user": ["admin"],
    "remove user": ["admin"],
    "add token": ["admin"],
    "remove token": ["admin"],
    "set password": ["admin"], "change rules": ["admin"],
    "enable auth": ["admin"],
  ]

  static let queries: [String: [String]] = [
    "get": ["read a"],
    "range": ["read jobs/"],
    "transaction query": ["read a"],
    "complete transaction query": ["read jobs/"],
    "changes": ["read jobs/"],
    "key count": ["read jobs/"],
    "status query": [],
    "sessions": ["monitor"],
    "leases": ["monitor"],
    "lease": ["own"],
    "lease keys": ["own"],
    "locks": ["monitor"],
    // Permission to acquire the lock also allows inspecting it.
    "lock": ["monitor"],
    "machine query": ["machine"],
    "current user": [],
    "current roles": [],
    "users": ["admin"],
    "permission": ["admin"],
  ]

  /// One rule of each kind, none of which can substitute for a missing rule.
  private static let unrelatedRules = [
    "read other/", "write other/", "lock other", "monitor", "limit requests 5",
  ]

  @Test func tableCoversAllCommandsAndQueries() {
    #expect(Set(CommandExamples.commands.map(\.name)) == Set(Self.commands.keys))
    #expect(Set(CommandExamples.queries.map(\.name)) == Set(Self.queries.keys))
    // Every decodable kind must also have an example.
    let commands = Set(CommandExamples.commands.map { $0.command.encoded()[0] })
    for kind in UInt8.min...UInt8.max
    where CommandKind(rawValue: kind) != nil && !(5...6).contains(kind) {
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
  func commandPermissionsMatchTable(name: String) throws {
    let command = try #require(CommandExamples.commands.first { $0.name == name }).command
    let requiredRules = try #require(Self.commands[name])
    try check(requiredRules) { driver, credential in
      try driver.applyOneShot(command, as: credential)
    }
  }

  // Invariants: U1.
  @Test(arguments: CommandExamples.queries.map(\.name))
  func queryPermissionsMatchTable(name: String) throws {
    let query = try #require(CommandExamples.queries.first { $0.name == name }).query
    let requiredRules = try #require(Self.queries[name])
    try check(requiredRules) { driver, credential in
      try driver.read(query, as: credential)
    }
  }

  private func check(
    _ requiredRules: [String],
    _ send: (inout Driver, Credential) throws -> Reply
  ) throws {
    let rules = requiredRules.filter { $0 != "own" }
    func sendWithRules(_ rules: [String]) throws -> Reply {
      var driver = try Driver.withAuthEnabled()
      let anna = try driver.setUser("anna", rules)
      return try send(&driver, anna)
    }
    #expect(try !sendWithRules(rules).isAuthError, "the required rules must be sufficient")
    #expect(try !sendWithRules(["admin"]).isAuthError)
    for missing in rules {
      let reply = try sendWithRules((rules + Self.unrelatedRules).filter { $0 != missing })
      #expect(reply.code == .permissionDenied, "without \(missing)")
    }
    var driver = try Driver.withAuthEnabled()
    let unauthenticatedReply = try send(&driver, Credential(token: "guessed"))
    let isPublic =
      if case .inspection(.users(true, [])) = unauthenticatedReply { true } else { false }
    #expect(isPublic || unauthenticatedReply.code == .notAuthenticated)
    #expect(try send(&driver, .none) == unauthenticatedReply)
    driver = Driver()
    #expect(try !send(&driver, .none).isAuthError, "must be allowed when auth is disabled")
  }
}
