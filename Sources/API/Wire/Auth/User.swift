package import RoostBase

/// What a connection has shown of its user: the first 16 bytes of a SHA-256.
///
/// The state keeps the same bytes for each token, so neither it nor a backup holds anything that could be shown. They are
/// found by comparison without a constant time: whoever measures it learns bytes of a hash, and no token that has them.
///
///     size  field
///     16    hash of a token, behind a byte 0; or of a certificate's common name, behind a byte 1
///           all 0: nothing was shown; all ones: the owner of the node's data directory
package struct Credential: Hashable, Sendable {
  package static let byteCount = 16
  /// Nothing was shown.
  package static let none = Credential(high: 0, low: 0)
  /// Came over the socket in the node's data directory.
  package static let owner = Credential(high: .max, low: .max)

  package let high: UInt64
  package let low: UInt64

  package init(high: UInt64, low: UInt64) {
    self.high = high
    self.low = low
  }

  package init(token: borrowing Span<UInt8>) { self.init(0, token) }

  package init(token: String) { self.init(token: Array(token.utf8).span) }

  /// Whoever has a certificate with that common name, by an authority that the node trusts.
  package init(commonName: borrowing Span<UInt8>) { self.init(1, commonName) }

  private init(_ kind: UInt8, _ shown: borrowing Span<UInt8>) {
    var sum = SHA256()
    sum.update(with: [kind].span)
    sum.update(with: shown)
    let hash = sum.value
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

/// One thing that a user may do, or how much of it.
///
/// What no rule allows is refused.
///
///     size  field
///     1     kind     1 read, 2 write, 3 lock, 4 look, 5 admin, 6 like, 7 limit
///     2+n   text     a prefix of keys (1, 2) or of locks (3), or a user's name (6); else empty
///     9     limit    for 7 alone: 1 byte, 0 sessions, 1 watches, 2 requests, 3 bytes; and the number
package enum UserRule: Hashable, Sendable {
  /// What a user may have or send no more of than a number.
  package enum Limit: UInt8, Hashable, Sendable, CaseIterable {
    /// Sessions in the cluster.
    case sessions = 0
    /// Watches on one node.
    case watches = 1
    /// Requests a second to one node.
    case requests = 2
    /// Bytes of requests a second to one node.
    case bytes = 3
  }

  /// Reads and watches keys under a prefix; an empty one is that of all keys.
  case read([UInt8])
  /// Changes them, and reads them too.
  case write([UInt8])
  /// Takes locks whose names begin so.
  case lock([UInt8])
  /// Sees how the cluster is, and lists of sessions, leases and locks.
  case look
  /// May do everything, with users and members too.
  case admin
  /// May do what that user may.
  case like([UInt8])
  case limit(Limit, UInt64)
}

extension UserRule: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    let kind = try input.read(UInt8.self)
    let text = try input.readShortBytes("rule", limit: CommandLimits.ruleByteCount)
    switch kind {
    case 1: self = .read(text)
    case 2: self = .write(text)
    case 3: self = .lock(text)
    case 4 where text.isEmpty: self = .look
    case 5 where text.isEmpty: self = .admin
    case 6 where !text.isEmpty: self = .like(text)
    case 7 where text.isEmpty:
      guard let limit = Limit(rawValue: try input.read()) else { throw .invalid("rule") }
      self = .limit(limit, try input.read())
    default: throw .invalid("rule")
    }
  }

  package func encode(into output: inout [UInt8]) {
    let (kind, text): (UInt8, [UInt8]) =
      switch self {
      case .read(let prefix): (1, prefix)
      case .write(let prefix): (2, prefix)
      case .lock(let prefix): (3, prefix)
      case .look: (4, [])
      case .admin: (5, [])
      case .like(let name): (6, name)
      case .limit: (7, [])
      }
    output.append(kind)
    output.append(short: text)
    guard case .limit(let limit, let number) = self else { return }
    output.append(limit.rawValue)
    output.append(littleEndian: number)
  }
}

extension UserRule: CustomStringConvertible {
  /// The rule that people write so; nil: there is none.
  package init?(_ text: String) {
    let words = text.split(separator: " ", maxSplits: 1)
    let rest = words.count > 1 ? Array(words[1].utf8) : []
    guard let first = words.first, rest.count <= CommandLimits.ruleByteCount else { return nil }
    switch first {
    case "read": self = .read(rest)
    case "write": self = .write(rest)
    case "lock": self = .lock(rest)
    case "look" where rest.isEmpty: self = .look
    case "admin" where rest.isEmpty: self = .admin
    case "like" where !rest.isEmpty: self = .like(rest)
    case "limit":
      let pair = words.count > 1 ? words[1].split(separator: " ") : []
      guard pair.count == 2, let limit = Limit.allCases.first(where: { "\($0)" == pair[0] }),
        let number = UInt64(pair[1])
      else { return nil }
      self = .limit(limit, number)
    default: return nil
    }
  }

