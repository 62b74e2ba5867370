import RoostBase
package import RoostWire

/// The users, their permissions, and their credentials.
///
/// A user is a name with a list of rules. A user with no token or certificate acts as a role, which
/// other users inherit from with an `inherit` rule. There are no deny rules.
struct UserTable: Sendable {
  /// A bearer token that authenticates a user until it expires.
  struct Token: Sendable {
    let label: [UInt8]
    let credential: Credential
    /// The expiration time, or ``ClusterTime/never`` if the token never expires.
    var expiry: ClusterTime
    /// The salt that derives the token from the user's password, or `nil` if the token is random.
    var salt: PasswordSalt?
  }

  struct User: Sendable {
    /// A unique ID that is never reused, so a new user can't take over a deleted user's resources.
    let id: UserID
    let name: [UInt8]
    /// The credential that a client gets by presenting a certificate with this user's name as its
    /// common name.
    let certificate: Credential
    var rules: [UserRule] = []
    var tokens: [Token] = []
    var permissions = Permissions()
    /// The indexes of the users that this user inherits rules from.
    var inheritedRoles: [Int] = []

    init(id: UserID, name: [UInt8]) {
      self.id = id
      self.name = name
      certificate = Credential(commonName: name.span)
    }

    /// The size that counts toward ``UserTable/byteLimit``.
    fileprivate var byteCount: Int {
      guard id != .zero else { return 0 }
      var count = tokens.reduce(64 + name.count) { $0 + 64 + $1.label.count }
      for rule in rules {
        count += 16
        switch rule {
        case .read(let argument), .write(let argument), .lock(let argument), .inherit(let argument):
          count += argument.count
        case .monitor, .backup, .machine, .admin, .limit: break
        }
      }
      return count
    }

    fileprivate func credentialEntries(at index: Int) -> [CredentialIndex.Entry] {
      guard id != .zero else { return [] }
      return [CredentialIndex.Entry(credential: certificate, user: index, expiry: .never)]
        + tokens.map { .init(credential: $0.credential, user: index, expiry: $0.expiry) }
    }
  }

  /// A validated replacement for the user at an index, which hasn't been stored yet.
  private struct Edit {
    let index: Int
    var user: User
  }

  /// The maximum total size of all names, rules, and tokens.
  static let byteLimit = 4 << 20
  /// The element of ``records`` at an index that isn't in use.
  private static let vacancy = User(id: .zero, name: [])

  /// Whether permissions are enforced.
  private(set) var isAuthEnabled = false
  /// The users, each of which keeps its index until it is removed.
  ///
  /// Stable indexes let a change update the table without rebuilding it. They differ between
  /// replicas, so they must not affect any result.
  private(set) var records: [User] = []
  private var vacantIndexes: [Int] = []
  /// The indexes of the users, sorted by name.
  private var indexesByName: [Int] = []
  private var lastUserID = UserID.zero
  /// The index of the last log entry that changed the table.
  private(set) var lastChangeIndex: UInt64 = 0 { didSet { changeCount += 1 } }
  /// The number of changes since the table was loaded, which isn't replicated.
  private(set) var changeCount = 0
  private(set) var credentials = CredentialIndex()
  private var rateLimitedUserCount = 0
  private var byteCount = 0

  init() {}

  subscript(index: Int) -> User {
    _read { yield records[index] }
  }

  /// Whether the table has never been modified.
  var isUnused: Bool { lastChangeIndex == 0 }

  /// Whether any user has a request or byte rate limit.
  var hasRateLimits: Bool { rateLimitedUserCount > 0 }

  // MARK: Authentication

  /// Returns the principal that the credential authenticates at `time`.
  func principal(with credential: Credential, at time: ClusterTime) -> Principal {
    guard isAuthEnabled, credential != .owner else {
      return Principal(userIndex: nil, isUnrestricted: true)
    }
    if let index = credentials.userIndex(of: credential, at: time) {
      return Principal(userIndex: index, isUnrestricted: false)
    }
    let delegator = credentials.userIndex(of: credential.delegated, at: time)
    return Principal(userIndex: delegator, isUnrestricted: delegator != nil)
  }

  /// Returns the index of the credential's user, or `nil` if the credential is unknown or expired.
  func userIndex(of credential: Credential, at time: ClusterTime) -> Int? {
    guard credential != .none else { return nil }
    return credentials.userIndex(of: credential, at: time)
      ?? credentials.userIndex(of: credential.delegated, at: time)
  }

