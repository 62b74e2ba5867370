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
    /// A divergence detection message, which Raft carries without interpreting.
    case stateCheck(StateCheck)
    /// A request for copies of corrupt values or its reply, which Raft carries without decoding.
    case valueRepair([UInt8])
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

  package init(proposedTerm: Term, last: LogPosition, round: UInt64) {
    self.proposedTerm = proposedTerm
    self.last = last
    self.round = round
  }
}

package struct VoteRequest: Hashable, Sendable {
  package let last: LogPosition
  /// Whether the election is part of a leadership transfer, which bypasses leader stickiness.
  package let isTransfer: Bool

  package init(last: LogPosition, isTransfer: Bool) {
    self.last = last
    self.isTransfer = isTransfer
  }
}

package struct AppendRequest: Hashable, Sendable {
  package let previous: LogPosition
  package let commit: LogIndex
  package let entries: [LogEntry]

  package init(previous: LogPosition, commit: LogIndex, entries: [LogEntry]) {
    self.previous = previous
    self.commit = commit
    self.entries = entries
  }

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
  /// The member currently allowed to write a snapshot, or 0 if there is none.
  package let snapshotWriter: NodeID
  /// The last entry that the recipient acknowledged before losing entries, or `nil` if the leader
  /// knows of no loss.
  package var lostThrough: LogPosition?

  package init(commit: LogIndex, round: UInt64, time: ClusterTime, snapshotWriter: NodeID = .zero) {
    self.commit = commit
    self.round = round
    self.time = time
    self.snapshotWriter = snapshotWriter
  }
}

package struct AppendAck: Hashable, Sendable {
  /// The last index that matches the leader's log and is durable on the follower.
  package let match: LogIndex
  /// The last index that matches the leader's log, whether or not it is durable.
  package let received: LogIndex
  /// The latest heartbeat round that the follower has seen in this term.
  package let round: UInt64
  package let report: PeerReport

  package init(
    match: LogIndex,
    received: LogIndex,
    round: UInt64,
    report: PeerReport = PeerReport()
  ) {
    self.match = match
    self.received = received
    self.round = round
    self.report = report
  }
}

/// The status that a member sends to the leader with every acknowledgment.
package struct PeerReport: Hashable, Sendable {
  /// The state of the member's next snapshot.
  package enum Snapshot: UInt8, Sendable {
    case notDue = 0
    /// The member is waiting for the leader's permission to write a snapshot.
    case due = 1
    case inProgress = 2
  }

  package var diskSpace = DiskSpaceLevel.available
  /// The size of the largest snapshot that the member can store, or 0 unless it is short of space.
  package var freeByteCount: UInt64 = 0
  /// The lowest snapshot index that can repair the member's state, or `nil` if it hasn't diverged.
  package var minRepairIndex: LogIndex?
  /// Whether the member has reached its limit of unapplied entries, so replication should pause.
  package var isBacklogged = false
  package var snapshot = Snapshot.notDue
  /// Whether the member is still loading a received snapshot or applying the entries that were
  /// committed during the load.
  package var isLoadingSnapshot = false
  /// The highest feature level that the member supports, or 0 if it hasn't reported one.
  package var featureLevel: UInt16 = 0
  /// Whether the member's process is close to its memory limit.
  package var isOutOfMemory = false
  /// The largest quotas that the member can support.
  package var capacity = MemberCapacity()

  package init(
    diskSpace: DiskSpaceLevel = .available,
    minRepairIndex: LogIndex? = nil,
    isBacklogged: Bool = false,
    snapshot: Snapshot = .notDue,
    featureLevel: UInt16 = 0
  ) {
    self.diskSpace = diskSpace
    self.minRepairIndex = minRepairIndex
    self.isBacklogged = isBacklogged
    self.snapshot = snapshot
    self.featureLevel = featureLevel
  }
}

/// The kinds of entries that a member has disk space for, from none to all.
package enum DiskSpaceLevel: UInt8, Comparable, Sendable {
  /// The member can persist only its term and vote.
  case exhausted = 0
  /// The rest of the log is reserved for requests that free space.
  case critical = 1
  /// There is space for everything except writes that grow the store.
  case low = 2
  case available = 3

  package static func < (lhs: Self, rhs: Self) -> Bool { lhs.rawValue < rhs.rawValue }
}

/// The amount of data that a member has room for, which Raft carries without interpreting.
package struct MemberCapacity: Hashable, Sendable {
  /// The largest memory quota that the member can support, or 0 if it is unknown.
  package var memoryByteCount: UInt64 = 0
  /// The largest disk quota that the member can support, or 0 if it is unknown.
  package var diskByteCount: UInt64 = 0

  package init() {}
}

/// A message used to compare the members' states at a log index.
package struct StateCheck: Hashable, Sendable {
  package enum Step: UInt8, Sendable {
    /// The leader requests the hash of the state at the index.
    case request = 1
    case response = 2
    /// The leader sends the majority's hash to a member that reported a different one.
    case verdict = 3
    /// A request that also covers the application's state machine, whose version is in `hash`.
    case machineRequest = 4
    case machineResponse = 5
    /// The sender is halted before the entry at the index.
    case halted = 6
    /// The sender has applied the entry before which the recipient is halted.
    case applied = 7
  }

  package let step: Step
  package let index: LogIndex
  /// The state hash, a value that depends on the step, or 0.
  package let hash: UInt64

  package init(_ step: Step, at index: LogIndex, hash: UInt64 = 0) {
    self.step = step
    self.index = index
    self.hash = hash
  }
}

package struct AppendRejection: Hashable, Sendable {
  /// The `previous` index of the rejected append.
  package let previous: LogIndex
  /// The last position at which the logs might match.
  package let hint: LogPosition

  package init(previous: LogIndex, hint: LogPosition) {
    self.previous = previous
    self.hint = hint
  }
}

/// An identifier for a follower's read index request that is unique across restarts.
package struct ReadTicket: Hashable, Sendable {
  package let bootID: UInt64
  package let sequence: UInt64

  package init(bootID: UInt64, sequence: UInt64) {
    self.bootID = bootID
    self.sequence = sequence
  }
}

package struct SnapshotChunk: Hashable, Sendable {
  /// The maximum size of a chunk, in bytes.
  package static let byteLimit = 4 << 20

  package let snapshot: SnapshotDescriptor
  package let offset: UInt64
  /// The chunk's data, or empty to query how many bytes the follower already has.
  package let bytes: [UInt8]

  package init(snapshot: SnapshotDescriptor, offset: UInt64, bytes: [UInt8]) {
    self.snapshot = snapshot
    self.offset = offset
    self.bytes = bytes
  }
}

package struct SnapshotReceipt: Hashable, Sendable {
  package let index: LogIndex
  package let checksum: UInt64
  /// The number of bytes the follower has received.
  package let byteCount: UInt64

  package init(index: LogIndex, checksum: UInt64, byteCount: UInt64) {
    self.index = index
    self.checksum = checksum
    self.byteCount = byteCount
  }
}

/// A message and its recipient.
package struct Envelope: Hashable, Sendable {
  package let recipient: NodeID
  package var message: Message
}
