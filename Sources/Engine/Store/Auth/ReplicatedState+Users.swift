package import RoostBase
package import RoostWire

/// The identity used to authorize a request or query.
struct Principal {
  /// The index in the user table, or `nil` if the caller is unauthenticated or unrestricted.
  var userIndex: Int?
  /// Whether permission checks are skipped because auth is disabled or the caller owns the data
  /// directory.
  var isUnrestricted: Bool
}

/// Authorization and user management.
///
/// Each request is checked against the user table as of its log position, so all replicas agree.
extension ReplicatedState {
  /// Whether permissions are enforced.
  package var isAuthEnabled: Bool { users.isAuthEnabled }

  /// A function that returns whether a credential is currently valid, or `nil` if auth is disabled.
  ///
  /// The function doesn't see later changes to the user table or later token expirations.
  package var credentialValidator: (@Sendable (Credential) -> Bool)? {
    guard users.isAuthEnabled else { return nil }
    return { [users, time] in $0 == .owner || users.userIndex(of: $0, at: time.rawValue) != nil }
  }
  /// The index of the last entry that changed the user table.
  package var lastUserChangeIndex: LogIndex { LogIndex(users.lastChangeIndex) }

  /// The time at which the next token expires.
  package var nextTokenExpiry: ClusterTime { ClusterTime(users.nextExpiry(after: time.rawValue)) }

  /// Returns the ID of the credential's user, or 0 if there is none.
  ///
  /// This also works while auth is disabled, so users keep their sessions and leases once it is
  /// enabled.
  package func userID(of credential: Credential) -> UInt64 {
    users.userIndex(of: credential, at: time.rawValue).map { users.users[$0].id } ?? 0
  }

  /// Returns an error code unless the principal owns the session or is unrestricted.
  func authorizationError(for principal: Principal, sessionSlot slot: UInt32) -> ErrorCode? {
    guard !principal.isUnrestricted else { return nil }
    guard let userIndex = principal.userIndex else { return .notAuthenticated }
    let isOwner = sessions.withElement(slot) { $0.user == users.users[userIndex].id }
    return isOwner ? nil : .permissionDenied
  }

  /// Returns whether the client with `credential` may receive a session's events.
  ///
  /// The result is `nil` if the client is subject to permission checks and this replica doesn't
  /// know the session.
  package func canReceiveEvents(of session: SessionID, with credential: Credential) -> Bool? {
    let principal = users.principal(with: credential, at: time.rawValue)
    guard !principal.isUnrestricted else { return true }
    return sessions.slot(of: session.rawValue).map {
      authorizationError(for: principal, sessionSlot: $0) == nil
    }
  }

  /// Throws unless the principal has permission for every access that the command makes.
  func authorize(_ command: Command, for principal: Principal) throws(Failure) {
    guard !principal.isUnrestricted else { return }
    guard let userIndex = principal.userIndex else { throw Failure(.notAuthenticated) }
    var isPermitted = true
    Access.forEach(in: command) { if !allows($0, userIndex) { isPermitted = false } }
    guard isPermitted else { throw Failure(.permissionDenied) }
  }

  func authorize(_ query: Query, for principal: Principal) throws(Failure) {
    guard !principal.isUnrestricted, query != .currentUser else { return }
    guard let userIndex = principal.userIndex else { throw Failure(.notAuthenticated) }
    var isPermitted = true
    Access.forEach(in: query) { if !allows($0, userIndex) { isPermitted = false } }
    // A user who can read one of the lease's keys may also read the lease's TTL, but may not list
    // its other keys.
    if !isPermitted, case .lease(let id, limit: 0) = query {
      isPermitted = hasReadableKey(onLease: id, userIndex)
    }
    guard isPermitted else { throw Failure(.permissionDenied) }
  }

  private func hasReadableKey(onLease id: UInt64, _ user: Int) -> Bool {
    ([user] + users.users[user].inheritedRoles).contains { role in
      users.users[role].permissions.readPrefixes.contains { prefix in
        let range = KeyRange(prefix: MVCCStore.attachmentKey(id) + prefix)
        return keyspace.attachments.liveCount(from: range.start.span, to: range.end) > 0
      }
    }
  }

  /// Authorizes an access that doesn't go through the log, returning `nil` if it is permitted.
  package func authorizationError(of access: Access, by credential: Credential) -> Failure? {
    let principal = users.principal(with: credential, at: time.rawValue)
    guard !principal.isUnrestricted else { return nil }
    guard let userIndex = principal.userIndex else { return Failure(.notAuthenticated) }
    return allows(access, userIndex) ? nil : Failure(.permissionDenied)
  }