  package var description: String {
    switch self {
    case .read(let prefix): Self.text("read", prefix)
    case .write(let prefix): Self.text("write", prefix)
    case .lock(let prefix): Self.text("lock", prefix)
    case .look: "look"
    case .admin: "admin"
    case .like(let name): Self.text("like", name)
    case .limit(let limit, let number): "limit \(limit) \(number)"
    }
  }

  private static func text(_ verb: String, _ rest: [UInt8]) -> String {
    rest.isEmpty ? verb : "\(verb) \(String(decoding: rest, as: UTF8.self))"
  }
}

/// Kinds 97 to 101: a change of who the users are and what they may.
package enum UserChange: Hashable, Sendable {
  /// Kind 97: the user's name, 2+n bytes, and how many rules, 2 bytes, and these. It keeps its tokens.
  case set([UInt8], [UserRule])
  /// Kind 98: the user's name, 2+n bytes; its tokens go with it.
  case remove([UInt8])
  /// Kind 99: the user's name and the token's label, 2+n bytes each, its time to live in milliseconds, 8 bytes (0: without end),
  /// and its ``Credential``.
  case addToken(user: [UInt8], label: [UInt8], ttl: UInt64, Credential)
  /// Kind 100: the user's name and the token's label, 2+n bytes each.
  case removeToken(user: [UInt8], label: [UInt8])
  /// Kind 101: whether rights are checked, 1 byte, and the ``Credential`` of a token for a user `admin`.
  ///
  /// That one is made if who turns checks on is no admin, so that nobody locks himself out.
  case setAuthEnabled(Bool, first: Credential)
}

extension UserChange {
  package static let kinds = CommandKind.setUser.rawValue...CommandKind.setAuthEnabled.rawValue

  var kind: CommandKind {
    switch self {
    case .set: .setUser
    case .remove: .removeUser
    case .addToken: .addToken
    case .removeToken: .removeToken
    case .setAuthEnabled: .setAuthEnabled
    }
  }

  init(kind: CommandKind, decoding input: inout Span<UInt8>) throws(WireError) {
    guard kind != .setAuthEnabled else {
      self = .setAuthEnabled(try input.readFlag("checks"), first: try Credential(decoding: &input))
      return
    }
    let name = try input.readUserName()
    switch kind {
    case .setUser:
      let count = Int(try input.read(UInt16.self))
      guard count <= CommandLimits.maxRulesPerUser else {
        throw .tooLarge(
          what: "user",
          byteCount: UInt64(count),
          limit: CommandLimits.maxRulesPerUser
        )
      }
      var rules: [UserRule] = []
      for _ in 0..<count { rules.append(try UserRule(decoding: &input)) }
      self = .set(name, rules)
    case .removeUser: self = .remove(name)
    case .addToken:
      let label = try input.readUserName()
      self = .addToken(
        user: name,
        label: label,
        ttl: try input.read(),
        try Credential(decoding: &input)
      )
    default: self = .removeToken(user: name, label: try input.readUserName())
    }
  }

  func encode(into output: inout [UInt8]) {
    switch self {
    case .set(let name, let rules):
      output.append(short: name)
      output.append(littleEndian: UInt16(rules.count))
      for rule in rules { rule.encode(into: &output) }
    case .remove(let name): output.append(short: name)
    case .addToken(let name, let label, let ttl, let credential):
      output.append(short: name)
      output.append(short: label)
      output.append(littleEndian: ttl)
      credential.encode(into: &output)
    case .removeToken(let name, let label):
      output.append(short: name)
      output.append(short: label)
    case .setAuthEnabled(let isOn, let first):
      output.append(isOn ? 1 : 0)
      first.encode(into: &output)
    }
  }
}

/// A user, seen from outside.
///
///     size  field
///     2+n   name
///     2     rules, and as many
///     2     tokens, and as many: a label, 2+n bytes, and the milliseconds that it has left, 8 bytes; all ones: no end
package struct UserInfo: Hashable, Sendable {
  /// A token without what would be shown.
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

/// By which rule a user may do something, and whose rule that is: the user's own, or that of one that it is like.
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
    output.append(littleEndian: UInt16(rules.count))
    for rule in rules { rule.encode(into: &output) }
    output.append(littleEndian: UInt16(tokens.count))
    for token in tokens { token.encode(into: &output) }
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
  /// Takes the name of a user or the label of a token from the front: 1 to ``CommandLimits/labelByteCount`` bytes.
  package mutating func readUserName() throws(WireError) -> [UInt8] {
    let name = try readShortBytes("name", limit: CommandLimits.labelByteCount)
    guard !name.isEmpty else { throw .invalid("empty name") }
    return name
  }
}
