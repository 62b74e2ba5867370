package import RoostBase
package import RoostWire

/// Who sent a request or asks a question, as far as this state knows.
struct Principal {
  /// Where the user stands; nil: what the connection has shown belongs to nobody.
  var userIndex: Int?
  /// May do everything: rights are not checked, or the owner of a data directory asks.
  var isUnrestricted: Bool
}

/// Rights: every request is judged by the users as they are at its place in the log, so that all replicas agree.
extension ReplicatedState {
  /// Whether rights are checked.
  package var isAuthEnabled: Bool { users.isAuthEnabled }

  /// The entry that last changed who may do what.
  package var usersChangedAt: LogIndex { LogIndex(users.changedAt) }

  /// When the next token expires.
  var nextTokenExpiry: ClusterTime { ClusterTime(users.nextExpiry(after: time.rawValue)) }

  /// The number of the user that a credential belongs to; 0: nobody's.
  ///
  /// It is asked for before rights are checked too: what a user begins then is still the user's afterwards.
  func userNumber(of credential: Credential) -> UInt64 {
    users.userIndex(of: credential, at: time.rawValue).map { users.users[$0].number } ?? 0
  }

  /// Why one may not send requests under a session, if so: it belongs to the user that has opened it.
  func authorizationError(of asker: Principal, underSessionIn slot: UInt32) -> ErrorCode? {
    guard !asker.isUnrestricted else { return nil }
    guard let place = asker.userIndex else { return .notAuthenticated }
    let isOwn = sessions.withElement(slot) { $0.user == users.users[place].number }
    return isOwn ? nil : .permissionDenied
  }

  /// Returns whether `credential` may receive a session's events, or `nil` if permissions are
  /// checked and this replica doesn't know the session.
  package func canReceiveEvents(of session: SessionID, with credential: Credential) -> Bool? {
    let asker = users.principal(with: credential, at: time.rawValue)
    guard !asker.isUnrestricted else { return true }
    return sessions.slot(of: session.rawValue).map {
      authorizationError(of: asker, underSessionIn: $0) == nil
    }
  }

  /// Asks for every single access of a command whether the caller may.
  func authorize(_ command: Command, for asker: Principal) throws(Failure) {
    guard !asker.isUnrestricted else { return }
    guard let place = asker.userIndex else { throw Failure(.notAuthenticated) }
    var isPermitted = true
    Access.forEach(in: command) { if !allows($0, place) { isPermitted = false } }
    guard isPermitted else { throw Failure(.permissionDenied) }
  }

  func authorize(_ query: Query, for asker: Principal) throws(Failure) {
    guard !asker.isUnrestricted, query != .me else { return }
    guard let place = asker.userIndex else { throw Failure(.notAuthenticated) }
    var isPermitted = true
    Access.forEach(in: query) { if !allows($0, place) { isPermitted = false } }
    // Permission to read a key includes its TTL, but not the names of the lease's other keys.
    if !isPermitted, case .lease(let id, limit: 0) = query {
      isPermitted = hasReadableKey(onLease: id, place)
    }
    guard isPermitted else { throw Failure(.permissionDenied) }
  }

  private func hasReadableKey(onLease id: UInt64, _ user: Int) -> Bool {
    ([user] + users.users[user].inheritedRoles).contains { role in
      users.users[role].permissions.reads.contains { prefix in
        let range = KeyRange(prefix: MVCCStore.attachmentKey(id) + prefix)
        return keyspace.attachments.liveCount(from: range.start.span, to: range.end) > 0
      }
    }
  }

  /// Why somebody may not do what no command of the log does, if so.
  package func authorizationError(of access: Access, by credential: Credential) -> Failure? {
    let asker = users.principal(with: credential, at: time.rawValue)
    guard !asker.isUnrestricted else { return nil }
    guard let place = asker.userIndex else { return Failure(.notAuthenticated) }
    return allows(access, place) ? nil : Failure(.permissionDenied)
  }

