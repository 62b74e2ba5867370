/// Where Redis' keys lie among those of the cluster.
///
/// They have prefixes of their own, so that clients of other protocols do not meet them by accident, and `FLUSHALL` takes nothing
/// that belongs to others. `kvctl get redis/0/NAME` shows a key of database 0.
enum RedisKeys {
  static let databaseCount = 16
  /// Texts of scripts under their sums.
  static let scripts = Array("redis/scripts/".utf8)
  /// Where scans go on.
  static let cursors = Array("redis/cursors/".utf8)
  /// The newest message of each channel, for a few seconds.
  static let channels = Array("redis/channels/".utf8)

  private static let prefixes = (0..<databaseCount).map { Array("redis/\($0)/".utf8) }

  static func prefix(ofDatabase number: Int) -> [UInt8] { prefixes[number] }
}
