import RoostBase
import RoostStore
import RoostWire
import Testing

/// The script for users, settings, and quotas.
extension LogRecorder {
  /// Records all sections.
  func recordEverything() throws {
    recordWrites()
    recordRanges()
    recordSizeLimits()
    recordCompaction()
    try recordMachine()
    recordOneShots()
    try recordSessions()
    try recordLeases()
    try recordLocks()
    try recordFencing()
    recordUserChanges()
    recordUserLimits()
    try recordPermissions()
    recordStorageQuota()
    recordDefaultHistorySize()
    try recordFullTables()
  }

  private func change(_ change: UserChange, failsWith code: ErrorCode? = nil) {
    run(.user(change), failsWith: code)
  }

  private func addUser(_ name: String, _ rules: [UserRule], ttl: UInt64 = 0) -> Sender {
    let token = Credential(token: name)
    change(.set(bytes(name), rules))
    change(.addToken(user: bytes(name), label: [116], ttl: ttl, token))
    return Sender(token)
  }

  private func enableAuth() {
    change(.setAuthEnabled(true, initialAdmin: Credential(token: "root")))
  }

  private func recordUserChanges() {
    beginSection("users")
    let ann = bytes("ann")
    let role = bytes("role")
    let eve = bytes("eve")
    let limits = UserRule.Limit.allCases.map { UserRule.limit($0, 5) }
    change(
      .set(role, [.read([97]), .write([98]), .lock([99]), .monitor, .backup, .machine] + limits)
    )
    let token = addUser("ann", [.inherit(role)]).credential
    change(.set(bytes("other"), []))
    change(.changeRules(user: role, adding: [.limit(.locks, 6)], removing: [.backup, .machine]))
    change(.setPassword(user: ann, PasswordSalt(Array(1...16)), Credential(token: "password")))
    change(.addToken(user: ann, label: [99], ttl: 0, Credential(commonName: eve.span)))
    enableAuth()
    let invalidChanges: [UserChange] = [
      .remove(eve), .set(eve, []), .set(bytes("bob"), [.inherit(ann)]),
      .set(role, [.inherit(bytes("other"))]), .remove(role),
      .changeRules(user: role, adding: (0..<60).map { .read([$0]) }, removing: []),
      .addToken(user: ann, label: [116], ttl: 0, Credential(token: "new")),
      .addToken(user: ann, label: [117], ttl: 0, token), .removeToken(user: ann, label: [117]),
      .remove(bytes(Credential.adminName)),
    ]
    for invalid in invalidChanges { change(invalid, failsWith: .invalidAuthConfiguration) }
    change(.setAuthEnabled(true, initialAdmin: Credential(token: "second root")))
    change(.removeToken(user: ann, label: [116]))
    change(.remove(ann))
    change(.setAuthEnabled(false, initialAdmin: .none))
  }

  private func recordUserLimits() {
    beginSection("user-limits")
    change(.set([117], []))
    run(count: CommandLimits.maxTokensPerUser + 1, failsWith: .invalidAuthConfiguration) {
      let token = Credential(high: 1, low: UInt64($0))
      return .user(.addToken(user: [117], label: name("", $0), ttl: 0, token))
    }
    let rules = (0..<CommandLimits.maxRulesPerUser).map { number in
      UserRule.read([UInt8(number)] + filler(CommandLimits.ruleByteCount - 1))
    }
    run(count: 64, failsWith: .limitReached) { .user(.set(name("u", $0), rules)) }
  }

  private func recordPermissions() throws {
    beginSection("permissions")
    let early = nextIdentity(of: Sender(.none))
    send(early, .operation(write("a")), of: .none)
    let ann = addUser("ann", [.write([97]), .read([98]), .lock([97]), .limit(.leases, 2)])
    let bob = addUser("bob", [.write([98]), .lock([])], ttl: 5000)
    enableAuth()
    send(early, .operation(write("a")), of: ann.credential, failsWith: .alreadyAcknowledged)
    run(write("a"), by: Sender(.none), failsWith: .notAuthenticated)
    send(.node, .openSession(OpenSession(ttl: 1000)), of: .none, failsWith: .notAuthenticated)
    run(transaction([write("a"), read("b")]), by: ann)
    run(write("b"), by: Sender(ann.credential.delegated))
    let session = try openSession(of: bob.credential)
    let lease = try grantLease(ttl: 60_000, by: bob)
    let fence = try acquire("b", by: session, isDedicated: true)
    let denied: [Command] = [
      .operation(write("b")), .operation(read("c")), .compact(state.revision), lock("b"),
      .renewLeases([lease]), .revokeLease(lease), .renewGrant(fence), .user(.remove([97])),
      .operation(write("a", [], WriteOptions(lifetime: .lease(lease)))),
      .operation(write("a", [], WriteOptions(fence: fence))), .machine(MachineCommand([])),
    ]
    for command in denied { run(command, by: ann, failsWith: .permissionDenied) }
    let intruder = Sender(ann.credential, session: session.session)
    run(.keepAlive, by: intruder, failsWith: .sessionNotOwned)
    let id = try #require(session.session).rawValue
    run(write("c", [], WriteOptions(lifetime: .lease(id))))
    run(.closeSession, by: session, failsWith: .permissionDenied)
    let leases = [try grantLease(ttl: 60_000, by: ann), try grantLease(ttl: 60_000, by: ann)]
    run(.grantLease(ttl: 1000), by: ann, failsWith: .quotaExceeded)
    run(write("a", [], WriteOptions(lifetime: .lease(leases[0]))), by: ann)
    // The sweep removes only the lease that has no keys.
    change(.remove(bytes("ann")))
    wait(milliseconds: 5000)
    run(.revokeLease(leases[1]), failsWith: .leaseNotFound)
    run(.renewLeases(leases))
    run(.keepAlive, by: session, failsWith: .notAuthenticated)
    change(.remove(bytes("bob")))
    let owner = Sender(.owner, session: session.session)
    owner.sequence = session.sequence
    run(.keepAlive, by: owner, failsWith: .permissionDenied)
  }

