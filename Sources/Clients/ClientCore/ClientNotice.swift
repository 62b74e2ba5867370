import RoostBase
package import RoostWire

/// An asynchronous notification about a lock, session, lease, or watch.
package enum ClientNotice: Equatable, Sendable {
  /// The reason a grant was lost or can no longer be assumed to be held.
  package enum Loss: Equatable, Sendable {
    /// An operator force-released the lock.
    case forced
    /// The owning session ended.
    case sessionEnded
    /// The session wasn't renewed in time and may expire, or the user may no longer use the lock.
    case unproven
    /// The node in the client's process was removed from the cluster.
    case nodeRemoved
  }

  /// A grant was lost.
  ///
  /// This notice is sent only once per grant.
  case lockLost(token: UInt64, Loss)
  /// The session ended, and the next command will open a new one.
  case sessionEnded(SessionID)
  /// A lease that was being kept alive expired or was revoked.
  case leaseEnded(UInt64)
  /// The cluster has started to reject the renewals of leases, which the client keeps retrying.
  case renewalRejected(Failure)
  case watch(WatchID, ClientWatchUpdate)
}

/// A batch of changes or a lifecycle event for one watch.
package enum ClientWatchUpdate: Equatable, Sendable {
  /// The watch was registered for the first time and will report changes from the given revision.
  case started(from: Revision)
  /// An ordered batch of changes.
  ///
  /// If `isComplete` is `true`, all changes through `revision` have now been delivered.
  case changes([WatchEvent.Change], revision: Revision, isComplete: Bool)
  /// The watch is stale for the given reason, or current again if the reason is `nil`.
  case interruption(String?)
  /// The watch terminated because of compaction, and a new one can start from `oldest`.
  case compacted(oldest: Revision)
  /// The cluster rejected the watch.
  case refused(Failure)
}
