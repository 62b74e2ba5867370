import RoostBase
import RoostWire

/// Who the users are, what each may, and by what each is known.
///
/// A user is a name with rules. One that has neither token nor certificate serves others, which are like it. Rules allow; nothing
/// forbids. They are few, so the first that fits is found by looking at all.
struct UserTable: Sendable {
  /// What makes a connection the user's, until it expires by cluster time.
  struct Token: Sendable {
    let label: [UInt8]
    let credential: Credential
    /// Nanoseconds of cluster time; the greatest number: never.
    var expiry: UInt64
  }

  struct User: Sendable {
    /// Never used again, so that what belonged to a removed user belongs to nobody.
    let number: UInt64
    let name: [UInt8]
    /// What a certificate of that name shows.
    let certificate: Credential
    var rules: [UserRule] = []
    var tokens: [Token] = []
    var permissions = Permissions()
    /// Places of the users that it is like.
    var inheritedRoles: [Int] = []

    init(number: UInt64, name: [UInt8]) {
      self.number = number
      self.name = name
      certificate = Credential(commonName: name.span)
    }
  }

  /// The rules of one user, sorted for the question whether one fits.
  struct Permissions: Sendable {
    var isAdmin = false
    var canMonitor = false
    var reads: [[UInt8]] = []
    var writes: [[UInt8]] = []
    var locks: [[UInt8]] = []
  }

  /// A credential with whose it is.
  private struct CredentialEntry: Sendable {
    let credential: Credential
    let user: Int
    let expiry: UInt64
    let isToken: Bool
  }

  /// What names, rules and tokens may take together.
  static let byteLimit = 4 << 20

  /// Whether anybody is asked what he may.
  private(set) var isAuthEnabled = false
  /// Ascending by name.
  private(set) var users: [User] = []
  private var lastNumber: UInt64 = 0
  /// The entry that changed something last.
  private(set) var changedAt: UInt64 = 0
  /// Ascending by credential.
  private var known: [CredentialEntry] = []
  /// Whether anybody has a limit of requests or bytes.
  private(set) var hasRateLimits = false
  /// Open sessions by the numbers of their users.
  private var sessionCounts: [UInt64: Int] = [:]

  init() {}

  /// Whether there has never been a user.
  var isUnused: Bool { changedAt == 0 }

  // MARK: Who

  /// Who has shown a credential at that time.
  func principal(with credential: Credential, at time: UInt64) -> Principal {
    guard isAuthEnabled, credential != .owner else {
      return Principal(userIndex: nil, isUnrestricted: true)
    }
    return Principal(userIndex: userIndex(of: credential, at: time), isUnrestricted: false)
  }

  /// Where the user stands that a credential belongs to at that time.
  func userIndex(of credential: Credential, at time: UInt64) -> Int? {
    var (low, high) = (0, known.count)
    while low < high {
      let middle = (low + high) / 2
      if known[middle].credential < credential { low = middle + 1 } else { high = middle }
    }
    guard low < known.count, known[low].credential == credential, known[low].expiry > time else {
      return nil
    }
    return known[low].user
  }

  /// The first moment after `time` at which a token expires.
  func nextExpiry(after time: UInt64) -> UInt64 {
    known.reduce(.max) { $1.expiry > time ? min($0, $1.expiry) : $0 }
  }

  private func userIndex(named name: [UInt8]) -> Int? {
    let place = insertionIndex(of: name)
    return place < users.count && users[place].name == name ? place : nil
  }

  /// The first place whose user's name is not below `name`.
  private func insertionIndex(of name: [UInt8]) -> Int {
    var (low, high) = (0, users.count)
    while low < high {
      let middle = (low + high) / 2
      let other = users[middle].name
      if KeyRecord.compare(other.span, name.span) < 0 {
        low = middle + 1
      } else {
        high = middle
      }
    }
    return low
  }

  // MARK: What

  /// Whether the user at a place, or one that it is like, has rights of which `holds` is true.
  private func hasPermission(_ place: Int, _ holds: (borrowing Permissions) -> Bool) -> Bool {
    if holds(users[place].permissions) { return true }
    for other in users[place].inheritedRoles where holds(users[other].permissions) { return true }
    return false
  }

  func isAdmin(_ place: Int) -> Bool { hasPermission(place) { $0.isAdmin } }
  func canMonitor(_ place: Int) -> Bool { hasPermission(place) { $0.canMonitor || $0.isAdmin } }