  private func recordStorageQuota() {
    beginSection("storage")
    run(.configure(.storageQuota, 3200))
    run(write("a", filler(3000)))
    run(write("b"), failsWith: .storageQuotaExceeded)
    run(.grantLease(ttl: 1000), failsWith: .storageQuotaExceeded)
    run(write("a"))
    let user = addUser("ann", [.write([])])
    enableAuth()
    for code: ErrorCode? in [nil, nil, .quotaExceeded] {
      run(.grantLease(ttl: 1000), by: user, failsWith: code)
    }
    run(write("b", filler(2400)), by: user, failsWith: .storageQuotaExceeded)
    run(write("b", filler(2400)))
    run(.configure(.quotaMember, 2))
    run(.configure(.supportedQuota, 3000))
    run(write("c"), failsWith: .storageQuotaExceeded)
    run(.configure(.storageQuota, 3001), failsWith: .invalidSetting)
    let admin = Sender(Credential(token: "root"))
    run(.configure(.supportedQuota, 0), by: admin, failsWith: .permissionDenied)
    for setting in ClusterSetting.allCases.reversed() { run(.configure(setting, 8 << 20)) }
    // The supported quota also reduces the capacity of the reply cache.
    run(write("large", filler(1 << 20)))
    for code: ErrorCode? in [nil, .overloaded] { run(read("large"), by: user, failsWith: code) }
    let alarm = Alarm(.noSpace, member: 1)
    run(.setAlarm(alarm, isActive: true))
    run(write("a"), failsWith: .storageQuotaExceeded)
    run(.grantLease(ttl: 1000), failsWith: .storageQuotaExceeded)
    run(.setAlarm(alarm, isActive: false))
    run(.setAlarm(alarm, isActive: false), failsWith: .conditionFailed)
    run(count: Alarm.maxCount + 1, failsWith: .limitReached) {
      .setAlarm(Alarm(.corrupt, member: UInt64($0)), isActive: true)
    }
  }

  /// Lets the history's limit follow the data and a deletion, with keys that count twice.
  private func recordDefaultHistorySize() {
    beginSection("history-size", limits: ["minHistoryBytes": 1000, "cleanupSteps": 1])
    run(.configure(.storageQuota, 1 << 20))
    let keys = (0..<6).map { "\($0)" + String(repeating: "k", count: 99) }
    for key in keys + keys { run(write(key, filler(300))) }
    run(.deleteRange(DeleteRange(.all)))
    for _ in 0..<4 {
      for _ in 0..<4 { run(write("a", filler(700))) }
      wait(milliseconds: 200_000)
    }
  }

  /// Fills the tables whose default capacities are too large to reach.
  private func recordFullTables() throws {
    let open = Command.openSession(OpenSession(ttl: 60_000))
    let get = Command.operation(read("a"))
    try fill("sessions", capacity: 8) { _ in open }
    for _ in 0..<8 { send(.node, open) }
    send(.node, open, failsWith: .tooManySessions)
    try fill("leases", capacity: 8) { _ in .grantLease(ttl: 60_000) }
    try fill("lockRequests", capacity: 8, usesSessions: true) { lock("\($0)") }
    try fill("oneShots", capacity: 8) { _ in get }
    try fill("oneShotBytes", capacity: 8000) { _ in get }
    try fill("totalStoredReplyBytes", capacity: 8000, usesSessions: true) { _ in get }
    beginSection("full-bindings", limits: ["bindings": 2])
    run(count: 3, failsWith: .limitReached) {
      .bindPrefix(BindPrefix(prefix: name("p", $0), lock: [97]))
    }
  }

  /// Repeats a command until it fails for each of four users, and then for the owner.
  ///
  /// This reaches a user's quota, the limit for all ordinary users, and the table's capacity.
  private func fill(
    _ limit: String,
    capacity: Int,
    usesSessions: Bool = false,
    _ command: (UInt64) -> Command
  ) throws {
    beginSection("full-\(limit)", limits: [limit: capacity])
    run(write("a", filler(1000)))
    var senders = (1...4).map { addUser("user\($0)", [.read([]), .lock([])]) } + [Sender(.owner)]
    // This frees the reply cache before and after the last change.
    wait(milliseconds: 2000)
    enableAuth()
    wait(milliseconds: 2000)
    if usesSessions { senders = try senders.map { try openSession(of: $0.credential) } }
    for sender in senders {
      sender.acknowledgesReplies = false
      for _ in 0..<8 {
        if case .failure? = attempt(command(state.appliedIndex.rawValue), by: sender) { break }
      }
    }
  }
}