  /// Returns the salt of a user's password and the credential of its token, if the user has one.
  func password(of name: [UInt8]) -> (salt: PasswordSalt, credential: Credential)? {
    guard let index = userIndex(named: name) else { return nil }
    for token in records[index].tokens {
      if let salt = token.salt { return (salt, token.credential) }
    }
    return nil
  }

  private func userIndex(named name: [UInt8]) -> Int? {
    let position = position(of: name)
    guard position < indexesByName.count else { return nil }
    return records[indexesByName[position]].name == name ? indexesByName[position] : nil
  }

  /// Returns the number of users whose names sort before `name`.
  private func position(of name: [UInt8]) -> Int {
    indexesByName.partitionPoint { index in
      let other = records[index].name
      return KeyRecord.compare(other.span, name.span) < 0
    }
  }

  /// Returns the indexes of the users whose names sort after `name`, in name order.
  func indexes(after name: [UInt8]) -> ArraySlice<Int> {
    indexesByName[position(of: name + [0])...]
  }

  // MARK: Authorization

  /// Returns whether the permissions of the user or any of its roles satisfy the predicate.
  func hasPermission(_ index: Int, _ predicate: (borrowing Permissions) -> Bool) -> Bool {
    if predicate(records[index].permissions) { return true }
    for role in records[index].inheritedRoles where predicate(records[role].permissions) {
      return true
    }
    return false
  }

  /// Returns the union of the user's and its roles' permissions.
  ///
  /// Merging takes time, so it pays off only if many checks follow.
  func mergedPermissions(of index: Int) -> Permissions {
    let roles = records[index].inheritedRoles
    guard !roles.isEmpty else { return records[index].permissions }
    return Permissions(merging: ([index] + roles).map { records[$0].permissions })
  }

  func isAdmin(_ index: Int) -> Bool {
    hasPermission(index) { $0.isAdmin }
  }

  func canRead(_ index: Int, _ key: borrowing Span<UInt8>) -> Bool {
    isAdmin(index) || hasPermission(index) { $0.readable.matches(key) }
  }

  func canWrite(_ index: Int, _ key: borrowing Span<UInt8>) -> Bool {
    isAdmin(index) || hasPermission(index) { $0.writable.matches(key) }
  }

  /// Returns the rule that grants the requested permission and the user that defines it, or `nil`
  /// if no rule does.
  func matchingRule(
    forUser name: [UInt8],
    allowing requested: UserRule
  ) throws(Failure) -> UserPermission? {
    guard let index = userIndex(named: name) else { throw Self.userNotFound(name) }
    for role in [index] + records[index].inheritedRoles {
      for rule in records[role].rules where rule.allows(requested) {
        return UserPermission(rule, of: records[role].name)
      }
    }
    return nil
  }

  /// Returns the lowest limit of this kind among the user and its roles, or `nil` if there is none.
  func limit(_ limit: UserRule.Limit, of index: Int) -> UInt64? {
    var lowest = records[index].permissions.limits[limit]
    for role in records[index].inheritedRoles {
      if let value = records[role].permissions.limits[limit] {
        lowest = min(lowest ?? value, value)
      }
    }
    return lowest
  }

  /// Returns the user's per-node rate limits, or `nil` if there are none.
  func rateLimits(of index: Int) -> RateLimits? {
    guard hasRateLimits else { return nil }
    let requests = limit(.requests, of: index)
    let bytes = limit(.bytes, of: index)
    guard requests != nil || bytes != nil else { return nil }
    return RateLimits(user: records[index].id, requests: requests, bytes: bytes)
  }

  // MARK: Changes

  private static func invalidConfiguration(_ message: String) -> Failure {
    Failure(.invalidAuthConfiguration, bytes: Array(message.utf8))
  }

  private static func userNotFound(_ name: [UInt8]) -> Failure {
    invalidConfiguration("user '\(String(decoding: name, as: UTF8.self))' not found")
  }

