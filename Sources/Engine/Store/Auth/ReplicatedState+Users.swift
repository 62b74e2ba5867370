package import RoostBase
package import RoostWire

/// The identity used to authorize a request or query.
struct Principal {
  /// The index in the user table, or `nil` if auth is disabled or the caller isn't a user.
  var userIndex: Int?
  /// Whether permission checks are skipped because auth is disabled, the caller owns the data
  /// directory, or the request is delegated, meaning that a node writes its own keys for a user.
  var isUnrestricted: Bool
}

/// A value that differs after any change to the user table, even within one log entry.
package struct UserVersion: Equatable, Sendable {
  /// The version of a table that has never been modified.
  package static let initial = UserVersion()

  var index: UInt64 = 0
  var changeCount = 0
}

/// Authentication and user management.
extension ReplicatedState {
  /// Whether permissions are enforced.
  package var isAuthEnabled: Bool { users.isAuthEnabled }

  /// A function that returns whether a credential is currently valid, or `nil` if auth is disabled.
  ///
  /// The function doesn't see later changes to the user table or later token expirations.
  package var credentialValidator: (@Sendable (Credential) -> Bool)? {
    guard users.isAuthEnabled else { return nil }
    return { [credentials = users.credentials, time] credential in
      credential == .owner || credentials.userIndex(of: credential, at: time) != nil
    }
  }

  package var userVersion: UserVersion {
    UserVersion(index: users.lastChangeIndex, changeCount: users.changeCount)
  }
  /// The time at which the next token expires.
  package var nextTokenExpiry: ClusterTime {
    users.credentials.nextExpiry(after: time)
  }

  /// Enables authentication in a new cluster's state, for the holder of the admin certificate.
  package mutating func createFirstAdmin() {
    users.createFirstAdmin()
    rebuildQuotas()
  }

  /// Returns the salt of a user's password and the credential of its token, if the user has one.
  package func password(of name: [UInt8]) -> (salt: PasswordSalt, credential: Credential)? {
    users.password(of: name)
  }

  /// Returns the ID of the credential's user, or 0 if there is none.
  ///
  /// This also works while auth is disabled, so users keep their sessions and leases once it is
  /// enabled.
  package func userID(of credential: Credential) -> UserID {
    users.userIndex(of: credential, at: time).map { users[$0].id } ?? .zero
  }

  /// Returns an error code unless the principal owns the session or is unrestricted.
  func authorizationError(for principal: Principal, sessionSlot slot: UInt32) -> ErrorCode? {
    guard !principal.isUnrestricted else { return nil }
    guard let userIndex = principal.userIndex else { return .notAuthenticated }
    let isOwner = sessions.withElement(slot) { $0.user == users[userIndex].id }
    return isOwner ? nil : .permissionDenied
  }

  /// Returns the ID of the user that opened a session, or `nil` if the session is unknown.
  package func owner(of session: SessionID) -> UserID? {
    sessions.slot(of: session).map { sessions.withElement($0) { $0.user } }
  }

  /// Returns whether the client with `credential` may receive a session's events.
  ///
  /// The result is `nil` if the client is subject to permission checks and this replica doesn't
  /// know the session.
  package func canReceiveEvents(of session: SessionID, with credential: Credential) -> Bool? {
    let principal = users.principal(with: credential, at: time)
    guard !principal.isUnrestricted else { return true }
    guard principal.userIndex != nil else { return false }
    return sessions.slot(of: session).map {
      authorizationError(for: principal, sessionSlot: $0) == nil
    }
  }

  /// Returns the user's per-node rate limits, or `nil` if there are none.
  package func rateLimits(of credential: Credential) -> RateLimits? {
    guard users.isAuthEnabled, users.hasRateLimits,
      let userIndex = users.userIndex(of: credential, at: time)
    else { return nil }
    return users.rateLimits(of: userIndex)
  }

