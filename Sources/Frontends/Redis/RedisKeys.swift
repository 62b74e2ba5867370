/// The prefixes that map Redis data into the cluster's keyspace.
///
/// Dedicated prefixes prevent accidental collisions with clients of other protocols and keep
/// `FLUSHALL` from deleting their keys. For example, `kvctl get redis/0/NAME` reads a key in
/// database 0.
enum RedisKeys {
  static let databaseCount = 16
  /// The prefix for script sources, which are keyed by SHA-1 digest.
  static let scriptPrefix = Array("redis/scripts/".utf8)
  /// The prefix for SCAN cursors.
  static let cursorPrefix = Array("redis/cursors/".utf8)
  /// The prefix for pub/sub messages, which expire after a few seconds.
  static let channelPrefix = Array("redis/channels/".utf8)

  private static let databasePrefixes = (0..<databaseCount).map { Array("redis/\($0)/".utf8) }

  static func prefix(forDatabase index: Int) -> [UInt8] { databasePrefixes[index] }
}
