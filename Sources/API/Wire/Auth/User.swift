package import RoostBase

/// The identity presented by a connection, stored as the first 16 bytes of a SHA-256 hash.
///
/// The replicated state and its backups contain only these hashes, never a usable token. Lookups
/// don't need to be constant-time, because a timing attack would reveal only the hash, not the
/// token.
///
///     size  field
///     16    hash of 0x00 + token, or of 0x01 + the certificate's common name;
///           all zeros if unauthenticated; all ones for the owner of the data directory;
///           the complement of the hash for a delegated request
package struct Credential: Hashable, Sendable {
  package static let byteCount = 16
  /// The name of the first admin, which is also the common name of the admin certificate.
  package static let adminName = "admin"
  /// The credential of an unauthenticated connection.
  package static let none = Credential(high: 0, low: 0)
  /// The credential of a connection to the admin socket in the node's data directory.
  package static let owner = Credential(high: .max, low: .max)

  package let high: UInt64
  package let low: UInt64

  package init(high: UInt64, low: UInt64) {
    self.high = high
    self.low = low
  }

  package init(token: borrowing Span<UInt8>) { self.init(0, token) }

  package init(token: String) { self.init(token: Array(token.utf8).span) }

  /// Creates a credential from the common name of a client certificate issued by a trusted CA.
  package init(commonName: borrowing Span<UInt8>) { self.init(1, commonName) }

  /// The credential with which a node writes its own keys on behalf of this credential's user.
  ///
  /// Such a request skips permission checks, but is audited and limited as the user's. A client
  /// can't present this credential without inverting the hash. Delegating twice undoes it.
  package var delegated: Credential {
    self == .none || self == .owner ? self : Credential(high: ~high, low: ~low)
  }

  private init(_ kind: UInt8, _ identity: borrowing Span<UInt8>) {
    var hasher = SHA256()
    hasher.update(with: [kind].span)
    hasher.update(with: identity)
    let hash = hasher.value
    high = hash[..<8].reduce(0) { $0 << 8 | UInt64($1) }
    low = hash[8..<16].reduce(0) { $0 << 8 | UInt64($1) }
  }
}

extension Credential: Comparable {
  @inlinable
  package static func < (left: Credential, right: Credential) -> Bool {
    left.high == right.high ? left.low < right.low : left.high < right.high
  }
}

extension Credential: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    high = try input.read()
    low = try input.read()
  }

  package func encode(into output: inout [UInt8]) {
    output.append(littleEndian: high)
    output.append(littleEndian: low)
  }
}

/// A permission or quota assigned to a user.
///
/// Access is denied unless a rule allows it.
///
///     size  field
///     1     kind     1 read, 2 write, 3 lock, 4 monitor, 5 admin, 6 inherit, 7 limit, 8 backup,
///                    9 machine
///     2+n   text     key prefix (1, 2), lock prefix (3), or user name (6); otherwise empty
///     9     limit    kind 7 only: resource (1 byte: 0 sessions, 1 watches, 2 requests, 3 bytes,
///                    4 leases, 5 locks, 6 replies) and maximum (8 bytes)
package enum UserRule: Hashable, Sendable {
  /// A resource that can have a per-user quota.
  package enum Limit: UInt8, Hashable, Sendable, CaseIterable {
    /// Open sessions across the cluster.
    case sessions = 0
    /// Active watches per node.
    case watches = 1
    /// Requests per second, per node.
    case requests = 2
    /// Request bytes per second, per node.
    case bytes = 3
    /// Leases and keys with their own TTL, across the cluster.
    case leases = 4
    /// Locks that are held or waited for, across the cluster.
    case locks = 5
    /// Cached replies to one-shot requests, across the cluster.
    case replies = 6
  }

  /// Allows reading and watching keys with the given prefix. An empty prefix matches all keys.
  case read([UInt8])
  /// Allows reading and writing keys with the given prefix.
  case write([UInt8])
  /// Allows acquiring locks whose names have the given prefix.
  case lock([UInt8])
  /// Allows viewing cluster status and listing sessions, leases, and locks.
  case monitor
  /// Allows all operations, including user and membership management.
  case admin
  /// Inherits the permissions of the named user.
  case inherit([UInt8])
  case limit(Limit, UInt64)
  /// Allows downloading backups, which contain all data, and everything that ``monitor`` allows.
  case backup
  /// Allows commands and queries for the application's state machine.
  case machine
}

