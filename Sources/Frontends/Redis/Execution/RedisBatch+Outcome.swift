import RoostWire

extension RedisBatch {
  /// The effects of an attempt, which apply only if it turns out to be the last.
  struct Outcome: Sendable {
    /// The replies, each with the RESP version in effect for its command.
    let replies: [(RedisReply, version: Int)]
    let session: RedisSession
    /// The IDs of the watches that no subscription needs anymore.
    let unusedWatches: [UInt64]
    /// The results of the committed operations.
    var results: [Reply] = []
    /// In a shared batch, the sessions of the clients before the one that ran last.
    var earlierSessions: [RedisSession] = []
  }
}
