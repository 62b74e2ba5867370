import RoostBase
import RoostWire

/// The users, their permissions, and their credentials.
///
/// A user is a name with a list of rules. A user with no token or certificate acts as a role, which
/// other users inherit from with a `like` rule. There are no deny rules. Rule lists are short, so
/// they are searched linearly.
struct UserTable: Sendable {
  /// A bearer token that authenticates a user until it expires.
  struct Token: Sendable {
    let label: [UInt8]
    let credential: Credential
    /// The expiration in nanoseconds of cluster time, or `UInt64.max` if the token never expires.
    var expiry: UInt64
  }

  struct User: Sendable {
    /// A unique ID that is never reused, so a new user can't take over a deleted user's resources.
    let id: UInt64
    let name: [UInt8]
    /// The credential that a client gets by presenting a certificate with this user's name as its
    /// common name.
    let certificate: Credential
    var rules: [UserRule] = []
    var tokens: [Token] = []
    var permissions = Permissions()
    /// The indexes of the users that this user inherits rules from.
    var inheritedRoles: [Int] = []

    init(id: UInt64, name: [UInt8]) {
      self.id = id
      self.name = name
      certificate = Credential(commonName: name.span)
    }
  }

  /// A user's rules, grouped by kind for permission checks.
  struct Permissions: Sendable {
    var isAdmin = false
    var canMonitor = false
    var readPrefixes: [[UInt8]] = []
    var writePrefixes: [[UInt8]] = []
    var lockPrefixes: [[UInt8]] = []
  }

  /// An index entry that maps a credential to its user.
  private struct CredentialEntry: Sendable {
    let credential: Credential
    let user: Int
    let expiry: UInt64
    let isToken: Bool
  }

  /// The maximum total size of all names, rules, and tokens.
  static let byteLimit = 4 << 20

  /// Whether permissions are enforced.
  private(set) var isAuthEnabled = false
  /// The users, sorted by name.
  private(set) var users: [User] = []
  private var lastUserID: UInt64 = 0
  /// The index of the last log entry that changed the table.
  private(set) var lastChangeIndex: UInt64 = 0
  /// All tokens and certificate credentials, sorted for binary search.
  private var credentials: [CredentialEntry] = []
  /// Whether any user has a request or byte rate limit.
  private(set) var hasRateLimits = false
  /// The number of open sessions, keyed by user ID.
  private var sessionCounts: [UInt64: Int] = [:]

  init() {}

  /// Whether the table has never been modified.
  var isUnused: Bool { lastChangeIndex == 0 }

  // MARK: Authentication

  /// Returns the principal that the credential authenticates at `time`.
  func principal(with credential: Credential, at time: UInt64) -> Principal {
    guard isAuthEnabled, credential != .owner else {
      return Principal(userIndex: nil, isUnrestricted: true)
    }
    return Principal(userIndex: userIndex(of: credential, at: time), isUnrestricted: false)
  }

  /// Returns the index of the credential's user, or `nil` if the credential is unknown or expired.
  func userIndex(of credential: Credential, at time: UInt64) -> Int? {
    var (low, high) = (0, credentials.count)
    while low < high {
      let middle = (low + high) / 2
      if credentials[middle].credential < credential { low = middle + 1 } else { high = middle }
    }
    guard low < credentials.count, credentials[low].credential == credential,
      credentials[low].expiry > time
    else {
      return nil
    }
    return credentials[low].user
  }

  /// Returns the earliest token expiration after `time`, or `UInt64.max` if there is none.
  func nextExpiry(after time: UInt64) -> UInt64 {
    credentials.reduce(.max) { $1.expiry > time ? min($0, $1.expiry) : $0 }
  }

  private func userIndex(named name: [UInt8]) -> Int? {
    let index = insertionIndex(of: name)
    return index < users.count && users[index].name == name ? index : nil
  }

  /// Returns the index of the first user whose name is greater than or equal to `name`.
  private func insertionIndex(of name: [UInt8]) -> Int {
    var (low, high) = (0, users.count)
    while low < high {
      let middle = (low + high) / 2
      let middleName = users[middle].name
      if KeyRecord.compare(middleName.span, name.span) < 0 {
        low = middle + 1
      } else {
        high = middle
      }
    }
    return low
  }

  // MARK: Authorization

  /// Returns whether the permissions of the user or any of its roles satisfy the predicate.
  private func hasPermission(_ index: Int, _ predicate: (borrowing Permissions) -> Bool) -> Bool {
    if predicate(users[index].permissions) { return true }
    for role in users[index].inheritedRoles where predicate(users[role].permissions) { return true }
    return false
  }

