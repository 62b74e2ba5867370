import RoostBase
@testable import RoostStore
import RoostWire
import Testing

/// Users, tokens and what becomes of them.
@Suite struct UserTests {
  private func bytes(_ text: String) -> [UInt8] { Array(text.utf8) }

  // Invariants: U2.
  @Test func whoTurnsChecksOnGetsATokenAndCanGoOn() throws {
    var driver = Driver()
    let reply = try driver.once(.user(.setAuthEnabled(true, first: .admin)), as: .none)
    guard case .inspection(.users(true, let admins)) = reply else {
      return #expect(Bool(false), "\(reply)")
    }
    #expect(admins.map(\.name) == [bytes("admin")] && admins[0].rules == [.admin])
    #expect(try driver.once(put("a", "1"), as: .none).code == .notAuthenticated)
    #expect(try driver.once(put("a", "1"), as: .admin).code == nil)
    // An admin needs no other token.
    let again = try driver.once(
      .user(.setAuthEnabled(true, first: Credential(token: "x"))),
      as: .admin
    )
    #expect(again == .inspection(.users(areChecked: true, [])))
  }

  // Invariants: U2.
  @Test func theLastAdminStaysWhateverIsAsked() throws {
    var driver = try Driver.checking()
    let name = bytes("admin")
    for change in [
      UserChange.remove(name), .set(name, [.write([])], ),
      .removeToken(user: name, label: bytes("first 1")),
    ] {
      #expect(try driver.once(.user(change), as: .admin).code == .invalidAuthConfiguration)
      // Nor can the owner of a data directory forget to leave one.
      #expect(try driver.once(.user(change), as: .owner).code == .invalidAuthConfiguration)
    }
    let token = Credential(token: "another")
    _ = try driver.set("anna", ["admin"])
    // Nobody is known by anna's name alone.
    #expect(try driver.once(.user(.remove(name)), as: .admin).code == .invalidAuthConfiguration)
    let add = UserChange.addToken(user: bytes("anna"), label: bytes("a"), ttl: 0, token)
    #expect(try driver.once(.user(add), as: .admin) == .done)
    #expect(try driver.once(.user(.remove(name)), as: .admin) == .done)
    #expect(try driver.once(put("a", "1"), as: .admin).code == .notAuthenticated)
    // Without checks nobody can be locked out.
    #expect(try driver.once(.user(.setAuthEnabled(false, first: token)), as: token).code == nil)
    #expect(try driver.once(.user(.remove(bytes("anna"))), as: .none) == .done)
  }

  // Invariants: U4.
  @Test func aSessionBelongsToTheUserThatHasOpenedIt() throws {
    var driver = try Driver.checking()
    let anna = try driver.set("anna", ["write", "lock"])
    let bert = try driver.set("bert", ["write", "lock"])
    guard
      case .sessionOpened(let opened) = try driver.once(
        .openSession(OpenSession(ttl: 10_000)),
        as: anna
      )
    else { return #expect(Bool(false)) }
    let first = at(opened.session, 1)
    for other in [bert, .admin] {
      #expect(try driver.apply(first, put("a", "1"), as: other).code == .permissionDenied)
    }
    #expect(try driver.apply(first, put("a", "1"), as: .none).code == .notAuthenticated)
    #expect(try driver.apply(first, put("a", "1"), as: anna).code == nil)
    let outcome = Command.outcome(Outcome(session: opened.session, sequence: SequenceNumber(1)))
    #expect(try driver.once(outcome, as: bert).code == .permissionDenied)
    #expect(try driver.once(outcome, as: anna).code == nil)
    // A user of the same name that comes later is another.
    _ = try driver.once(.user(.remove(bytes("anna"))), as: .admin)
    _ = try driver.set("anna", ["write", "lock"])
    #expect(
      try driver.apply(at(opened.session, 2), put("a", "1"), as: anna).code == .permissionDenied
    )
  }