  /// Applies a change atomically.
  ///
  /// - Parameters:
  ///   - change: The change to apply.
  ///   - caller: The credential of the client that requested the change.
  ///   - index: The index of the log entry that contains the change.
  ///   - time: The entry's cluster time.
  /// - Returns: The `admin` user if enabling auth created a token for it, or `nil` otherwise.
  /// - Throws: A failure if the resulting configuration would be invalid or too large.
  mutating func apply(
    _ change: UserChange,
    by caller: Credential,
    at index: UInt64,
    _ time: ClusterTime
  ) throws(Failure) -> User? {
    var edit: Edit?
    var enablesAuth = isAuthEnabled
    switch change {
    case .set(let name, let rules): edit = try setting(rules, of: name)
    case .changeRules(let name, let added, let removed):
      edit = try changingRules(of: name, adding: added, removing: removed)
    case .remove(let name): edit = try removing(name)
    case .addToken(let name, let label, let ttl, let credential):
      let expiry = ttl == 0 ? .never : time.adding(nanoseconds: ttl.millisecondsAsNanoseconds)
      edit = try adding(Token(label: label, credential: credential, expiry: expiry), to: find(name))
    case .removeToken(let name, let label): edit = try removingToken(label, of: name)
    case .setPassword(let name, let salt, let credential):
      var original = try find(name)
      original.user.tokens.removeAll { $0.salt != nil }
      let label = PasswordSalt.tokenLabel
      let token = Token(label: label, credential: credential, expiry: .never, salt: salt)
      edit = try adding(token, to: original)
    case .setAuthEnabled(let isEnabled, let credential):
      enablesAuth = isEnabled
      let isAdmin = userIndex(of: caller, at: time).map { self.isAdmin($0) } ?? false
      if isEnabled, !isAdmin { edit = try makingAdmin(credential) }
    }
    if let edit, byteCount + growth(from: edit) > Self.byteLimit {
      throw Failure(.limitReached, detail: UInt64(Self.byteLimit))
    }
    // While auth is enabled, a change must leave an admin who can authenticate. The exception is a
    // table that already has none, which the owner of the data directory may still change.
    guard
      !enablesAuth || hasUsableAdmin(after: edit, caller: caller, at: time)
        || isAuthEnabled && !hasUsableAdmin(after: nil, caller: caller, at: time)
    else {
      throw Self.invalidConfiguration(
        "this change would leave no admin; give another user a token and the 'admin' rule first"
      )
    }
    if let edit { commit(edit) }
    isAuthEnabled = enablesAuth
    lastChangeIndex = index
    guard case .setAuthEnabled = change else { return nil }
    return edit?.user
  }

  /// Returns whether an admin can still authenticate after an edit, with an unexpired token or with
  /// the caller's certificate.
  private func hasUsableAdmin(after edit: Edit?, caller: Credential, at time: ClusterTime) -> Bool {
    let editedIndex = edit?.index
    let isEditedAdmin = edit?.user.permissions.isAdmin ?? false
    func isUsableAdmin(_ user: borrowing User) -> Bool {
      let inheritsAdmin = user.inheritedRoles.contains { role in
        role == editedIndex ? isEditedAdmin : records[role].permissions.isAdmin
      }
      guard inheritsAdmin || user.permissions.isAdmin else { return false }
      return user.certificate == caller || user.tokens.contains { $0.expiry > time }
    }
    if let edit, isUsableAdmin(edit.user) { return true }
    return indexesByName.contains { $0 != editedIndex && isUsableAdmin(records[$0]) }
  }

  private func find(_ name: [UInt8]) throws(Failure) -> Edit {
    guard let index = userIndex(named: name) else { throw Self.userNotFound(name) }
    return Edit(index: index, user: records[index])
  }

  private func findOrCreate(_ name: [UInt8]) throws(Failure) -> Edit {
    if let index = userIndex(named: name) { return Edit(index: index, user: records[index]) }
    let user = User(id: lastUserID.next, name: name)
    guard !credentials.contains(user.certificate) else {
      throw Self.invalidConfiguration("this user's certificate credential is in use as a token")
    }
    return Edit(index: vacantIndexes.last ?? records.count, user: user)
  }

  private func setting(_ rules: [UserRule], of name: [UInt8]) throws(Failure) -> Edit {
    var edit = try findOrCreate(name)
    edit.user.rules = rules
    edit.user.permissions = Permissions(rules)
    edit.user.inheritedRoles = []
    for case .inherit(let roleName) in rules {
      guard let index = userIndex(named: roleName), roleName != name else {
        throw Self.userNotFound(roleName)
      }
      guard records[index].inheritedRoles.isEmpty else {
        let text = String(decoding: roleName, as: UTF8.self)
        throw Self.invalidConfiguration("'\(text)' inherits from other users; list them directly")
      }
      edit.user.inheritedRoles.append(index)
    }
    if !edit.user.inheritedRoles.isEmpty, let inheritor = firstInheritor(of: edit.index) {
      throw Self.invalidConfiguration(
        "cannot nest 'inherit' rules: '\(inheritor)' inherits from this user"
      )
    }
    return edit
  }