  /// Returns whether a request renews or releases a session, lease, or lock of the given user.
  package func isHeld(by user: UserID, subjectOf request: Request) -> Bool {
    func ownsLease(_ id: LeaseNumber) -> Bool {
      liveLease(id).map { leases.withElement($0) { $0.user == user && !$0.isImplicit } } ?? false
    }
    func ownsSession(_ id: SessionID) -> Bool { liveSession(id) != nil && owner(of: id) == user }
    func ownsGrant(_ token: LockToken) -> Bool {
      locks.findRequest(withToken: token).flatMap { locks.requests[$0] }
        .map { ownsSession($0.session) } ?? false
    }
    switch (request.command, request.identity) {
    case (.keepAlive, .session(let id, _, _)), (.keepAliveWithGrants, .session(let id, _, _)),
      (.closeSession, .session(let id, _, _)):
      return ownsSession(id)
    case (.renewLeases(let ids), _): return ids.contains { ownsLease(LeaseNumber($0)) }
    case (.revokeLease(let id), _): return ownsLease(LeaseNumber(id))
    case (.release(let release), _): return ownsGrant(LockToken(release.token))
    case (.renewGrant(let fence), _), (.releaseGrant(let fence), _):
      return ownsGrant(LockToken(fence.token))
    default: return false
    }
  }

  /// Returns the name of the credential's user, or `nil` if there is none.
  package func userName(of credential: Credential) -> [UInt8]? {
    users.userIndex(of: credential, at: time).map { users[$0].name }
  }

  /// Returns the label of a token, or `nil` if the credential is unknown or a certificate's.
  package func tokenLabel(of credential: Credential) -> [UInt8]? {
    guard let index = users.userIndex(of: credential, at: time) else { return nil }
    return users[index].tokens.first { $0.credential == credential }?.label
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
      time
    )
    hash(change)
    quotas.reconcile(with: users)
    if case .remove = change { scheduleLeaseSweep() }
    guard case .setAuthEnabled(let isEnabled, _) = change else { return output.reply(.done) }
    let admins = initialAdmin.map { [describe($0, at: time)] } ?? []
    output.reply(.inspection(.users(isAuthEnabled: isEnabled, admins)))
  }

  /// Adds a change to the state hash, since no reply reflects it.
  mutating func hash(_ change: UserChange) {
    let encodedChange = Command.user(change).encoded()
    outputHash = StateHash.mix(outputHash ^ UInt64(CRC32C(of: encodedChange.span).value))
  }

  private func describe(_ user: UserTable.User, at time: ClusterTime) -> UserInfo {
    let tokens = user.tokens.map { token in
      let remainingTTL = token.expiry.nanoseconds(since: time) / 1_000_000
      return UserInfo.Token(
        label: token.label,
        remaining: token.expiry == .never ? .max : remainingTTL
      )
    }
    return UserInfo(name: user.name, rules: user.rules, tokens: tokens)
  }

  /// Appends a reply that describes the caller's user, or an empty list if it is unauthenticated.
  func reportUser(of credential: Credential, into output: inout [UInt8]) {
    var list: [UserInfo] = []
    if let userIndex = users.userIndex(of: credential, at: time) {
      let matchingTokens = users[userIndex].tokens.filter { $0.credential == credential }
      var user = users[userIndex]
      user.tokens = matchingTokens
      list.append(describe(user, at: displayTime))
    }
    Reply.inspection(.users(isAuthEnabled: users.isAuthEnabled, list)).encode(into: &output)
  }

  /// Appends a reply that lists the caller's user and then its roles, up to the size of a page.
  ///
  /// Tokens are omitted, because a role can be a user with tokens of its own.
  func reportRoles(of credential: Credential, into output: inout [UInt8]) {
    var list: [UserInfo] = []
    var byteCount = 0
    if let caller = users.userIndex(of: credential, at: time) {
      for index in [caller] + users[caller].inheritedRoles
      where byteCount < limits.pageBytes {
        let info = UserInfo(name: users[index].name, rules: users[index].rules)
        byteCount += info.encoded().count
        list.append(info)
      }
    }
    Reply.inspection(.users(isAuthEnabled: users.isAuthEnabled, list)).encode(into: &output)
  }

  func listUsers(after name: [UInt8], _ limit: UInt32, into output: inout [UInt8]) {
    var list: [UserInfo] = []
    var byteCount = 0
    for index in users.indexes(after: name).prefix(min(Int(limit), limits.maxListItems))
    where byteCount < limits.pageBytes {
      let info = describe(users[index], at: displayTime)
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