extension UserRule: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    let kind = try input.read(UInt8.self)
    let text = try input.readShortBytes("rule", limit: CommandLimits.ruleByteCount)
    switch kind {
    case 1: self = .read(text)
    case 2: self = .write(text)
    case 3: self = .lock(text)
    case 4 where text.isEmpty: self = .monitor
    case 5 where text.isEmpty: self = .admin
    case 6 where !text.isEmpty: self = .inherit(text)
    case 7 where text.isEmpty:
      self = .limit(try input.readCase("rule"), try input.read())
    case 8 where text.isEmpty: self = .backup
    case 9 where text.isEmpty: self = .machine
    default: throw .invalid("rule")
    }
  }

  package func encode(into output: inout [UInt8]) {
    let (kind, text): (UInt8, [UInt8]) =
      switch self {
      case .read(let prefix): (1, prefix)
      case .write(let prefix): (2, prefix)
      case .lock(let prefix): (3, prefix)
      case .monitor: (4, [])
      case .admin: (5, [])
      case .inherit(let name): (6, name)
      case .limit: (7, [])
      case .backup: (8, [])
      case .machine: (9, [])
      }
    output.append(kind)
    output.append(short: text)
    guard case .limit(let limit, let maximum) = self else { return }
    output.append(limit.rawValue)
    output.append(littleEndian: maximum)
  }
}

extension UserRule: CustomStringConvertible {
  /// Parses a rule such as `read app/` or `limit sessions 5`, or returns `nil` if it is invalid.
  package init?(_ text: String) {
    let components = text.split(separator: " ", maxSplits: 1)
    let argument = components.count > 1 ? Array(components[1].utf8) : []
    guard let keyword = components.first, argument.count <= CommandLimits.ruleByteCount else {
      return nil
    }
    switch keyword {
    case "read": self = .read(argument)
    case "write": self = .write(argument)
    case "lock": self = .lock(argument)
    case "monitor" where argument.isEmpty: self = .monitor
    case "backup" where argument.isEmpty: self = .backup
    case "machine" where argument.isEmpty: self = .machine
    case "admin" where argument.isEmpty: self = .admin
    case "inherit" where !argument.isEmpty: self = .inherit(argument)
    case "limit":
      let pair = components.count > 1 ? components[1].split(separator: " ") : []
      guard pair.count == 2, let limit = Limit.allCases.first(where: { "\($0)" == pair[0] }),
        let maximum = UInt64(pair[1])
      else { return nil }
      self = .limit(limit, maximum)
    default: return nil
    }
  }

  package var description: String {
    switch self {
    case .read(let prefix): Self.format("read", prefix)
    case .write(let prefix): Self.format("write", prefix)
    case .lock(let prefix): Self.format("lock", prefix)
    case .monitor: "monitor"
    case .backup: "backup"
    case .machine: "machine"
    case .admin: "admin"
    case .inherit(let name): Self.format("inherit", name)
    case .limit(let limit, let maximum): "limit \(limit) \(maximum)"
    }
  }

  private static func format(_ keyword: String, _ argument: [UInt8]) -> String {
    argument.isEmpty ? keyword : "\(keyword) \(String(decoding: argument, as: UTF8.self))"
  }
}

/// A change to users, tokens, or authentication settings (command kinds 97 to 103).
package enum UserChange: Hashable, Sendable {
  /// Creates a user or replaces its rules, keeping any existing tokens (kind 97).
  ///
  /// The body is the user name (2+n bytes), the rule count (2), and the rules.
  case set([UInt8], [UserRule])
  /// Removes a user and all of its tokens (kind 98).
  ///
  /// The body is the user name (2+n bytes).
  case remove([UInt8])
  /// Adds a token to a user (kind 99).
  ///
  /// The body is the user name (2+n bytes), the token label (2+n), the TTL in milliseconds (8), and
  /// the ``Credential``. A TTL of 0 means that the token never expires.
  case addToken(user: [UInt8], label: [UInt8], ttl: UInt64, Credential)
  /// Revokes a user's token (kind 100).
  ///
  /// The body is the user name and the token label (2+n bytes each).
  case removeToken(user: [UInt8], label: [UInt8])
  /// Enables or disables access control (kind 101).
  ///
  /// The body is a 1-byte flag and a ``Credential``. If the caller enabling access control isn't an
  /// admin, an `admin` user is created with that credential to prevent a lockout.
  case setAuthEnabled(Bool, initialAdmin: Credential)
  /// Adds the token that a password derives, replacing that of any earlier password (kind 102).
  ///
  /// The body is the user name (2+n bytes), the ``PasswordSalt``, and the token's ``Credential``.
  case setPassword(user: [UInt8], PasswordSalt, Credential)
  /// Removes rules from an existing user, and then adds those that it lacks (kind 103).
  ///
  /// An added limit replaces any other of the same kind. The body is the user name (2+n bytes), the
  /// count (2) and list of the rules to add, and the same for the rules to remove.
  case changeRules(user: [UInt8], adding: [UserRule], removing: [UserRule])
}

extension UserChange {
  var kind: CommandKind {
    switch self {
    case .set: .setUser
    case .remove: .removeUser
    case .addToken: .addToken
    case .removeToken: .removeToken
    case .setAuthEnabled: .setAuthEnabled
    case .setPassword: .setPassword
    case .changeRules: .changeUserRules
    }
  }