  private func changingRules(
    of name: [UInt8],
    adding added: [UserRule],
    removing removed: [UserRule]
  ) throws(Failure) -> Edit {
    let discarded = Set(removed)
    var rules = try find(name).user.rules.filter { !discarded.contains($0) }
    for rule in added where !rules.contains(rule) {
      if case .limit(let kind, _) = rule {
        rules.removeAll { if case .limit(kind, _) = $0 { true } else { false } }
      }
      rules.append(rule)
    }
    guard rules.count <= CommandLimits.maxRulesPerUser else {
      throw Self.invalidConfiguration(
        "too many rules: \(rules.count) (limit: \(CommandLimits.maxRulesPerUser))"
      )
    }
    return try setting(rules, of: name)
  }

  /// Returns the name of the first user that inherits from the user at `index`, if any.
  private func firstInheritor(of index: Int) -> String? {
    let inheritor = indexesByName.first { records[$0].inheritedRoles.contains(index) }
    return inheritor.map { String(decoding: records[$0].name, as: UTF8.self) }
  }

  private func removing(_ name: [UInt8]) throws(Failure) -> Edit {
    let index = try find(name).index
    if let inheritor = firstInheritor(of: index) {
      throw Self.invalidConfiguration(
        "'\(inheritor)' inherits from this user; remove that rule first"
      )
    }
    return Edit(index: index, user: Self.vacancy)
  }

  private func adding(_ token: Token, to original: Edit) throws(Failure) -> Edit {
    var edit = original
    guard !edit.user.tokens.contains(where: { $0.label == token.label }) else {
      let text = String(decoding: token.label, as: UTF8.self)
      throw Self.invalidConfiguration("token '\(text)' already exists for this user")
    }
    guard !credentials.contains(token.credential), token.credential != edit.user.certificate else {
      throw Self.invalidConfiguration("token is already in use")
    }
    guard edit.user.tokens.count < CommandLimits.maxTokensPerUser else {
      throw Self.invalidConfiguration(
        "user already has \(CommandLimits.maxTokensPerUser) tokens; revoke one first"
      )
    }
    edit.user.tokens.append(token)
    return edit
  }

  private func removingToken(_ label: [UInt8], of name: [UInt8]) throws(Failure) -> Edit {
    var edit = try find(name)
    guard let tokenIndex = edit.user.tokens.firstIndex(where: { $0.label == label }) else {
      throw Self.invalidConfiguration(
        "token '\(String(decoding: label, as: UTF8.self))' not found for this user"
      )
    }
    edit.user.tokens.remove(at: tokenIndex)
    return edit
  }

  /// Returns the edit that adds a token to the `admin` user, creating the user if necessary.
  private func makingAdmin(_ credential: Credential) throws(Failure) -> Edit {
    var edit = try findOrCreate(Array(Credential.adminName.utf8))
    if !edit.user.rules.contains(.admin) { edit.user.rules.append(.admin) }
    edit.user.permissions = Permissions(edit.user.rules)
    // This is how the owner recovers access, so it must succeed even at the token limit.
    if edit.user.tokens.count >= CommandLimits.maxTokensPerUser { edit.user.tokens.removeFirst() }
    // Find an unused label, because enabling auth earlier may already have added a token.
    let usedLabels = Set(edit.user.tokens.map(\.label))
    var label = Array("initial".utf8)
    var suffix = 1
    while usedLabels.contains(label) {
      suffix += 1
      label = Array("initial-\(suffix)".utf8)
    }
    return try adding(Token(label: label, credential: credential, expiry: .never), to: edit)
  }

  private func growth(from edit: Edit) -> Int {
    edit.user.byteCount - (edit.index < records.count ? records[edit.index].byteCount : 0)
  }

  /// Stores an edited user and updates the indexes.
  private mutating func commit(_ edit: Edit) {
    let index = edit.index
    let user = edit.user
    byteCount += growth(from: edit)
    if index == records.count {
      records.append(Self.vacancy)
      vacantIndexes.append(index)
    }
    if records[index].id == .zero {
      vacantIndexes.removeLast()
      indexesByName.insert(index, at: position(of: user.name))
      lastUserID = user.id
    } else if user.id == .zero {
      indexesByName.remove(at: position(of: records[index].name))
      vacantIndexes.append(index)
    }
    if records[index].permissions.hasRateLimits { rateLimitedUserCount -= 1 }
    if user.permissions.hasRateLimits { rateLimitedUserCount += 1 }
    records[index] = user
    credentials.setEntries(user.credentialEntries(at: index), of: index)
  }