  func canRead(_ place: Int, _ key: borrowing Span<UInt8>) -> Bool {
    if Self.fits(users[place].permissions.reads, key) || users[place].permissions.isAdmin {
      return true
    }
    for other in users[place].inheritedRoles {
      if Self.fits(users[other].permissions.reads, key) || users[other].permissions.isAdmin {
        return true
      }
    }
    return false
  }

  func canWrite(_ place: Int, _ key: borrowing Span<UInt8>) -> Bool {
    if Self.fits(users[place].permissions.writes, key) || users[place].permissions.isAdmin {
      return true
    }
    for other in users[place].inheritedRoles {
      if Self.fits(users[other].permissions.writes, key) || users[other].permissions.isAdmin {
        return true
      }
    }
    return false
  }

  func canLock(_ place: Int, _ name: [UInt8]) -> Bool {
    hasPermission(place) { $0.isAdmin || Self.fits($0.locks, name.span) }
  }

  func canRead(_ place: Int, _ range: KeyRange) -> Bool {
    hasPermission(place) { $0.isAdmin || Self.covers($0.reads, range) }
  }

  func canWrite(_ place: Int, _ range: KeyRange) -> Bool {
    hasPermission(place) { $0.isAdmin || Self.covers($0.writes, range) }
  }

  private static func fits(_ prefixes: [[UInt8]], _ name: borrowing Span<UInt8>) -> Bool {
    for place in prefixes.indices where begins(name, with: prefixes[place]) { return true }
    return false
  }

  private static func begins(_ name: borrowing Span<UInt8>, with prefix: [UInt8]) -> Bool {
    guard name.count >= prefix.count else { return false }
    for place in prefix.indices where name[place] != prefix[place] { return false }
    return true
  }

  /// Whether one of the prefixes is that of every key in a range.
  private static func covers(_ prefixes: [[UInt8]], _ range: KeyRange) -> Bool {
    prefixes.contains { prefix in
      guard begins(range.start.span, with: prefix) else { return false }
      guard let last = KeyRange(prefix: prefix).end else { return true }
      return range.end.map { KeyRecord.compare($0.span, last.span) <= 0 } ?? false
    }
  }

  /// The rule by which a user may do what `asked` says, with whose it is.
  func rule(of name: [UInt8], for asked: UserRule) throws(Failure) -> UserPermission? {
    guard let place = userIndex(named: name) else { throw Self.unknown(name) }
    for other in [place] + users[place].inheritedRoles {
      for rule in users[other].rules where rule.allows(asked) {
        return UserPermission(rule, of: users[other].name)
      }
    }
    return nil
  }

  /// The least of a user's limits for something; nil: there is none.
  func limit(_ limit: UserRule.Limit, of place: Int) -> UInt64? {
    var least: UInt64?
    for other in [place] + users[place].inheritedRoles {
      for case .limit(limit, let number) in users[other].rules {
        least = min(least ?? number, number)
      }
    }
    return least
  }

  /// The limits of what a user may send to a node; nil: there are none.
  func rateLimits(of place: Int) -> RateLimits? {
    guard hasRateLimits else { return nil }
    let (requests, bytes) = (limit(.requests, of: place), limit(.bytes, of: place))
    guard requests != nil || bytes != nil else { return nil }
    return RateLimits(user: users[place].number, requests: requests, bytes: bytes)
  }

  // MARK: Sessions

  /// Whether a user may open one more session.
  func canOpenSession(_ place: Int) -> Bool {
    guard let limit = limit(.sessions, of: place) else { return true }
    return UInt64(sessionCounts[users[place].number] ?? 0) < limit
  }

  mutating func countSession(of number: UInt64, _ difference: Int) {
    guard number != 0 else { return }
    let count = (sessionCounts[number] ?? 0) + difference
    sessionCounts[number] = count == 0 ? nil : count
  }

  // MARK: Changes

  private static func invalidConfiguration(_ text: String) -> Failure {
    Failure(.invalidAuthConfiguration, bytes: Array(text.utf8))
  }

  private static func unknown(_ name: [UInt8]) -> Failure {
    invalidConfiguration("there is no user \(String(decoding: name, as: UTF8.self))")
  }