  func isAdmin(_ index: Int) -> Bool { hasPermission(index) { $0.isAdmin } }
  func canMonitor(_ index: Int) -> Bool { hasPermission(index) { $0.canMonitor || $0.isAdmin } }

  func canRead(_ index: Int, _ key: borrowing Span<UInt8>) -> Bool {
    if Self.matchesAnyPrefix(users[index].permissions.readPrefixes, key)
      || users[index].permissions.isAdmin
    {
      return true
    }
    for role in users[index].inheritedRoles {
      if Self.matchesAnyPrefix(users[role].permissions.readPrefixes, key)
        || users[role].permissions.isAdmin
      {
        return true
      }
    }
    return false
  }

  func canWrite(_ index: Int, _ key: borrowing Span<UInt8>) -> Bool {
    if Self.matchesAnyPrefix(users[index].permissions.writePrefixes, key)
      || users[index].permissions.isAdmin
    {
      return true
    }
    for role in users[index].inheritedRoles {
      if Self.matchesAnyPrefix(users[role].permissions.writePrefixes, key)
        || users[role].permissions.isAdmin
      {
        return true
      }
    }
    return false
  }

  func canLock(_ index: Int, _ name: [UInt8]) -> Bool {
    hasPermission(index) { $0.isAdmin || Self.matchesAnyPrefix($0.lockPrefixes, name.span) }
  }

  func canRead(_ index: Int, _ range: KeyRange) -> Bool {
    hasPermission(index) { $0.isAdmin || Self.covers($0.readPrefixes, range) }
  }

  func canWrite(_ index: Int, _ range: KeyRange) -> Bool {
    hasPermission(index) { $0.isAdmin || Self.covers($0.writePrefixes, range) }
  }

  private static func matchesAnyPrefix(_ prefixes: [[UInt8]], _ name: borrowing Span<UInt8>) -> Bool
  {
    for index in prefixes.indices where starts(name, with: prefixes[index]) { return true }
    return false
  }

  private static func starts(_ name: borrowing Span<UInt8>, with prefix: [UInt8]) -> Bool {
    guard name.count >= prefix.count else { return false }
    for index in prefix.indices where name[index] != prefix[index] { return false }
    return true
  }

  /// Returns whether a single prefix matches every key in the range.
  private static func covers(_ prefixes: [[UInt8]], _ range: KeyRange) -> Bool {
    prefixes.contains { prefix in
      guard starts(range.start.span, with: prefix) else { return false }
      guard let prefixEnd = KeyRange(prefix: prefix).end else { return true }
      return range.end.map { KeyRecord.compare($0.span, prefixEnd.span) <= 0 } ?? false
    }
  }

  /// Returns the rule that grants the requested permission and the user that defines it, or `nil`
  /// if no rule does.
  func matchingRule(
    forUser name: [UInt8],
    allowing requested: UserRule
  ) throws(Failure) -> UserPermission? {
    guard let index = userIndex(named: name) else { throw Self.userNotFound(name) }
    for role in [index] + users[index].inheritedRoles {
      for rule in users[role].rules where rule.allows(requested) {
        return UserPermission(rule, of: users[role].name)
      }
    }
    return nil
  }

  /// Returns the lowest limit of this kind among the user and its roles, or `nil` if there is none.
  func limit(_ limit: UserRule.Limit, of index: Int) -> UInt64? {
    var lowest: UInt64?
    for role in [index] + users[index].inheritedRoles {
      for case .limit(limit, let value) in users[role].rules {
        lowest = min(lowest ?? value, value)
      }
    }
    return lowest
  }

  /// Returns the user's per-node rate limits, or `nil` if there are none.
  func rateLimits(of index: Int) -> RateLimits? {
    guard hasRateLimits else { return nil }
    let (requests, bytes) = (limit(.requests, of: index), limit(.bytes, of: index))
    guard requests != nil || bytes != nil else { return nil }
    return RateLimits(user: users[index].id, requests: requests, bytes: bytes)
  }

  // MARK: Sessions

  /// Returns whether the user is below its session quota.
  func canOpenSession(_ index: Int) -> Bool {
    guard let limit = limit(.sessions, of: index) else { return true }
    return UInt64(sessionCounts[users[index].id] ?? 0) < limit
  }