  /// Removes all users and enables auth, as of the log entry at `index`.
  mutating func denyAccess(reservingIDsThrough userID: UserID, at index: UInt64) {
    let lastID = max(lastUserID, userID)
    self = UserTable()
    isAuthEnabled = true
    lastUserID = lastID
    lastChangeIndex = max(index, 1)
  }

  /// Enables authentication in an unused table, with an admin who has only a client certificate.
  mutating func createFirstAdmin() {
    precondition(isUnused, "the user table is in use")
    var user = User(id: UserID(1), name: Array(Credential.adminName.utf8))
    user.rules = [.admin]
    user.permissions = Permissions([.admin])
    commit(Edit(index: 0, user: user))
    enableAuthInNewCluster()
  }

  /// Enables authentication before the first log entry, even if no admin has a token.
  mutating func enableAuthInNewCluster() {
    isAuthEnabled = true
    lastChangeIndex = 1
  }

  private mutating func rebuildCredentials() {
    credentials = CredentialIndex(indexesByName.flatMap { records[$0].credentialEntries(at: $0) })
  }

  /// Builds the derived state after the users have been decoded in name order.
  private mutating func buildIndexes() {
    indexesByName = Array(records.indices)
    for index in records.indices {
      records[index].permissions = Permissions(records[index].rules)
      for case .inherit(let name) in records[index].rules {
        if let role = userIndex(named: name) { records[index].inheritedRoles.append(role) }
      }
      if records[index].permissions.hasRateLimits { rateLimitedUserCount += 1 }
      byteCount += records[index].byteCount
    }
    rebuildCredentials()
  }
}

/// The requests and bytes per second that a user may send to one node, where `nil` is unlimited.
package struct RateLimits: Hashable, Sendable {
  /// The user's ID.
  package let user: UserID
  package let requests: UInt64?
  package let bytes: UInt64?
}

/// The snapshot encoding of the user table.
///
///     size  field
///     1     whether auth is enabled
///     8     last assigned user ID
///     8     log index of the last change
///     4     user count, followed by the users
///
/// Each user is encoded as:
///
///     size  field
///     8     ID
///     2+n   name
///     2     rule count, followed by the rules
///     2     token count, followed by each token's label (2+n), credential, expiry (8), and
///           whether it has a ``PasswordSalt`` (1), which then follows
extension UserTable: WireCodable {
  init(decoding input: inout Span<UInt8>) throws(WireError) {
    isAuthEnabled = try input.readFlag("auth enabled")
    lastUserID = try UserID(decoding: &input)
    lastChangeIndex = try input.read()
    for _ in 0..<(try input.read(UInt32.self)) {
      var user = User(id: try UserID(decoding: &input), name: try input.readUserName())
      guard records.last.map({ KeyRecord.compare($0.name.span, user.name.span) < 0 }) ?? true else {
        throw .invalid("user sort order")
      }
      for _ in 0..<(try input.read(UInt16.self)) {
        user.rules.append(try UserRule(decoding: &input))
      }
      for _ in 0..<(try input.read(UInt16.self)) {
        user.tokens.append(
          Token(
            label: try input.readUserName(),
            credential: try Credential(decoding: &input),
            expiry: try ClusterTime(decoding: &input),
            salt: try input.readFlag("password") ? try PasswordSalt(decoding: &input) : nil
          )
        )
      }
      records.append(user)
    }
    buildIndexes()
  }

  func encode(into output: inout [UInt8]) {
    output.append(isAuthEnabled ? 1 : 0)
    lastUserID.encode(into: &output)
    output.append(littleEndian: lastChangeIndex)
    output.append(littleEndian: UInt32(indexesByName.count))
    for index in indexesByName {
      let user = records[index]
      user.id.encode(into: &output)
      output.append(short: user.name)
      output.append(littleEndian: UInt16(user.rules.count))
      for rule in user.rules { rule.encode(into: &output) }
      output.append(littleEndian: UInt16(user.tokens.count))
      for token in user.tokens {
        output.append(short: token.label)
        token.credential.encode(into: &output)
        token.expiry.encode(into: &output)
        output.append(token.salt == nil ? 0 : 1)
        token.salt?.encode(into: &output)
      }
    }
  }
}