  private func allows(_ access: Access, _ place: Int) -> Bool {
    switch access {
    case .read(let range): users.canRead(place, range)
    case .write(let range): users.canWrite(place, range)
    case .attach(let id), .lease(let id): owns(id, place)
    case .lock(let name): users.canLock(place, name)
    case .inspectLock(let name): users.canLock(place, name) || users.canMonitor(place)
    // Nobody knows what a command means to it.
    case .machine: users.canWrite(place, .everything)
    case .user(let name): users.users[place].name == name || users.isAdmin(place)
    case .monitor: users.canMonitor(place)
    case .administer: users.isAdmin(place)
    }
  }

  /// Whether a lease or session belongs to a user, or to nobody because it is not there.
  private func owns(_ id: UInt64, _ place: Int) -> Bool {
    let owner =
      leases.slot(of: id).map { leases.withElement($0) { $0.user } }
      ?? sessions.slot(of: id).map { sessions.withElement($0) { $0.user } }
    return owner == nil || owner == users.users[place].number || users.isAdmin(place)
  }

  /// What a user may send to a node; nil: there is no limit.
  package func rateLimits(of credential: Credential) -> RateLimits? {
    guard users.isAuthEnabled, users.hasRateLimits,
      let place = users.userIndex(of: credential, at: time.rawValue)
    else { return nil }
    return users.rateLimits(of: place)
  }

  /// How many watches a user may have on a node; nil: there is no limit.
  func watchLimit(of credential: Credential) -> UInt64? {
    guard users.isAuthEnabled, let place = users.userIndex(of: credential, at: time.rawValue) else {
      return nil
    }
    return users.limit(.watches, of: place)
  }

  /// The name of the user that a credential belongs to; nil: nobody's.
  package func userName(of credential: Credential) -> [UInt8]? {
    users.userIndex(of: credential, at: time.rawValue).map { users.users[$0].name }
  }

  // MARK: Commands and queries

  mutating func change(
    _ change: UserChange,
    by caller: Caller,
    into output: inout AppliedOutput
  ) throws(Failure) {
    let first = try users.apply(
      change,
      by: caller.credential,
      at: appliedIndex.rawValue,
      time.rawValue
    )
    // Replies alone don't tell what a user has become.
    transcript = StateHash.mix(transcript ^ UInt64(CRC32C(of: users.encoded().span).value))
    guard case .setAuthEnabled(let isOn, _) = change else { return output.reply(.done) }
    let admins = first.map { [describe($0)] } ?? []
    output.reply(.inspection(.users(areChecked: isOn, admins)))
  }

  private func describe(_ user: UserTable.User) -> UserInfo {
    let now = max(time, presentTime).rawValue
    let tokens = user.tokens.map { token in
      let left = (token.expiry - min(token.expiry, now)) / 1_000_000
      return UserInfo.Token(label: token.label, remaining: token.expiry == .max ? .max : left)
    }
    return UserInfo(name: user.name, rules: user.rules, tokens: tokens)
  }

  /// Tells who asks: nobody, or one user.
  func reportUser(of credential: Credential, into output: inout [UInt8]) {
    var list: [UserInfo] = []
    if let place = users.userIndex(of: credential, at: time.rawValue) {
      let token = users.users[place].tokens.filter { $0.credential == credential }
      var user = users.users[place]
      user.tokens = token
      list.append(describe(user))
    }
    Reply.inspection(.users(areChecked: users.isAuthEnabled, list)).encode(into: &output)
  }

  func listUsers(after name: [UInt8], _ limit: UInt32, into output: inout [UInt8]) {
    let rest = users.users.drop { KeyRecord.compare($0.name.span, name.span) <= 0 }
    var (list, byteCount): ([UserInfo], Int) = ([], 0)
    for user in rest.prefix(min(Int(limit), limits.listed)) where byteCount < limits.pageBytes {
      let info = describe(user)
      byteCount += info.encoded().count
      list.append(info)
    }
    Reply.inspection(.users(areChecked: users.isAuthEnabled, list)).encode(into: &output)
  }

  func reportPermission(
    _ rule: UserRule,
    of name: [UInt8],
    into output: inout [UInt8]
  ) throws(Failure) {
    Reply.inspection(.permission(try users.rule(of: name, for: rule))).encode(into: &output)
  }
}
