package import RoostBase

/// A Raft message between two members.
///
/// The protocol remains safe if messages are lost, duplicated, delayed, or reordered.
///
///     offset  size  field
///     0       8     term         the sender's current term
///     8       8     incarnation  the sender's incarnation
///     16      1     kind         see `Message+Codec.swift`
///     17      ...   body
package struct Message: Hashable, Sendable {
  package let term: Term
  package let incarnation: Incarnation
  package let body: Body

  package init(term: Term, incarnation: Incarnation, body: Body) {
    self.term = term
    self.incarnation = incarnation
    self.body = body
  }

  package enum Body: Hashable, Sendable {
    /// Asks whether the recipient would grant a vote, without incrementing the term (thesis §9.6).
    case preVoteRequest(PreVoteRequest)
    case preVoteReply(round: UInt64, granted: Bool)
    /// The RequestVote RPC (Raft Figure 2).
    case voteRequest(VoteRequest)
    case voteReply(granted: Bool)
    /// The AppendEntries RPC (Raft Figure 2), which may be empty when probing for a matching index.
    case append(AppendRequest)
    /// Asserts leadership and carries the commit index.
    case heartbeat(Heartbeat)
    /// The reply to a successful append or a heartbeat.
    case accepted(AppendAck)
    /// The reply to an append whose previous entry isn't in the follower's log.
    case rejected(AppendRejection)
    /// The reply to a request with a stale term, carrying the current term in its header.
    case newerTerm
    case readRequest(ReadTicket)
    case readReply(ReadTicket, LogIndex)
    case readRejected(ReadTicket)
    /// Tells the target of a leadership transfer to campaign immediately (thesis §3.10).
    case timeoutNow
    case snapshotChunk(SnapshotChunk)
    case snapshotReceived(SnapshotReceipt)
    /// A message between the members' drivers, which has no effect on Raft.
    case notice([UInt8])
  }

  /// The leader's commit index, or `nil` if this message doesn't carry one.
  package var leaderCommit: LogIndex? {
    switch body {
    case .append(let request): request.commit
    case .heartbeat(let heartbeat): heartbeat.commit
    default: nil
    }
  }
}

package struct PreVoteRequest: Hashable, Sendable {
  /// The term that the candidate would campaign in.
  package let proposedTerm: Term
  package let last: LogPosition
  /// An identifier for this attempt, used to ignore replies to earlier attempts.
  package let round: UInt64
}

package struct VoteRequest: Hashable, Sendable {
  package let last: LogPosition
  /// Whether the election is part of a leadership transfer, which bypasses leader stickiness.
  package let isTransfer: Bool
}

package struct AppendRequest: Hashable, Sendable {
  package let previous: LogPosition
  package let commit: LogIndex
  package let entries: [LogEntry]

  /// The position of the last entry, or `previous` if there are no entries.
  package var last: LogPosition { entries.last?.position ?? previous }
}

package struct Heartbeat: Hashable, Sendable {
  package let commit: LogIndex
  /// The number of the heartbeat round, which increases within a term.
  ///
  /// The number is also a timestamp: it is at least the round's start time in nanoseconds.
  package let round: UInt64
  /// The leader's cluster time, from which the next leader resumes.
  package let time: ClusterTime
  /// A value from the leader's driver, which Raft carries without interpreting.
  package let attachment: UInt64
  /// The last entry that the recipient acknowledged before losing entries, or `nil` if the leader
  /// knows of no loss.
  package var lostThrough: LogPosition?

  package init(commit: LogIndex, round: UInt64, time: ClusterTime, attachment: UInt64 = 0) {
    self.commit = commit
    self.round = round
    self.time = time
    self.attachment = attachment
  }
}

package struct AppendAck: Hashable, Sendable {
  /// The last index that matches the leader's log and is durable on the follower.
  package let match: LogIndex
  /// The last index that matches the leader's log, whether or not it is durable.
  package let received: LogIndex
  /// The latest heartbeat round that the follower has seen in this term.
  package let round: UInt64
  package var report = PeerReport()
}

/// The status that a member sends to the leader with every acknowledgment.
package struct PeerReport: Hashable, Sendable {
  /// Whether the member has reached its limit of unapplied entries, so replication should pause.
  package var isBacklogged = false
  /// Whether the member is still loading a received snapshot or applying the entries that were
  /// committed during the load.
  package var isLoadingSnapshot = false
  /// The highest feature level that the member supports, or 0 if it hasn't reported one.
  package var featureLevel: UInt32 = 0
  /// How unsuitable the member is as a leader.
  ///
  /// A leadership transfer without an explicit target goes to the member with the lowest penalty.
  /// The leader transfers to a member because of its higher priority only if its penalty is 0.
  package var leadershipPenalty: UInt8 = 0
  /// The lowest snapshot index that can repair the member's state, or `nil` if it hasn't diverged.
  package var minRepairIndex: LogIndex?
  /// A value from the member's driver, which Raft carries without interpreting.
  package var attachment: UInt64 = 0

  package init(
    minRepairIndex: LogIndex? = nil,
    isBacklogged: Bool = false,
    featureLevel: UInt32 = 0
  ) {
    self.minRepairIndex = minRepairIndex
    self.isBacklogged = isBacklogged
    self.featureLevel = featureLevel
  }
}

package struct AppendRejection: Hashable, Sendable {
  /// The `previous` index of the rejected append.
  package let previous: LogIndex
  /// The last position at which the logs might match.
  package let hint: LogPosition
}

/// An identifier for a follower's read index request that is unique across restarts.
package struct ReadTicket: Hashable, Sendable {
  package let bootID: UInt64
  package let sequence: UInt64
}

package struct SnapshotChunk: Hashable, Sendable {
  /// The maximum size of a chunk, in bytes.
  package static let byteLimit = 4 << 20

  package let snapshot: SnapshotDescriptor
  package let offset: UInt64
  /// The chunk's data, or empty to ask whether the follower has all the bytes before ``offset``.
  package let bytes: [UInt8]
}

package struct SnapshotReceipt: Hashable, Sendable {
  package let index: LogIndex
  package let checksum: UInt64
  /// The number of bytes the follower has received.
  package let byteCount: UInt64
  /// Whether a chunk was lost.
  ///
  /// The follower sets this when it replies to an empty chunk whose offset is beyond ``byteCount``,
  /// which shows that the leader has sent bytes that didn't arrive.
  package var hasGap = false
}

/// A message and its recipient.
package struct Envelope: Hashable, Sendable {
  package let recipient: NodeID
  package var message: Message
}
