import RoostBase
@testable import RoostStore
import RoostWire
import Testing
import TestSupport

/// Tests user management, tokens, and resource ownership.
@Suite struct UserTests {
  private func bytes(_ text: String) -> [UInt8] { Array(text.utf8) }

  // Invariants: U2.
  @Test func enablingAuthCreatesAdminToken() throws {
    var driver = Driver()
    let reply = try driver.applyOneShot(
      .user(.setAuthEnabled(true, initialAdmin: .admin)),
      as: .none
    )
    guard case .inspection(.users(true, let admins)) = reply else {
      return #expect(Bool(false), "\(reply)")
    }
    #expect(admins.map(\.name) == [bytes("admin")] && admins[0].rules == [.admin])
    #expect(try driver.applyOneShot(put("a", "1"), as: .none).code == .notAuthenticated)
    #expect(try driver.applyOneShot(put("a", "1"), as: .admin).code == nil)
    // No new token is created if the caller is already an admin.
    let secondReply = try driver.applyOneShot(
      .user(.setAuthEnabled(true, initialAdmin: Credential(token: "x"))),
      as: .admin
    )
    #expect(secondReply == .inspection(.users(isAuthEnabled: true, [])))
  }

  // Invariants: U2.
  @Test func firstAdminHasOnlyCertificateAndOwnerCanAddToken() throws {
    var driver = Driver()
    driver.state.createFirstAdmin()
    try driver.reload()
    let certificate = Credential(commonName: bytes("admin").span)
    #expect(try driver.applyOneShot(put("a", "1"), as: .none).code == .notAuthenticated)
    #expect(try driver.applyOneShot(.user(.set(bytes("anna"), [])), as: certificate) == .done)
    #expect(try driver.applyOneShot(.user(.set(bytes("bert"), [])), as: .owner) == .done)
    let removal = Command.user(.remove(bytes("admin")))
    #expect(try driver.applyOneShot(removal, as: certificate).code == .invalidAuthConfiguration)
    let add = UserChange.addToken(user: bytes("admin"), label: bytes("a"), ttl: 0, .admin)
    #expect(try driver.applyOneShot(.user(add), as: .owner) == .done)
    #expect(try driver.applyOneShot(put("a", "1"), as: .admin).code == nil)
  }