  private func allows(_ access: Access, _ userIndex: Int) -> Bool {
    switch access {
    case .read(let range): users.canRead(userIndex, range)
    case .write(let range): users.canWrite(userIndex, range)
    case .attach(let id), .lease(let id): owns(id, userIndex)
    case .lock(let name): users.canLock(userIndex, name)
    case .inspectLock(let name): users.canLock(userIndex, name) || users.canMonitor(userIndex)
    // Application commands are opaque, so require write permission for all keys.
    case .machine: users.canWrite(userIndex, .all)
    case .user(let name): users.users[userIndex].name == name || users.isAdmin(userIndex)
    case .monitor: users.canMonitor(userIndex)
    case .administer: users.isAdmin(userIndex)
    }
  }

  /// Returns `true` if the user owns the lease or session, the user is an admin, or `id` doesn't
  /// exist.
  private func owns(_ id: UInt64, _ userIndex: Int) -> Bool {
    let owner =
      leases.slot(of: id).map { leases.withElement($0) { $0.user } }
      ?? sessions.slot(of: id).map { sessions.withElement($0) { $0.user } }
    return owner == nil || owner == users.users[userIndex].id || users.isAdmin(userIndex)
  }

  /// Returns the user's per-node rate limits, or `nil` if there are none.
  package func rateLimits(of credential: Credential) -> RateLimits? {
    guard users.isAuthEnabled, users.hasRateLimits,
      let userIndex = users.userIndex(of: credential, at: time.rawValue)
    else { return nil }
    return users.rateLimits(of: userIndex)
  }

  /// Returns the user's maximum number of watches per node, or `nil` if there is no limit.
  func watchLimit(of credential: Credential) -> UInt64? {
    guard users.isAuthEnabled, let userIndex = users.userIndex(of: credential, at: time.rawValue)
    else {
      return nil
    }
    return users.limit(.watches, of: userIndex)
  }

  /// Returns the name of the credential's user, or `nil` if there is none.
  package func userName(of credential: Credential) -> [UInt8]? {
    users.userIndex(of: credential, at: time.rawValue).map { users.users[$0].name }
  }

  // MARK: Commands and queries

  mutating func applyUserChange(
    _ change: UserChange,
    by caller: Caller,
    into output: inout AppliedOutput
  ) throws(Failure) {
    let initialAdmin = try users.apply(
      change,
      by: caller.credential,
      at: appliedIndex.rawValue,
      time.rawValue
    )
    // The reply doesn't reflect the change, so hash the user table to detect divergence.
    outputHash = StateHash.mix(outputHash ^ UInt64(CRC32C(of: users.encoded().span).value))
    guard case .setAuthEnabled(let isEnabled, _) = change else { return output.reply(.done) }
    let admins = initialAdmin.map { [describe($0)] } ?? []
    output.reply(.inspection(.users(isAuthEnabled: isEnabled, admins)))
  }

  private func describe(_ user: UserTable.User) -> UserInfo {
    let now = max(time, estimatedTime).rawValue
    let tokens = user.tokens.map { token in
      let remainingTTL = (token.expiry - min(token.expiry, now)) / 1_000_000
      return UserInfo.Token(
        label: token.label,
        remaining: token.expiry == .max ? .max : remainingTTL
      )
    }
    return UserInfo(name: user.name, rules: user.rules, tokens: tokens)
  }

  /// Appends a reply that describes the caller's user, or an empty list if it is unauthenticated.
  func reportUser(of credential: Credential, into output: inout [UInt8]) {
    var list: [UserInfo] = []
    if let userIndex = users.userIndex(of: credential, at: time.rawValue) {
      let matchingTokens = users.users[userIndex].tokens.filter { $0.credential == credential }
      var user = users.users[userIndex]
      user.tokens = matchingTokens
      list.append(describe(user))
    }
    Reply.inspection(.users(isAuthEnabled: users.isAuthEnabled, list)).encode(into: &output)
  }

  func listUsers(after name: [UInt8], _ limit: UInt32, into output: inout [UInt8]) {
    let remainingUsers = users.users.drop { KeyRecord.compare($0.name.span, name.span) <= 0 }
    var (list, byteCount): ([UserInfo], Int) = ([], 0)
    for user in remainingUsers.prefix(min(Int(limit), limits.maxListItems))
    where byteCount < limits.pageBytes {
      let info = describe(user)
      byteCount += info.encoded().count
      list.append(info)
    }
    Reply.inspection(.users(isAuthEnabled: users.isAuthEnabled, list)).encode(into: &output)
  }

  func reportPermission(
    _ rule: UserRule,
    of name: [UInt8],
    into output: inout [UInt8]
  ) throws(Failure) {
    let match = try users.matchingRule(forUser: name, allowing: rule)
    Reply.inspection(.permission(match)).encode(into: &output)
  }
}
