/// A rare condition that fault injection should reach.
///
/// A swarm run reports the marks that it never hit.
package enum CoverageMark: String, CaseIterable, Sendable {
  // Elections.
  case leaderElected = "leader elected"
  case leaderDeposed = "leader deposed"
  case leaderWithoutQuorum = "leader steps down without a quorum"
  case concurrentLeaders = "concurrent leaders"
  case splitVote = "split vote"
  case preVoteRejected = "pre-vote rejected"
  case voteRejected = "vote rejected"
  case newerTermReported = "stale node notified of a newer term"
  case staleLeaderReturns = "leader steps down after seeing a newer term"
  case leaderInheritsUncommitted = "new leader has uncommitted entries from earlier terms"
  case tickAfterLongSleep = "node wakes up after its election timeout"
  // Replication.
  case appendRejected = "append rejected"
  case logTruncated = "conflicting entries truncated"
  case longLogTruncation = "three or more entries truncated"
  case ownEntriesLost = "former leader truncates its own entries"
  case largeAppend = "ten or more entries in one message"
  case packetDuplicated = "packet duplicated"
  case packetFromBeforeRestart = "packet delivered after a restart"
  case laggingNodeCatchesUp = "lagging node catches up"
  // Reads.
  case readIndexRequested = "follower requests a read index"
  case readIndexRejected = "read index request rejected"
  case readWithoutQuorum = "read fails without a quorum"
  case staleReadServed = "serializable read returns stale data"
  // Disk and restarts.
  case tornTail = "torn tail at a restart"
  case entriesLost = "unsynced entries lost at a restart"
  case voteRestored = "vote restored after a restart"
  case restartDuringTerm = "leader restarts in the same term"
  case powerLostInTurn = "power lost in the middle of a turn"
  case writeFailed = "log write failed"
  case concurrentWrites = "concurrent log writes"
  case allNodesDown = "all nodes down at once"
  case valueRepairSent = "copy of corrupt value requested or sent"
  case corruptionRepaired = "corrupt log repaired from peers"
  case diskFull = "disk full"
  case appliedOnFullDisk = "entry applied while the disk is full"
  case snapshotSaved = "snapshot saved"
  case incrementalSnapshot = "incremental snapshot saved"
  case valuesEvicted = "values evicted to a snapshot file"
  case valuesReloaded = "values reloaded from a snapshot file"
  case valuesReadFromFile = "values read from a file"
  case concurrentSnapshots = "two members write snapshots concurrently"
  case snapshotFailed = "snapshot save failed"
  case snapshotSent = "snapshot chunk sent"
  case entriesFromDisk = "catch-up entries read from disk"
  case entriesNotOnDisk = "catch-up entries no longer on disk"
  case snapshotReceived = "snapshot received"
  case snapshotLoaded = "state replaced by a snapshot"
  case startFromSnapshot = "start from a snapshot"
  case startWithPartialSnapshot = "start with a partially received snapshot"
  case snapshotResumed = "snapshot transfer resumed after a restart"
  case powerLostAtStart = "power lost during startup"
  case diskErrorAtStartup = "startup failed with a disk error"
  case diskLost = "disk lost"
  case staleDirectoryRejected = "stale data directory rejected"
  case unrepairableCorruption = "node replaced after unrepairable corruption"
  case oversizedFrame = "oversized frame rejected"
  case changeRejectedForQuorum = "membership change rejected to preserve quorum"
  case membershipChanged = "membership changed"
  case leadershipTransferred = "leadership transferred"
  case shortOutage = "majority without a leader for up to a second"
  case longOutage = "majority without a leader for more than a second"
  case diskStalled = "disk stalled"
  // Requests and sessions.
  case retryDeduplicated = "retry received the cached reply"
  case lateRetryRejected = "late retry rejected"
  case forwarded = "request forwarded to the leader"
  case forwardedAndLost = "leader connection lost after forwarding a request"
  case executedWithoutReply = "request executed, client gave up"
  case sessionExpired = "session expired before its request completed"
  case conditionFailed = "condition failed"
  case fragmentedFrame = "fragmented frame received"
  case corruptFrame = "corrupt frame rejected"
  case clientDied = "client crashed with calls in flight"
  case largeEntry = "entry exceeds the log write size limit"
  case busy = "request rejected by a busy node"
  case lockGrantedToWaiter = "lock granted to a waiter"
  case lockShared = "lock shared"
  case multipleLocksGranted = "several locks granted at once"
  case watchResumed = "watch resumed on another node"
  case watchCompacted = "watch canceled by compaction"
  case watchEventShared = "one event delivered to multiple watches"
  case watchReplayed = "watch started at a past revision"
  case httpRetryCompleted = "retried HTTP request completed"
  case httpWatchResumed = "server-sent events resumed after a disconnect"
  case redisLockAcquired = "Redis lock acquired"
  case redisLockContended = "Redis lock held by another client"
  case malformedRequestRejected = "malformed HTTP request rejected"
  case lockLossReported = "client notified of a possible lock loss"
  case lockLostWithSession = "lock released by session expiry"
  case staleTokenRejected = "write with a stale fencing token rejected"
  case leaseEnded = "lease ended and its keys were deleted"
  case transactionElse = "transaction took its else branch"
  case guestServed = "restricted user allowed access"
  case guestDenied = "restricted user denied access"
  case guestWatchRevoked = "watch canceled after its permission was revoked"
  case outcomeExecuted = "outcome: executed"
  case outcomeAborted = "outcome: aborted"
}

/// The number of times each mark was hit.
struct CoverageCounts {
  private var counts: [CoverageMark: Int] = [:]

  mutating func hit(_ mark: CoverageMark) { counts[mark, default: 0] += 1 }

  mutating func add(_ other: CoverageCounts) { counts.merge(other.counts, uniquingKeysWith: +) }

  /// The counts keyed by each mark's raw value.
  var countsByName: [String: Int] {
    Dictionary(uniqueKeysWithValues: counts.map { ($0.key.rawValue, $0.value) })
  }
}