  // Invariants: U4.
  @Test func aLeaseBelongsToTheUserThatHasAskedForIt() throws {
    var driver = try Driver.checking()
    let anna = try driver.set("anna", ["write"])
    let bert = try driver.set("bert", ["write"])
    guard case .leaseGranted(let id, _) = try driver.once(.grantLease(ttl: 60_000), as: anna) else {
      return #expect(Bool(false))
    }
    var options = WriteOptions()
    options.lifetime = .lease(id)
    let attach = Command.operation(.put(Put(key: [1], value: [], options: options)))
    for command in [Command.renewLeases([id]), .revokeLease(id), attach] {
      #expect(try driver.once(command, as: bert).code == .permissionDenied)
    }
    #expect(try driver.read(.lease(id, limit: 1), as: bert).code == .permissionDenied)
    #expect(try driver.once(attach, as: anna).code == nil)
    #expect(try driver.read(.lease(id, limit: 1), as: anna).code == nil)
    #expect(try driver.once(.revokeLease(id), as: anna) == .done)
  }

  // Invariants: U3.
  @Test func aTokenCountsUntilItIsRemovedOrExpires() throws {
    var driver = try Driver.checking()
    _ = try driver.set("anna", ["write"])
    let (short, long) = (Credential(token: "short"), Credential(token: "long"))
    for (label, ttl, token) in [("short", UInt64(5000), short), ("long", 0, long)] {
      let add = UserChange.addToken(user: bytes("anna"), label: bytes(label), ttl: ttl, token)
      #expect(try driver.once(.user(add), as: .admin) == .done)
    }
    #expect(try driver.once(put("a", "1"), as: short).code == nil)
    driver.time += 5_000_000_000
    #expect(try driver.once(put("a", "1"), as: short).code == .notAuthenticated)
    #expect(try driver.once(put("a", "1"), as: long).code == nil)
    let remove = UserChange.removeToken(user: bytes("anna"), label: bytes("long"))
    #expect(try driver.once(.user(remove), as: .admin) == .done)
    #expect(try driver.once(put("a", "1"), as: long).code == .notAuthenticated)
  }

