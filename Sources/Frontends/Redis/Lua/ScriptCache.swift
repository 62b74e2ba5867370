/// A node's compiled scripts, keyed by user and hexadecimal SHA-1 digest.
///
/// Each user has a separate capacity, so one user can't evict another's scripts. An evicted script
/// is compiled again from the command or from the copy stored in the cluster.
struct ScriptCache: Sendable {
  private struct UserScripts: Sendable {
    var scripts: [HashedBytes: Script] = [:]
    var insertionOrder: [HashedBytes] = []
    var byteCount = 0
  }

  static let maxScriptsPerUser = 256
  private static let maxBytesPerUser = 4 << 20

  private var users: [HashedBytes: UserScripts] = [:]

  var isEmpty: Bool { users.isEmpty }
  var byteCount: Int { users.values.reduce(0) { $0 + $1.byteCount } }

  subscript(digest: HashedBytes, of user: RedisUser) -> Script? {
    users[user.directory]?.scripts[digest]
  }

  /// The number of entries that inserting into a copy of the cache has to copy.
  func copyCount(for user: RedisUser) -> Int {
    users.count + (users[user.directory]?.scripts.count ?? 0)
  }

  /// Adds the scripts of another cache that this one lacks.
  mutating func merge(_ other: ScriptCache) {
    for (directory, cache) in other.users {
      for digest in cache.insertionOrder where users[directory]?.scripts[digest] == nil {
        if let script = cache.scripts[digest] { insert(script, as: digest, in: directory) }
      }
    }
  }

  /// Adds a script that isn't cached yet, evicting the user's oldest scripts to make room.
  mutating func insert(_ script: Script, as digest: HashedBytes, in directory: HashedBytes) {
    var cache = users.removeValue(forKey: directory) ?? UserScripts()
    while let oldest = cache.insertionOrder.first,
      cache.scripts.count >= Self.maxScriptsPerUser
        || cache.byteCount + script.byteCount > Self.maxBytesPerUser
    {
      cache.insertionOrder.removeFirst()
      cache.byteCount -= cache.scripts.removeValue(forKey: oldest)?.byteCount ?? 0
    }
    cache.scripts[digest] = script
    cache.insertionOrder.append(digest)
    cache.byteCount += script.byteCount
    users[directory] = cache
  }

  mutating func removeAll(of user: RedisUser) { users[user.directory] = nil }
}