  init(kind: CommandKind, decoding input: inout Span<UInt8>) throws(WireError) {
    guard kind != .setAuthEnabled else {
      self = .setAuthEnabled(
        try input.readFlag("auth"),
        initialAdmin: try Credential(decoding: &input)
      )
      return
    }
    let name = try input.readUserName()
    switch kind {
    case .setUser: self = .set(name, try Self.readRules(&input))
    case .changeUserRules:
      let added = try Self.readRules(&input)
      self = .changeRules(user: name, adding: added, removing: try Self.readRules(&input))
    case .removeUser: self = .remove(name)
    case .addToken:
      let label = try input.readUserName()
      self = .addToken(
        user: name,
        label: label,
        ttl: try input.read(),
        try Credential(decoding: &input)
      )
    case .setPassword:
      let salt = try PasswordSalt(decoding: &input)
      self = .setPassword(user: name, salt, try Credential(decoding: &input))
    default: self = .removeToken(user: name, label: try input.readUserName())
    }
  }

  private static func readRules(_ input: inout Span<UInt8>) throws(WireError) -> [UserRule] {
    let count = Int(try input.read(UInt16.self))
    guard count <= CommandLimits.maxRulesPerUser else {
      throw .tooLarge(field: "user", byteCount: UInt64(count), limit: CommandLimits.maxRulesPerUser)
    }
    return try input.readList(count: UInt32(count))
  }

  func encode(into output: inout [UInt8]) {
    switch self {
    case .set(let name, let rules):
      output.append(short: name)
      output.append(shortList: rules)
    case .changeRules(let name, let added, let removed):
      output.append(short: name)
      output.append(shortList: added)
      output.append(shortList: removed)
    case .remove(let name): output.append(short: name)
    case .addToken(let name, let label, let ttl, let credential):
      output.append(short: name)
      output.append(short: label)
      output.append(littleEndian: ttl)
      credential.encode(into: &output)
    case .removeToken(let name, let label):
      output.append(short: name)
      output.append(short: label)
    case .setAuthEnabled(let isEnabled, let adminCredential):
      output.append(isEnabled ? 1 : 0)
      adminCredential.encode(into: &output)
    case .setPassword(let name, let salt, let credential):
      output.append(short: name)
      salt.encode(into: &output)
      credential.encode(into: &output)
    }
  }
}

/// A user's name, rules, and token metadata, as reported to clients.
///
///     size  field
///     2+n   name
///     2     rule count, followed by the rules
///     2     token count, followed by each token's label (2+n) and remaining TTL in
///           milliseconds (8; all ones if the token never expires)
package struct UserInfo: Hashable, Sendable {
  /// A token's metadata, which excludes the secret and its hash.
  package struct Token: Hashable, Sendable {
    package let label: [UInt8]
    package let remaining: UInt64

    package init(label: [UInt8], remaining: UInt64) {
      self.label = label
      self.remaining = remaining
    }
  }

  package let name: [UInt8]
  package let rules: [UserRule]
  package let tokens: [Token]

  package init(name: [UInt8], rules: [UserRule], tokens: [Token] = []) {
    self.name = name
    self.rules = rules
    self.tokens = tokens
  }
}

/// The rule that grants a permission, and the user that defines the rule.
///
/// If the rule is inherited, `owner` differs from the user being checked.
package struct UserPermission: Hashable, Sendable {
  package let rule: UserRule
  package let owner: [UInt8]

  package init(_ rule: UserRule, of owner: [UInt8]) {
    self.rule = rule
    self.owner = owner
  }
}

extension UserPermission: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    rule = try UserRule(decoding: &input)
    owner = try input.readUserName()
  }

  package func encode(into output: inout [UInt8]) {
    rule.encode(into: &output)
    output.append(short: owner)
  }
}

extension UserInfo: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    name = try input.readShortBytes("name", limit: CommandLimits.labelByteCount)
    rules = try input.readList(count: UInt32(try input.read(UInt16.self)))
    tokens = try input.readList(count: UInt32(try input.read(UInt16.self)))
  }

  package func encode(into output: inout [UInt8]) {
    output.append(short: name)
    output.append(shortList: rules)
    output.append(shortList: tokens)
  }
}

extension UserInfo.Token: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    label = try input.readShortBytes("label", limit: CommandLimits.labelByteCount)
    remaining = try input.read()
  }

  package func encode(into output: inout [UInt8]) {
    output.append(short: label)
    output.append(littleEndian: remaining)
  }
}

extension Span<UInt8> {
  /// Reads a user name or token label of 1 to ``CommandLimits/labelByteCount`` bytes.
  package mutating func readUserName() throws(WireError) -> [UInt8] {
    let name = try readShortBytes("name", limit: CommandLimits.labelByteCount)
    guard !name.isEmpty else { throw .invalid("empty name") }
    return name
  }
}