  // Invariants: U1.
  @Test func aUserMayWhatThoseMayThatItIsLike() throws {
    var driver = try Driver.checking()
    _ = try driver.set("reader", ["read"])
    let anna = try driver.set("anna", ["write orders/", "like reader"])
    #expect(try driver.once(put("orders/1", "1"), as: anna).code == nil)
    #expect(try driver.once(put("order", "1"), as: anna).code == .permissionDenied)
    #expect(try driver.read(.get(Get(key: bytes("x"))), as: anna).code == nil)
    let right = try driver.read(.permission(bytes("anna"), .read(bytes("x"))), as: anna)
    #expect(right == .inspection(.permission(UserPermission(.read([]), of: bytes("reader")))))
    let write = try driver.read(.permission(bytes("anna"), .write(bytes("x"))), as: anna)
    #expect(write == .inspection(.permission(nil)))
    // What others are like can't go, nor be like others itself; nobody is like nobody.
    let changes: [UserChange] = [
      .remove(bytes("reader")), .set(bytes("reader"), [.like(bytes("anna"))]),
      .set(bytes("bert"), [.like(bytes("anna"))]), .set(bytes("bert"), [.like(bytes("carl"))]),
    ]
    for change in changes {
      #expect(
        try driver.once(.user(change), as: .admin).code == .invalidAuthConfiguration,
        "\(change)"
      )
    }
    _ = try driver.set("reader", ["read public/"])
    #expect(try driver.read(.get(Get(key: bytes("x"))), as: anna).code == .permissionDenied)
  }

  // Invariants: U6.
  @Test func aUserOpensNoMoreSessionsThanItMay() throws {
    var driver = try Driver.checking()
    let anna = try driver.set("anna", ["limit sessions 2"])
    let open = Command.openSession(OpenSession(ttl: 10_000))
    var sessions: [SessionID] = []
    for _ in 0..<2 {
      guard case .sessionOpened(let opened) = try driver.once(open, as: anna) else {
        return #expect(Bool(false))
      }
      sessions.append(opened.session)
    }
    #expect(try driver.once(open, as: anna) == .failure(Failure(.quotaExceeded, detail: 2)))
    driver.state = try ReplicatedState(chunks: driver.state.snapshotChunks())
    #expect(try driver.once(open, as: anna).code == .quotaExceeded)
    #expect(try driver.apply(at(sessions[0], 1), .closeSession, as: anna) == .done)
    #expect(try driver.once(open, as: anna).code == nil)
  }

  // Invariants: U5.
  @Test func snapshotsAndBackupsKeepUsersAndNoTokens() throws {
    var driver = try Driver.checking()
    let anna = try driver.set("anna", ["write a", "limit bytes 7", "look", "lock x", "read b"])
    let secret = "roost_secret"
    let add = UserChange.addToken(
      user: bytes("anna"),
      label: bytes("l"),
      ttl: 60_000,
      Credential(token: secret)
    )
    #expect(try driver.once(.user(add), as: .admin) == .done)
    let chunks = driver.state.snapshotChunks()
    let whole = chunks.flatMap { $0 }
    #expect(whole.firstRange(of: bytes("anna")) != nil)
    #expect(whole.firstRange(of: bytes(secret)) == nil)
    #expect(whole.firstRange(of: SHA256.hash(([0] + bytes(secret))[...])) == nil)
    var restored = driver
    restored.state = try ReplicatedState(chunks: chunks)
    #expect(restored.state.stateHash == driver.state.stateHash)
    var anew = driver
    anew.state = driver.state.restoredInNewEpoch()
    anew.time = anew.state.time.rawValue
    for var other in [restored, anew] {
      #expect(try other.once(put("a", "1"), as: anna).code == nil)
      #expect(try other.once(put("a", "1"), as: Credential(token: secret)).code == nil)
      #expect(try other.once(put("b", "1"), as: anna).code == .permissionDenied)
      other.time += 60_000_000_000
      let late = try other.once(put("a", "1"), as: Credential(token: secret))
      #expect(late.code == .notAuthenticated)
    }
  }

  @Test func replicasWhoseUsersDifferHaveDifferentHashes() throws {
    var (one, other) = (try Driver.checking(), try Driver.checking())
    #expect(one.state.stateHash == other.state.stateHash)
    _ = try one.set("anna", ["read a"])
    _ = try other.set("anna", ["read b"])
    #expect(one.state.stateHash != other.state.stateHash)
  }

  @Test func anIdleWatchEndsWithItsRight() throws {
    var driver = try Driver.checking()
    let anna = try driver.set("anna", ["read jobs/"])
    var table = WatchTable(beside: driver.state)
    let request = WatchRequest(watch: 7, range: KeyRange(prefix: bytes("jobs/")))
    let id = WatcherID(connection: 1, watch: 7)
    #expect(throws: Failure.self) {
      try table.start(
        WatchRequest(watch: 7, range: .everything),
        as: id,
        by: anna,
        on: driver.state
      )
    }
    try table.start(request, as: id, by: anna, on: driver.state)
    _ = try driver.set("anna", ["read jobs/1"])
    var output = WatchOutput()
    table.advance(on: driver.state, into: &output)
    let event = try Event(decodingAll: output.bytes)
    guard case .watch(let end) = event else { return #expect(Bool(false)) }
    #expect(end.compactedBelow == .zero && end.watches == [7])
    #expect(table.count == 0)
  }

  @Test func rulesAreReadAsTheyAreWritten() {
    let rules = [
      "read", "read a b", "write orders/", "lock", "lock deploy", "look", "admin", "like reader",
      "limit sessions 5", "limit watches 5", "limit requests 5", "limit bytes 5",
    ]
    for text in rules { #expect(UserRule(text)?.description == text) }
    for text in [
      "", "reads a", "like", "look a", "admin all", "limit", "limit keys 5", "limit bytes x",
    ] {
      #expect(UserRule(text) == nil, "\(text)")
    }
  }
}
