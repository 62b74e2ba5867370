package import RoostBase
package import RoostWire

/// Who sent a request or asks a question, as far as this state knows.
struct Asker {
  /// Where the user stands; nil: what the connection has shown belongs to nobody.
  var place: Int?
  /// May do everything: rights are not checked, or the owner of a data directory asks.
  var isFree: Bool
}

/// Rights: every request is judged by the users as they are at its place in the log, so that all replicas agree.
extension ReplicatedState {
  /// Whether rights are checked.
  package var checksRights: Bool { users.areChecked }

  /// The entry that last changed who may do what.
  package var usersChangedAt: LogIndex { LogIndex(users.changedAt) }

  /// When the next token expires.
  var nextTokenExpiry: ClusterTime { ClusterTime(users.nextExpiry(after: time.rawValue)) }

  /// The number of the user that a credential belongs to; 0: nobody's.
  ///
  /// It is asked for before rights are checked too: what a user begins then is still the user's afterwards.
  func userNumber(of credential: Credential) -> UInt64 {
    users.place(of: credential, at: time.rawValue).map { users.users[$0].number } ?? 0
  }

  /// Why one may not send requests under a session, if so: it belongs to the user that has opened it.
  func refusal(of asker: Asker, underSessionIn slot: UInt32) -> ErrorCode? {
    guard !asker.isFree else { return nil }
    guard let place = asker.place else { return .notAuthenticated }
    let isOwn = sessions.withElement(slot) { $0.user == users.users[place].number }
    return isOwn ? nil : .notAuthorised
  }

  /// Returns whether `credential` may receive a session's events, or `nil` if permissions are
  /// checked and this replica doesn't know the session.
  package func canReceiveEvents(of session: SessionID, with credential: Credential) -> Bool? {
    let asker = users.asker(with: credential, at: time.rawValue)
    guard !asker.isFree else { return true }
    return sessions.slot(of: session.rawValue).map { refusal(of: asker, underSessionIn: $0) == nil }
  }

  /// Asks for every single access of a command whether the caller may.
  func authorise(_ command: Command, for asker: Asker) throws(Failure) {
    guard !asker.isFree else { return }
    guard let place = asker.place else { throw Failure(.notAuthenticated) }
    var isPermitted = true
    Access.forEach(in: command) { if !allows($0, place) { isPermitted = false } }
    guard isPermitted else { throw Failure(.notAuthorised) }
  }

  func authorise(_ query: Query, for asker: Asker) throws(Failure) {
    guard !asker.isFree, query != .me else { return }
    guard let place = asker.place else { throw Failure(.notAuthenticated) }
    var isPermitted = true
    Access.forEach(in: query) { if !allows($0, place) { isPermitted = false } }
    // Permission to read a key includes its TTL, but not the names of the lease's other keys.
    if !isPermitted, case .lease(let id, limit: 0) = query {
      isPermitted = hasReadableKey(onLease: id, place)
    }
    guard isPermitted else { throw Failure(.notAuthorised) }
  }

  private func hasReadableKey(onLease id: UInt64, _ user: Int) -> Bool {
    ([user] + users.users[user].likes).contains { role in
      users.users[role].rights.reads.contains { prefix in
        let range = KeyRange(prefix: Keyspace.attachmentKey(id) + prefix)
        return keyspace.attachments.liveCount(from: range.start.span, to: range.end) > 0
      }
    }
  }

  /// Why somebody may not do what no command of the log does, if so.
  package func refusal(of access: Access, by credential: Credential) -> Failure? {
    let asker = users.asker(with: credential, at: time.rawValue)
    guard !asker.isFree else { return nil }
    guard let place = asker.place else { return Failure(.notAuthenticated) }
    return allows(access, place) ? nil : Failure(.notAuthorised)
  }

  private func allows(_ access: Access, _ place: Int) -> Bool {
    switch access {
    case .read(let range): users.mayRead(place, range)
    case .write(let range): users.mayWrite(place, range)
    case .attach(let id), .lease(let id): owns(id, place)
    case .lock(let name): users.mayLock(place, name)
    case .seeLock(let name): users.mayLock(place, name) || users.looks(place)
    // Nobody knows what a command means to it.
    case .machine: users.mayWrite(place, .everything)
    case .user(let name): users.users[place].name == name || users.isAdmin(place)
    case .look: users.looks(place)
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
  package func paceLimits(of credential: Credential) -> PaceLimits? {
    guard users.areChecked, users.hasPaceLimits,
      let place = users.place(of: credential, at: time.rawValue)
    else { return nil }
    return users.paceLimits(of: place)
  }

  /// How many watches a user may have on a node; nil: there is no limit.
  func watchLimit(of credential: Credential) -> UInt64? {
    guard users.areChecked, let place = users.place(of: credential, at: time.rawValue) else {
      return nil
    }
    return users.limit(.watches, of: place)
  }

  /// The name of the user that a credential belongs to; nil: nobody's.
  package func userName(of credential: Credential) -> [UInt8]? {
    users.place(of: credential, at: time.rawValue).map { users.users[$0].name }
  }

  // MARK: Commands and queries

  mutating func change(
    _ change: UserChange,
    by caller: Caller,
    into output: inout AppliedOutput
  ) throws(Failure) {
    let first = try users.make(
      change,
      by: caller.credential,
      at: appliedIndex.rawValue,
      time.rawValue
    )
    // Replies alone don't tell what a user has become.
    transcript = StateHash.mix(transcript ^ UInt64(CRC32C(of: users.encoded().span).value))
    guard case .check(let isOn, _) = change else { return output.reply(.done) }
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
  func tellUser(of credential: Credential, into output: inout [UInt8]) {
    var list: [UserInfo] = []
    if let place = users.place(of: credential, at: time.rawValue) {
      let token = users.users[place].tokens.filter { $0.credential == credential }
      var user = users.users[place]
      user.tokens = token
      list.append(describe(user))
    }
    Reply.inspection(.users(areChecked: users.areChecked, list)).encode(into: &output)
  }

  func listUsers(after name: [UInt8], _ limit: UInt32, into output: inout [UInt8]) {
    let rest = users.users.drop { Record.compare($0.name.span, name.span) <= 0 }
    var (list, byteCount): ([UserInfo], Int) = ([], 0)
    for user in rest.prefix(min(Int(limit), limits.listed)) where byteCount < limits.pageBytes {
      let info = describe(user)
      byteCount += info.encoded().count
      list.append(info)
    }
    Reply.inspection(.users(areChecked: users.areChecked, list)).encode(into: &output)
  }

  func tellRight(
    _ rule: UserRule,
    of name: [UInt8],
    into output: inout [UInt8]
  ) throws(Failure) {
    Reply.inspection(.right(try users.rule(of: name, for: rule))).encode(into: &output)
  }
}