  // Invariants: U2.
  @Test func rejectsRemovalOfLastAdmin() throws {
    var driver = try Driver.withAuthEnabled()
    let name = bytes("admin")
    for change in [
      UserChange.remove(name), .set(name, [.write([])], ),
      .removeToken(user: name, label: bytes("initial")),
      .changeRules(user: name, adding: [], removing: [.admin]),
    ] {
      #expect(try driver.applyOneShot(.user(change), as: .admin).code == .invalidAuthConfiguration)
      // Even the owner of the data directory can't remove the last admin.
      #expect(try driver.applyOneShot(.user(change), as: .owner).code == .invalidAuthConfiguration)
    }
    let token = Credential(token: "another")
    _ = try driver.setUser("anna", ["admin"])
    // Anna has no token yet, so she doesn't count as a usable admin.
    #expect(
      try driver.applyOneShot(.user(.remove(name)), as: .admin).code == .invalidAuthConfiguration
    )
    let add = UserChange.addToken(user: bytes("anna"), label: bytes("a"), ttl: 0, token)
    #expect(try driver.applyOneShot(.user(add), as: .admin) == .done)
    #expect(try driver.applyOneShot(.user(.remove(name)), as: .admin) == .done)
    #expect(try driver.applyOneShot(put("a", "1"), as: .admin).code == .notAuthenticated)
    // With auth disabled, removing the last admin can't lock anyone out.
    #expect(
      try driver.applyOneShot(.user(.setAuthEnabled(false, initialAdmin: token)), as: token).code
        == nil
    )
    #expect(try driver.applyOneShot(.user(.remove(bytes("anna"))), as: .none) == .done)
  }

  @Test func changingRulesKeepsOtherRulesAndValidatesResult() throws {
    var driver = try Driver.withAuthEnabled()
    _ = try driver.setUser("anna", ["admin", "read", "limit leases 5"])
    func change(_ name: String, add: [UserRule], remove: [UserRule] = []) throws -> ErrorCode? {
      let change = UserChange.changeRules(user: bytes(name), adding: add, removing: remove)
      return try driver.applyOneShot(.user(change), as: .admin).code
    }
    #expect(try change("anna", add: [], remove: [.admin, .backup]) == nil)
    #expect(try change("anna", add: [.monitor, .read([]), .limit(.leases, 9)]) == nil)
    let tooMany = (0..<CommandLimits.maxRulesPerUser).map { UserRule.read(bytes("\($0)")) }
    for rules in [tooMany, [.inherit(bytes("bert"))]] {
      #expect(try change("anna", add: rules, remove: [.monitor]) == .invalidAuthConfiguration)
    }
    #expect(try change("bert", add: [.monitor]) == .invalidAuthConfiguration)
    let rules = driver.state.users.records.map(\.rules)
    #expect(rules == [[.admin], [.read([]), .monitor, .limit(.leases, 9)]])
  }

  @Test func initialAdminTokensHaveUniqueLabels() throws {
    var driver = try Driver.withAuthEnabled()
    let change = UserChange.setAuthEnabled(true, initialAdmin: Credential(token: "second"))
    _ = try driver.applyOneShot(.user(change), as: .owner)
    let labels = driver.state.users.records[0].tokens.map(\.label)
    #expect(labels == [bytes("initial"), bytes("initial-2")])
  }

  // Invariants: U4.
  @Test func sessionIsRestrictedToOwner() throws {
    var driver = try Driver.withAuthEnabled()
    let anna = try driver.setUser("anna", ["write", "lock"])
    let bert = try driver.setUser("bert", ["write", "lock"])
    guard
      case .sessionOpened(let opened) = try driver.applyOneShot(
        .openSession(OpenSession(ttl: 10_000)),
        as: anna
      )
    else { return #expect(Bool(false)) }
    let first = requestID(opened.session, 1)
    for other in [bert, .admin] {
      #expect(try driver.apply(first, put("a", "1"), as: other).code == .sessionNotOwned)
    }
    #expect(try driver.apply(first, put("a", "1"), as: .none).code == .notAuthenticated)
    #expect(try driver.apply(first, put("a", "1"), as: anna).code == nil)
    let outcome = Command.outcome(Outcome(session: opened.session, sequence: SequenceNumber(1)))
    #expect(try driver.applyOneShot(outcome, as: bert).code == .permissionDenied)
    #expect(try driver.applyOneShot(outcome, as: anna).code == nil)
    // A recreated user with the same name doesn't inherit the session.
    _ = try driver.applyOneShot(.user(.remove(bytes("anna"))), as: .admin)
    _ = try driver.setUser("anna", ["write", "lock"])
    #expect(
      try driver.apply(requestID(opened.session, 2), put("a", "1"), as: anna).code
        == .sessionNotOwned
    )
  }

  // Invariants: U4.
  @Test func leaseIsRestrictedToOwner() throws {
    var driver = try Driver.withAuthEnabled()
    let anna = try driver.setUser("anna", ["write"])
    let bert = try driver.setUser("bert", ["write"])
    guard
      case .leaseGranted(let id, _) = try driver.applyOneShot(.grantLease(ttl: 60_000), as: anna)
    else {
      return #expect(Bool(false))
    }
    var options = WriteOptions()
    options.lifetime = .lease(id)
    let attach = Command.operation(.put(Put(key: [1], value: [], options: options)))
    for command in [Command.renewLeases([id]), .revokeLease(id), attach] {
      #expect(try driver.applyOneShot(command, as: bert).code == .permissionDenied)
    }
    #expect(try driver.read(.lease(id, limit: 1), as: bert).code == .permissionDenied)
    #expect(try driver.applyOneShot(attach, as: anna).code == nil)
    #expect(try driver.read(.lease(id, limit: 1), as: anna).code == nil)
    #expect(try driver.applyOneShot(.revokeLease(id), as: anna).code == nil)
  }

  // Invariants: U3.
  @Test func tokenIsValidUntilRemovedOrExpired() throws {
    var driver = try Driver.withAuthEnabled()
    _ = try driver.setUser("anna", ["write"])
    let short = Credential(token: "short")
    let long = Credential(token: "long")
    for (label, ttl, token) in [("short", UInt64(5000), short), ("long", 0, long)] {
      let add = UserChange.addToken(user: bytes("anna"), label: bytes(label), ttl: ttl, token)
      #expect(try driver.applyOneShot(.user(add), as: .admin) == .done)
    }
    #expect(try driver.applyOneShot(put("a", "1"), as: short).code == nil)
    driver.time += 5_000_000_000
    #expect(try driver.applyOneShot(put("a", "1"), as: short).code == .notAuthenticated)
    #expect(try driver.applyOneShot(put("a", "1"), as: long).code == nil)
    let remove = UserChange.removeToken(user: bytes("anna"), label: bytes("long"))
    #expect(try driver.applyOneShot(.user(remove), as: .admin) == .done)
    #expect(try driver.applyOneShot(put("a", "1"), as: long).code == .notAuthenticated)
  }

  // Invariants: U1.
  @Test func userInheritsRolePermissions() throws {
    var driver = try Driver.withAuthEnabled()
    _ = try driver.setUser("reader", ["read"])
    let anna = try driver.setUser("anna", ["write orders/", "inherit reader"])
    #expect(try driver.applyOneShot(put("orders/1", "1"), as: anna).code == nil)
    #expect(try driver.applyOneShot(put("order", "1"), as: anna).code == .permissionDenied)
    #expect(try driver.read(.get(Get(key: bytes("x"))), as: anna).code == nil)
    let readPermission = try driver.read(.permission(bytes("anna"), .read(bytes("x"))), as: anna)
    #expect(
      readPermission == .inspection(.permission(UserPermission(.read([]), of: bytes("reader"))))
    )
    let writePermission = try driver.read(.permission(bytes("anna"), .write(bytes("x"))), as: anna)
    #expect(writePermission == .inspection(.permission(nil)))
    // Each change is invalid: removing a role that is in use, making that role inherit from another
    // user, inheriting from a user who already inherits, or inheriting from an unknown role.
    let changes: [UserChange] = [
      .remove(bytes("reader")), .set(bytes("reader"), [.inherit(bytes("anna"))]),
      .set(bytes("bert"), [.inherit(bytes("anna"))]),
      .set(bytes("bert"), [.inherit(bytes("carl"))]),
    ]
    for change in changes {
      #expect(
        try driver.applyOneShot(.user(change), as: .admin).code == .invalidAuthConfiguration,
        "\(change)"
      )
    }
    _ = try driver.setUser("reader", ["read public/"])
    #expect(try driver.read(.get(Get(key: bytes("x"))), as: anna).code == .permissionDenied)
  }

  // Invariants: U6.
  @Test func enforcesSessionQuota() throws {
    var driver = try Driver.withAuthEnabled()
    let anna = try driver.setUser("anna", ["limit sessions 2"])
    let open = Command.openSession(OpenSession(ttl: 10_000))
    var sessions: [SessionID] = []
    for _ in 0..<2 {
      guard case .sessionOpened(let opened) = try driver.applyOneShot(open, as: anna) else {
        return #expect(Bool(false))
      }
      sessions.append(opened.session)
    }
    let failure = Failure(
      .quotaExceeded,
      detail: 2,
      bytes: bytes("at most 2 sessions for this user")
    )
    #expect(try driver.applyOneShot(open, as: anna) == .failure(failure))
    driver.state = try ReplicatedState(chunks: driver.state.snapshotChunks())
    #expect(try driver.applyOneShot(open, as: anna).code == .quotaExceeded)
    #expect(try driver.apply(requestID(sessions[0], 1), .closeSession, as: anna) == .done)
    #expect(try driver.applyOneShot(open, as: anna).code == nil)
  }

  // Invariants: U5.
  @Test func snapshotsAndBackupsPreserveUsersWithoutExposingTokens() throws {
    var driver = try Driver.withAuthEnabled()
    let anna = try driver.setUser(
      "anna",
      ["write a", "limit bytes 7", "monitor", "lock x", "read b"]
    )
    let secret = "roost_secret"
    let add = UserChange.addToken(
      user: bytes("anna"),
      label: bytes("l"),
      ttl: 60_000,
      Credential(token: secret)
    )
    #expect(try driver.applyOneShot(.user(add), as: .admin) == .done)
    let chunks = driver.state.snapshotChunks()
    let snapshotBytes = chunks.flatMap { $0 }
    #expect(snapshotBytes.firstRange(of: bytes("anna")) != nil)
    #expect(snapshotBytes.firstRange(of: bytes(secret)) == nil)
    #expect(snapshotBytes.firstRange(of: SHA256.hash(([0] + bytes(secret))[...])) == nil)
    var restored = driver
    restored.state = try ReplicatedState(chunks: chunks)
    #expect(restored.state.stateHash == driver.state.stateHash)
    var fromBackup = driver
    fromBackup.state = driver.state.restoredInNewEpoch()
    fromBackup.time = fromBackup.state.time.rawValue
    for var replica in [restored, fromBackup] {
      #expect(try replica.applyOneShot(put("a", "1"), as: anna).code == nil)
      #expect(try replica.applyOneShot(put("a", "1"), as: Credential(token: secret)).code == nil)
      #expect(try replica.applyOneShot(put("b", "1"), as: anna).code == .permissionDenied)
      replica.time += 60_000_000_000
      let lateReply = try replica.applyOneShot(put("a", "1"), as: Credential(token: secret))
      #expect(lateReply.code == .notAuthenticated)
    }
  }

  /// Changes update the table in place, so it must stay equal to one rebuilt from a snapshot.
  @Test(.slow) func userTableMatchesSnapshotAfterRandomChanges() throws {
    var driver = try Driver.withAuthEnabled()
    var random = SplitMix64(seed: 1)
    let names = (0..<6).map { bytes("user \($0)") }
    let tokens = (0..<6).map { Credential(token: "token \($0)") }
    for _ in 0..<150 {
      let name = names[Int(random.below(6))]
      let other = Int(random.below(6))
      let rules: [UserRule] = [.admin, .inherit(names[other]), .limit(.bytes, 9), .read(name)]
      let change: UserChange =
        switch random.below(6) {
        case 0: .remove(name)
        case 1: .addToken(user: name, label: [UInt8(other)], ttl: 0, tokens[other])
        case 2: .removeToken(user: name, label: [UInt8(other)])
        default: .set(name, rules.filter { _ in random.chance(1, in: 3) })
        }
      var restored = driver
      restored.state = try ReplicatedState(chunks: driver.state.snapshotChunks())
      let expected = try restored.applyOneShot(.user(change), as: .admin)
      #expect(try driver.applyOneShot(.user(change), as: .admin) == expected)
      restored.state = try ReplicatedState(chunks: restored.state.snapshotChunks())
      for credential in [tokens[other], Credential(commonName: name.span)] {
        for query in [Query.currentUser, .users(after: name, limit: 9), .get(Get(key: name))] {
          #expect(try driver.read(query, as: credential) == restored.read(query, as: credential))
        }
      }
      #expect(driver.state.users.hasRateLimits == restored.state.users.hasRateLimits)
    }
  }

  @Test func checksLargeTransactionAgainstAllRoles() throws {
    var driver = try Driver.withAuthEnabled()
    _ = try driver.setUser("first", ["write a/b", "write c/"])
    _ = try driver.setUser("second", ["write a/", "read d/"])
    let anna = try driver.setUser("anna", ["inherit first", "inherit second", "write e"])
    let keys = (0..<100).map { ["a/z", "a/b", "c/", "e"][$0 % 4] }
    for (lastKey, code) in [
      ("c/1", nil), ("d/1", ErrorCode.permissionDenied), ("a", .permissionDenied),
    ] {
      let puts = (keys + [lastKey]).map { Operation.put(Put(key: bytes($0), value: [])) }
      let command = Command.operation(.transaction(TransactionOperation(then: puts)))
      #expect(try driver.applyOneShot(command, as: anna).code == code)
    }
  }

  @Test func stateHashIncludesUsers() throws {
    var first = try Driver.withAuthEnabled()
    var second = try Driver.withAuthEnabled()
    #expect(first.state.stateHash == second.state.stateHash)
    _ = try first.setUser("anna", ["read a"])
    _ = try second.setUser("anna", ["read b"])
    #expect(first.state.stateHash != second.state.stateHash)
  }

  @Test func cancelsIdleWatchWhenPermissionIsRevoked() throws {
    var driver = try Driver.withAuthEnabled()
    let anna = try driver.setUser("anna", ["read jobs/"])
    var table = WatchTable(state: driver.state)
    let request = WatchRequest(watch: 7, range: KeyRange(prefix: bytes("jobs/")))
    let id = WatcherID(connection: 1, watch: 7)
    #expect(throws: Failure.self) {
      try table.start(
        WatchRequest(watch: 7, range: .all),
        as: id,
        by: anna,
        on: driver.state
      )
    }
    try table.start(request, as: id, by: anna, on: driver.state)
    _ = try driver.setUser("anna", ["read jobs/1"])
    var output = WatchOutput()
    table.advance(on: driver.state, into: &output)
    let event = try Event(decodingAll: output.bytes)
    guard case .watch(let finalEvent) = event else { return #expect(Bool(false)) }
    #expect(finalEvent.compactedBelow == .zero && finalEvent.watches == [7])
    #expect(table.count == 0)
  }

  @Test func rulesRoundTripThroughText() {
    let rules = [
      "read", "read a b", "write orders/", "lock", "lock deploy", "monitor", "admin",
      "inherit reader",
      "limit sessions 5", "limit watches 5", "limit requests 5", "limit bytes 5",
      "limit leases 5", "limit locks 5", "limit replies 5",
    ]
    for text in rules { #expect(UserRule(text)?.description == text) }
    for text in [
      "", "reads a", "inherit", "monitor a", "admin all", "limit", "limit keys 5", "limit bytes x",
    ] {
      #expect(UserRule(text) == nil, "\(text)")
    }
  }
}