  mutating func adjustSessionCount(of userID: UInt64, _ delta: Int) {
    guard userID != 0 else { return }
    let count = (sessionCounts[userID] ?? 0) + delta
    sessionCounts[userID] = count == 0 ? nil : count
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
    _ time: UInt64
  ) throws(Failure) -> User? {
    var updated = self
    var initialAdmin: User?
    switch change {
    case .set(let name, let rules): try updated.set(name, rules)
    case .remove(let name): try updated.remove(name)
    case .addToken(let name, let label, let ttl, let credential):
      let (ttlNanoseconds, overflow) = ttl.multipliedReportingOverflow(by: 1_000_000)
      let expiry = ttl == 0 || overflow ? UInt64.max : time.addingSaturating(ttlNanoseconds)
      try updated.add(Token(label: label, credential: credential, expiry: expiry), to: name)
    case .removeToken(let name, let label): try updated.removeToken(label, of: name)
    case .setAuthEnabled(let isEnabled, let credential):
      updated.isAuthEnabled = isEnabled
      let isAdmin = userIndex(of: caller, at: time).map { self.isAdmin($0) } ?? false
      if isEnabled, !isAdmin { initialAdmin = try updated.makeAdmin(credential) }
    }
    updated.lastChangeIndex = index
    updated.rebuildIndexes()
    guard updated.byteCount <= Self.byteLimit else {
      throw Failure(.limitReached, detail: UInt64(Self.byteLimit))
    }
    guard !updated.isAuthEnabled || updated.hasUsableAdmin(caller: caller, at: time) else {
      throw Self.invalidConfiguration(
        "this change would leave no admin; give another user a token and the 'admin' rule first"
      )
    }
    self = updated
    return initialAdmin
  }

  /// Returns whether an admin can still authenticate, with an unexpired token or with the caller's
  /// certificate.
  private func hasUsableAdmin(caller: Credential, at time: UInt64) -> Bool {
    credentials.contains { entry in
      (entry.isToken || entry.credential == caller) && entry.expiry > time && isAdmin(entry.user)
    }
  }

  private mutating func set(_ name: [UInt8], _ rules: [UserRule]) throws(Failure) {
    for case .inherit(let roleName) in rules {
      guard let index = userIndex(named: roleName), roleName != name else {
        throw Self.userNotFound(roleName)
      }
      guard users[index].inheritedRoles.isEmpty else {
        let text = String(decoding: roleName, as: UTF8.self)
        throw Self.invalidConfiguration("'\(text)' inherits from other users; list them directly")
      }
    }
    let hasRoles = rules.contains { if case .inherit = $0 { true } else { false } }
    if hasRoles, let inheritor = firstInheritor(name) {
      let text = String(decoding: inheritor, as: UTF8.self)
      throw Self.invalidConfiguration("cannot nest 'like' rules: '\(text)' inherits from this user")
    }
    let index = insertionIndex(of: name)
    if index == users.count || users[index].name != name { insertUser(name, at: index) }
    users[index].rules = rules
  }

  private mutating func insertUser(_ name: [UInt8], at index: Int) {
    lastUserID += 1
    users.insert(User(id: lastUserID, name: name), at: index)
  }

  /// Returns the name of the first user that inherits from `name`, if any.
  private func firstInheritor(_ name: [UInt8]) -> [UInt8]? {
    users.first { $0.rules.contains(.inherit(name)) }?.name
  }

  private mutating func remove(_ name: [UInt8]) throws(Failure) {
    guard let index = userIndex(named: name) else { throw Self.userNotFound(name) }
    if let inheritor = firstInheritor(name) {
      let text = String(decoding: inheritor, as: UTF8.self)
      throw Self.invalidConfiguration("'\(text)' inherits from this user; remove that rule first")
    }
    users.remove(at: index)
  }

  private mutating func add(_ token: Token, to name: [UInt8]) throws(Failure) {
    guard let index = userIndex(named: name) else { throw Self.userNotFound(name) }
    guard !users[index].tokens.contains(where: { $0.label == token.label }) else {
      let text = String(decoding: token.label, as: UTF8.self)
      throw Self.invalidConfiguration("token '\(text)' already exists for this user")
    }
    guard !credentials.contains(where: { $0.credential == token.credential }) else {
      throw Self.invalidConfiguration("token is already in use")
    }
    users[index].tokens.append(token)
  }

  private mutating func removeToken(_ label: [UInt8], of name: [UInt8]) throws(Failure) {
    guard let index = userIndex(named: name) else { throw Self.userNotFound(name) }
    guard let tokenIndex = users[index].tokens.firstIndex(where: { $0.label == label }) else {
      throw Self.invalidConfiguration(
        "token '\(String(decoding: label, as: UTF8.self))' not found for this user"
      )
    }
    users[index].tokens.remove(at: tokenIndex)
  }

  /// Adds a token to the `admin` user, creating the user if necessary.
  private mutating func makeAdmin(_ credential: Credential) throws(Failure) -> User {
    let name = Array("admin".utf8)
    let index = insertionIndex(of: name)
    if index == users.count || users[index].name != name { insertUser(name, at: index) }
    if !users[index].rules.contains(.admin) { users[index].rules.append(.admin) }
    // Find an unused label, because enabling auth earlier may already have added a token.
    let suffixes = 1...(users[index].tokens.count + 1)
    let labels = suffixes.map { Array("first \($0)".utf8) }
    let label = labels.first { label in !users[index].tokens.contains { $0.label == label } }
    try add(Token(label: label ?? name, credential: credential, expiry: .max), to: name)
    return users[index]
  }

