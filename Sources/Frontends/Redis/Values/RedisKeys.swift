import RoostWire

/// The prefixes that map Redis data into the cluster's keyspace.
///
/// Dedicated prefixes prevent accidental collisions with clients of other protocols and keep
/// `FLUSHALL` from deleting their keys. For example, `kvctl get redis/0/NAME` reads a key in
/// database 0.
enum RedisKeys {
  static let databaseCount = 16
  /// The prefix for pub/sub messages, which expire after a few seconds.
  static let channelPrefix = Array("redis/channels/".utf8)

  private static let databasePrefixes = (0..<databaseCount).map { Array("redis/\($0)/".utf8) }

  static func prefix(forDatabase index: Int) -> [UInt8] { databasePrefixes[index] }
}

/// A store key that is known to fit the wire format.
///
/// The prefix and name are stored separately, so that creating a key doesn't copy the name.
struct RedisKey: Hashable, Sendable {
  let prefix: [UInt8]
  let name: HashedBytes

  init(prefix: [UInt8], name: [UInt8], _ meter: inout WorkMeter) throws(CommandInterruption) {
    guard prefix.count + name.count <= CommandLimits.keyByteCount else { throw .failure(.tooLarge) }
    self.prefix = prefix
    self.name = try HashedBytes(name, &meter)
  }

  /// Creates a wildcard, which stands for all keys that start with `bytes` in a reservation.
  init(wildcardFor bytes: [UInt8]) {
    prefix = []
    name = HashedBytes(bytes)
  }

  /// Creates the key that has an empty name.
  init(prefix: [UInt8]) {
    self.prefix = prefix
    name = HashedBytes([])
  }

  var isWildcard: Bool { prefix.isEmpty }
  var bytes: [UInt8] { prefix + name.bytes }
  var byteCount: Int { prefix.count + name.bytes.count }

  func hash(into hasher: inout Hasher) { hasher.combine(name) }
}

/// The owner of scripts and SCAN cursors.
struct RedisUser: Sendable {
  let name: [UInt8]
  /// The escaped user name and a slash, or only a slash if auth is disabled.
  ///
  /// Escaping ensures that no user's directory is a prefix of another's.
  let directory: HashedBytes
  /// Whether scripts and cursors are stored in the cluster, which is `false` for a user who must
  /// not grow the store.
  let canStoreScripts: Bool

  /// Creates the owner for a user, or for all clients if `user` is `nil` because auth is disabled.
  init(_ user: UserInfo?) {
    name = user?.name ?? []
    var path: [UInt8] = []
    for byte in name {
      switch byte {
      case UInt8(ascii: "/"): path += "%2F".utf8
      case UInt8(ascii: "%"): path += "%25".utf8
      default: path.append(byte)
      }
    }
    directory = HashedBytes(path + [UInt8(ascii: "/")])
    canStoreScripts =
      user?.rules.contains { rule in
        if case .write = rule { true } else { rule == .admin }
      } ?? true
  }

  /// The prefix for the user's script sources, which are keyed by SHA-1 digest.
  ///
  /// It is outside of `redis/`, so that a rule such as `read redis/` doesn't expose other users'
  /// scripts through the other protocols.
  var scriptPrefix: [UInt8] { Array("redis-scripts/".utf8) + directory.bytes }
  var cursorPrefix: [UInt8] { Array("redis/cursors/".utf8) + directory.bytes }
}
