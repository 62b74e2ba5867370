import RoostBase

/// The state that exists only while a node is the leader.
struct LeaderState: Hashable, Sendable {
  /// The progress of each member, sorted by ID and including the leader if it is a member.
  var progress: [Progress] = []
  /// The index of this term's no-op entry.
  ///
  /// The leader's commit index may be stale until this entry commits (Raft §5.4.2).
  let noOpIndex: LogIndex
  var clock: ClusterClock
  /// The latest heartbeat round, numbered by its start time in nanoseconds and strictly increasing.
  var round: UInt64 = 0
  var heartbeatDeadline: Instant
  /// The time at which to send the commit index if no other message has carried it.
  var commitNoticeDeadline: Instant?
  /// The start of the CheckQuorum grace period after an election or membership change.
  var quorumCheckStart: Instant
  /// The pending reads in arrival order, which is also round order.
  var reads: [PendingRead] = []
  /// The unconfirmed heartbeat rounds that were started for reads.
  var readRounds: [UInt64] = []
  var transfer: LeadershipTransfer?
  /// The local write being monitored for stalls, or `nil` if all entries are durable.
  var localWrite: LocalWrite?
  /// The value to send in ``Heartbeat/attachment``.
  var attachment: UInt64 = 0
  /// The higher-priority voter that could take over, and the time it became eligible.
  var preferred: PreferredNode?

  init(noOpIndex: LogIndex, clock: ClusterClock, heartbeatDeadline: Instant, now: Instant) {
    self.noOpIndex = noOpIndex
    self.clock = clock
    self.heartbeatDeadline = heartbeatDeadline
    quorumCheckStart = now
  }

  func slot(of id: NodeID) -> Int? {
    for slot in progress.indices where progress[slot].id == id { return slot }
    return nil
  }

  /// The latest heartbeat round acknowledged by a majority of each voter set.
  var quorumRound: UInt64 { quorumValue { $0.confirmedRound } }

  /// Returns the highest value that a majority of each voter set has reached.
  func quorumValue(_ value: (Progress) -> UInt64) -> UInt64 {
    let old = Self.majority(of: progress, among: { $0.isCurrentVoter }, value)
    guard progress.contains(where: { $0.isIncomingVoter }) else { return old }
    return min(old, Self.majority(of: progress, among: { $0.isIncomingVoter }, value))
  }

  /// Returns the highest value that a majority of one voter set has reached (Raft §5.3).
  ///
  /// Voter sets are small, so a quadratic scan is faster than sorting and doesn't allocate.
  private static func majority(
    of progress: [Progress],
    among isVoter: (Progress) -> Bool,
    _ value: (Progress) -> UInt64
  ) -> UInt64 {
    var best: UInt64 = 0
    for candidate in progress where isVoter(candidate) {
      let bound = value(candidate)
      guard bound > best else { continue }
      var tally = VoteTally()
      for voter in progress where isVoter(voter) { tally.record(value(voter) >= bound) }
      if tally.isMajority { best = bound }
    }
    return best
  }
}

/// A read that is waiting for a quorum to confirm this node's leadership.
struct PendingRead: Hashable, Sendable {
  var source: Source
  let index: LogIndex
  /// The first heartbeat round that starts after the read arrives and can therefore confirm it.
  let round: UInt64

  enum Source: Hashable, Sendable {
    case local(ReadID)
    case follower(NodeID, ReadTicket)
  }
}

/// The timing of a write on the leader, used to detect a stalled disk.
struct LocalWrite: Hashable, Sendable {
  let last: LogIndex
  private(set) var startedAt: Instant
  /// The time at which the leader first saw that the followers had committed this write, or could
  /// have but for the leader's disk, or `nil` if that hasn't happened.
  var overtakenAt: Instant?

  /// Restarts the measurement after a process pause, or while too many followers are down.
  mutating func restart(_ now: Instant) { self = LocalWrite(last: last, startedAt: now) }

  /// Returns whether the local write is taking long enough to count as stalled.
  ///
  /// The elapsed time must be at least `minDuration`, and at least five times what the followers
  /// needed to store the same entries. The second condition avoids repeated leadership transfers
  /// when all disks are slow or the nodes share a disk. However, it never requires more than the
  /// followers' time plus ten times `minDuration`, because their time may reflect a slow link
  /// rather than slow disks.
  func isStalled(_ now: Instant, for minDuration: Duration) -> Bool {
    guard let overtakenAt else { return false }
    let followerLatency = overtakenAt.nanoseconds(since: startedAt)
    let minimum = minDuration.wholeNanoseconds
    let limit = max(minimum, followerLatency + min(4 * followerLatency, 10 * minimum))
    return now.nanoseconds(since: startedAt) >= limit
  }
}

struct LeadershipTransfer: Hashable, Sendable {
  var target: NodeID
  var deadline: Instant
  /// Whether the target has caught up and been told to campaign.
  var sentTimeoutNow = false
}

struct PreferredNode: Hashable, Sendable {
  var id: NodeID
  var since: Instant
}

/// The state that exists only while a node is a candidate or pre-candidate.
struct CandidateState: Hashable, Sendable {
  let kind: Kind
  /// The start time of this attempt in nanoseconds, used to match pre-vote replies.
  let round: UInt64
  /// The nodes that granted their vote, sorted by ID.
  private(set) var grantedVotes: [NodeID] = []

  enum Kind: Hashable, Sendable {
    case preVote
    case vote(isTransfer: Bool)
  }

  init(_ kind: Kind, round: UInt64) {
    self.kind = kind
    self.round = round
  }

  mutating func grant(by voter: NodeID) {
    guard !grantedVotes.contains(voter) else { return }
    grantedVotes.append(voter)
    grantedVotes.sort()
  }
}

/// The state that exists only while a node follows a known leader.
struct FollowerState: Hashable, Sendable {
  var leader: NodeID
  var lastContact: Instant
  /// The last index known to match the leader's log.
  var verifiedIndex: LogIndex
  /// The last index acknowledged to the leader as durable.
  var acknowledgedIndex: LogIndex = .zero
  /// Whether the last data from the leader belonged to a message that hasn't fully arrived.
  var isMidMessage = false
  /// The time until which the link to the leader counts as saturated.
  var congestedUntil = Instant(nanoseconds: 0)
  /// The earliest time at which to acknowledge another part of a message.
  var nextPartialAck = Instant(nanoseconds: 0)
  /// The latest heartbeat round received from the leader.
  var round: UInt64 = 0
  /// The ``Heartbeat/attachment`` of the last heartbeat received.
  var attachment: UInt64 = 0
  /// The reads waiting for the leader's reply, in sequence order.
  var reads: [ForwardedRead] = []
  /// The time at which to retry the outstanding read index request.
  var readRetryDeadline: Instant?

  mutating func verify(through index: LogIndex) { verifiedIndex = max(verifiedIndex, index) }
}

struct ForwardedRead: Hashable, Sendable {
  let id: ReadID
  let sequence: UInt64
}