  /// Shifts token expirations to preserve their remaining TTLs when cluster time jumps forward.
  mutating func shiftExpirations(by nanoseconds: UInt64) {
    for user in users.indices {
      for token in users[user].tokens.indices {
        let expiry = users[user].tokens[token].expiry
        users[user].tokens[token].expiry = expiry.addingSaturating(nanoseconds)
      }
    }
    sessionCounts = [:]
    rebuildIndexes()
  }

  private var byteCount: Int {
    var count = 0
    for user in users {
      count += 64 + user.name.count
      for token in user.tokens { count += 64 + token.label.count }
      for rule in user.rules {
        count += 16
        switch rule {
        case .read(let argument), .write(let argument), .lock(let argument), .inherit(let argument):
          count += argument.count
        case .monitor, .admin, .limit: break
        }
      }
    }
    return count
  }

  /// Rebuilds the state that is derived from names, rules, and tokens.
  private mutating func rebuildIndexes() {
    credentials = []
    hasRateLimits = users.contains { user in
      user.rules.contains { rule in
        guard case .limit(let limit, _) = rule else { return false }
        return limit == .requests || limit == .bytes
      }
    }
    for index in users.indices {
      users[index].permissions = Permissions(users[index].rules)
      users[index].inheritedRoles = []
      for case .inherit(let name) in users[index].rules {
        if let role = self.userIndex(named: name) { users[index].inheritedRoles.append(role) }
      }
      let certificate = users[index].certificate
      credentials.append(
        CredentialEntry(credential: certificate, user: index, expiry: .max, isToken: false)
      )
      for token in users[index].tokens {
        credentials.append(
          CredentialEntry(
            credential: token.credential,
            user: index,
            expiry: token.expiry,
            isToken: true
          )
        )
      }
    }
    credentials.sort { $0.credential < $1.credential }
  }
}

/// The requests and bytes per second that a user may send to one node, where `nil` is unlimited.
package struct RateLimits: Sendable {
  /// The user's ID.
  package let user: UInt64
  package let requests: UInt64?
  package let bytes: UInt64?
}

extension UserTable.Permissions {
  init(_ rules: [UserRule]) {
    for rule in rules {
      switch rule {
      case .read(let prefix): readPrefixes.append(prefix)
      case .write(let prefix):
        readPrefixes.append(prefix)
        writePrefixes.append(prefix)
      case .lock(let prefix): lockPrefixes.append(prefix)
      case .monitor: canMonitor = true
      case .admin: isAdmin = true
      case .inherit, .limit: break
      }
    }
  }
}

extension UserRule {
  /// Returns whether this rule grants everything that `other` grants.
  fileprivate func allows(_ other: UserRule) -> Bool {
    switch (self, other) {
    case (.admin, _), (.monitor, .monitor): true
    case (.read(let prefix), .read(let requested)), (.write(let prefix), .read(let requested)),
      (.write(let prefix), .write(let requested)), (.lock(let prefix), .lock(let requested)):
      requested.starts(with: prefix)
    default: false
    }
  }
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
///     2     token count, followed by each token's label (2+n), credential, and expiry (8)
extension UserTable: WireCodable {
  init(decoding input: inout Span<UInt8>) throws(WireError) {
    isAuthEnabled = try input.readFlag("auth enabled")
    lastUserID = try input.read()
    lastChangeIndex = try input.read()
    for _ in 0..<(try input.read(UInt32.self)) {
      var user = User(id: try input.read(), name: try input.readUserName())
      guard users.last.map({ KeyRecord.compare($0.name.span, user.name.span) < 0 }) ?? true else {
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
            expiry: try input.read()
          )
        )
      }
      users.append(user)
    }
    rebuildIndexes()
  }

  func encode(into output: inout [UInt8]) {
    output.append(isAuthEnabled ? 1 : 0)
    output.append(littleEndian: lastUserID)
    output.append(littleEndian: lastChangeIndex)
    output.append(littleEndian: UInt32(users.count))
    for user in users {
      output.append(littleEndian: user.id)
      output.append(short: user.name)
      output.append(littleEndian: UInt16(user.rules.count))
      for rule in user.rules { rule.encode(into: &output) }
      output.append(littleEndian: UInt16(user.tokens.count))
      for token in user.tokens {
        output.append(short: token.label)
        token.credential.encode(into: &output)
        output.append(littleEndian: token.expiry)
      }
    }
  }
}