  /// Makes a change, or leaves everything as it was.
  ///
  /// - Parameters:
  ///   - change: What shall be.
  ///   - caller: What the connection has shown from which it comes.
  ///   - index: The entry that brings it.
  ///   - time: The entry's time.
  /// - Returns: The user that got the token for the first admin, if there was need of one.
  /// - Throws: Why the users would not be sound like that.
  mutating func apply(
    _ change: UserChange,
    by caller: Credential,
    at index: UInt64,
    _ time: UInt64
  ) throws(Failure) -> User? {
    var next = self
    var first: User?
    switch change {
    case .set(let name, let rules): try next.set(name, rules)
    case .remove(let name): try next.remove(name)
    case .addToken(let name, let label, let ttl, let credential):
      let (life, overflow) = ttl.multipliedReportingOverflow(by: 1_000_000)
      let expiry = ttl == 0 || overflow ? UInt64.max : time.addingCapped(life)
      try next.add(Token(label: label, credential: credential, expiry: expiry), to: name)
    case .removeToken(let name, let label): try next.removeToken(label, of: name)
    case .setAuthEnabled(let isOn, let credential):
      next.isAuthEnabled = isOn
      let isAdmin = userIndex(of: caller, at: time).map { self.isAdmin($0) } ?? false
      if isOn, !isAdmin { first = try next.makeAdmin(credential) }
    }
    next.changedAt = index
    next.rebuildIndexes()
    guard next.byteCount <= Self.byteLimit else {
      throw Failure(.limitReached, detail: UInt64(Self.byteLimit))
    }
    guard !next.isAuthEnabled || next.hasAdmin(besides: caller, at: time) else {
      throw Self.invalidConfiguration(
        "nobody could change users any more; give another user the rule admin first"
      )
    }
    self = next
    return first
  }

  /// Whether somebody can still change users: by a token, or because `caller` can by a certificate.
  private func hasAdmin(besides caller: Credential, at time: UInt64) -> Bool {
    known.contains { one in
      (one.isToken || one.credential == caller) && one.expiry > time && isAdmin(one.user)
    }
  }

  private mutating func set(_ name: [UInt8], _ rules: [UserRule]) throws(Failure) {
    for case .like(let other) in rules {
      guard let place = userIndex(named: other), other != name else { throw Self.unknown(other) }
      guard users[place].inheritedRoles.isEmpty else {
        let text = String(decoding: other, as: UTF8.self)
        throw Self.invalidConfiguration("\(text) is itself like others; name those")
      }
    }
    let isLike = rules.contains { if case .like = $0 { true } else { false } }
    if isLike, let other = firstInheritor(name) {
      let text = String(decoding: other, as: UTF8.self)
      throw Self.invalidConfiguration("\(text) is like this user, so this one can't be like others")
    }
    let place = insertionIndex(of: name)
    if place == users.count || users[place].name != name { insertUser(name, at: place) }
    users[place].rules = rules
  }

  private mutating func insertUser(_ name: [UInt8], at place: Int) {
    lastNumber += 1
    users.insert(User(number: lastNumber, name: name), at: place)
  }

  /// The first user that is like the one named so.
  private func firstInheritor(_ name: [UInt8]) -> [UInt8]? {
    users.first { $0.rules.contains(.like(name)) }?.name
  }

  private mutating func remove(_ name: [UInt8]) throws(Failure) {
    guard let place = userIndex(named: name) else { throw Self.unknown(name) }
    if let other = firstInheritor(name) {
      let text = String(decoding: other, as: UTF8.self)
      throw Self.invalidConfiguration("\(text) is like this user; change that first")
    }
    users.remove(at: place)
  }

  private mutating func add(_ token: Token, to name: [UInt8]) throws(Failure) {
    guard let place = userIndex(named: name) else { throw Self.unknown(name) }
    guard !users[place].tokens.contains(where: { $0.label == token.label }) else {
      let text = String(decoding: token.label, as: UTF8.self)
      throw Self.invalidConfiguration("the user has a token \(text) already")
    }
    guard !known.contains(where: { $0.credential == token.credential }) else {
      throw Self.invalidConfiguration("another user has that token")
    }
    users[place].tokens.append(token)
  }

  private mutating func removeToken(_ label: [UInt8], of name: [UInt8]) throws(Failure) {
    guard let place = userIndex(named: name) else { throw Self.unknown(name) }
    guard let token = users[place].tokens.firstIndex(where: { $0.label == label }) else {
      throw Self.invalidConfiguration(
        "the user has no token \(String(decoding: label, as: UTF8.self))"
      )
    }
    users[place].tokens.remove(at: token)
  }

  /// Sees to it that there is a user `admin` with that token.
  private mutating func makeAdmin(_ credential: Credential) throws(Failure) -> User {
    let name = Array("admin".utf8)
    let place = insertionIndex(of: name)
    if place == users.count || users[place].name != name { insertUser(name, at: place) }
    if !users[place].rules.contains(.admin) { users[place].rules.append(.admin) }
    // Several may turn checks on, one after the other, and each gets a token.
    let numbers = 1...(users[place].tokens.count + 1)
    let labels = numbers.map { Array("first \($0)".utf8) }
    let label = labels.first { label in !users[place].tokens.contains { $0.label == label } }
    try add(Token(label: label ?? name, credential: credential, expiry: .max), to: name)
    return users[place]
  }

  /// Lets tokens live on for as long as they had, though cluster time jumps.
  mutating func shiftExpirations(by nanoseconds: UInt64) {
    for user in users.indices {
      for token in users[user].tokens.indices {
        let expiry = users[user].tokens[token].expiry
        users[user].tokens[token].expiry = expiry.addingCapped(nanoseconds)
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
        case .read(let text), .write(let text), .lock(let text), .like(let text):
          count += text.count
        case .look, .admin, .limit: break
        }
      }
    }
    return count
  }

  /// Builds what follows from names, rules and tokens.
  private mutating func rebuildIndexes() {
    known = []
    hasRateLimits = users.contains { user in
      user.rules.contains { rule in
        guard case .limit(let limit, _) = rule else { return false }
        return limit == .requests || limit == .bytes
      }
    }
    for place in users.indices {
      users[place].permissions = Permissions(users[place].rules)
      users[place].inheritedRoles = []
      for case .like(let name) in users[place].rules {
        if let other = self.userIndex(named: name) { users[place].inheritedRoles.append(other) }
      }
      let certificate = users[place].certificate
      known.append(
        CredentialEntry(credential: certificate, user: place, expiry: .max, isToken: false)
      )
      for token in users[place].tokens {
        known.append(
          CredentialEntry(
            credential: token.credential,
            user: place,
            expiry: token.expiry,
            isToken: true
          )
        )
      }
    }
    known.sort { $0.credential < $1.credential }
  }
}

/// How many requests and bytes a second a user may send to one node; nil: as many as it likes.
package struct RateLimits: Sendable {
  /// The user's number.
  package let user: UInt64
  package let requests: UInt64?
  package let bytes: UInt64?
}

extension UserTable.Permissions {
  init(_ rules: [UserRule]) {
    for rule in rules {
      switch rule {
      case .read(let prefix): reads.append(prefix)
      case .write(let prefix):
        reads.append(prefix)
        writes.append(prefix)
      case .lock(let prefix): locks.append(prefix)
      case .look: canMonitor = true
      case .admin: isAdmin = true
      case .like, .limit: break
      }
    }
  }
}

extension UserRule {
  /// Whether this rule alone allows all that `other` does.
  fileprivate func allows(_ other: UserRule) -> Bool {
    switch (self, other) {
    case (.admin, _), (.look, .look): true
    case (.read(let prefix), .read(let asked)), (.write(let prefix), .read(let asked)),
      (.write(let prefix), .write(let asked)), (.lock(let prefix), .lock(let asked)):
      asked.starts(with: prefix)
    default: false
    }
  }
}

/// The whole table, as snapshots carry it.
///
///     size  field
///     1     whether rights are checked
///     8     number of the newest user
///     8     entry of the last change
///     4     users, and as many
///
/// A user:
///
///     size  field
///     8     number
///     2+n   name
///     2     rules, and as many
///     2     tokens, and as many: a label, 2+n bytes, a ``Credential`` and the expiry, 8 bytes
extension UserTable: WireCodable {
  init(decoding input: inout Span<UInt8>) throws(WireError) {
    isAuthEnabled = try input.readFlag("checks")
    lastNumber = try input.read()
    changedAt = try input.read()
    for _ in 0..<(try input.read(UInt32.self)) {
      var user = User(number: try input.read(), name: try input.readUserName())
      guard users.last.map({ KeyRecord.compare($0.name.span, user.name.span) < 0 }) ?? true else {
        throw .invalid("order of users")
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
    output.append(littleEndian: lastNumber)
    output.append(littleEndian: changedAt)
    output.append(littleEndian: UInt32(users.count))
    for user in users {
      output.append(littleEndian: user.number)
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
