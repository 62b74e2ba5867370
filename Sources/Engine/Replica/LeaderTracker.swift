import RoostBase
import RoostRaft

/// Tracks leadership changes, contact with the leader, and how stale the local state may be.
///
/// A leader's commit index shows what was committed when its message was sent. After a pause or on
/// a saturated link, that can be long before this node reads the message. Heartbeat round numbers
/// are timestamps on the leader's clock, so the tracker estimates send times from their
/// differences.
///
/// Messages can also seem late because the clocks drift or the leader is new. To tell this from a
/// real delay, the node sends a *probe*: a read index request, whose reply can't be older than the
/// request. A quick reply moves the estimate forward.
struct LeaderTracker: Sendable {
  /// The part of a probe's round trip that is attributed to network latency instead of a backlog.
  private static let roundTripAllowance = Duration.milliseconds(500)

  /// The nanoseconds after a heartbeat for which later messages count as being on time.
  private let maxGapNanoseconds: UInt64
  /// The last time this node heard from a leader or was one.
  private(set) var lastContact: Instant
  /// The last time this node received a complete message from a leader.
  private var lastMessageTime: Instant
  /// The highest commit index that a leader has reported.
  private(set) var leaderCommit = LogIndex.zero
  private var freshness = Freshness()
  private var lastReport = LeaderReport()
  private var lastRound: (term: Term, number: UInt64) = (.zero, 0)
  /// The estimated local time at which the leader began `lastRound`.
  private var lastRoundTime: Instant
  private var probe: (id: ReadID, start: Instant)?

  init(heartbeatInterval: Duration, now: Instant) {
    maxGapNanoseconds = 2 * heartbeatInterval.wholeNanoseconds
    lastRoundTime = now
    lastContact = now
    lastMessageTime = now
  }

  /// Records the current leadership and returns whether it changed.
  mutating func update(_ report: LeaderReport) -> Bool {
    defer { lastReport = report }
    return report != lastReport
  }

  /// Records that this node is the leader.
  mutating func didLead(now: Instant) { lastContact = now }

  /// Records the round of a heartbeat, before ``didReceive(commit:applied:now:)``.
  mutating func didReceive(round: UInt64, in term: Term, now: Instant) {
    if term == lastRound.term {
      guard round > lastRound.number else { return }
      lastRoundTime = min(now, lastRoundTime.advanced(byNanoseconds: round - lastRound.number))
    }
    lastRound = (term, round)
  }

  /// Records a message from the leader.
  mutating func didReceive(commit: LogIndex?, applied: LogIndex, now: Instant) {
    leaderCommit = max(leaderCommit, commit ?? .zero)
    lastContact = now
    lastMessageTime = now
    if let commit { recordCommit(commit, at: min(now, latestSendTime), applied: applied) }
  }

  mutating func didReceivePart(now: Instant) { lastContact = now }

  /// The time by which the leader would have sent another heartbeat.
  private var latestSendTime: Instant { lastRoundTime.advanced(byNanoseconds: maxGapNanoseconds) }

  /// Whether the caller should request a read index and call ``didStartProbe(_:now:)``.
  var needsProbe: Bool { probe == nil && lastMessageTime > latestSendTime }

  mutating func didStartProbe(_ id: ReadID, now: Instant) { probe = (id, now) }

  /// Handles the results of read index requests, which may include the probe.
  mutating func didFinishReads(
    ready: [ReadyRead],
    failed: [ReadID],
    applied: LogIndex,
    now: Instant
  ) {
    guard let (id, start) = probe else { return }
    if let read = ready.first(where: { $0.id == id }) {
      probe = nil
      lastRoundTime = max(lastRoundTime, min(now, start.advanced(by: Self.roundTripAllowance)))
      // A later index may belong to a new leader's no-op entry, which might never commit.
      if read.index <= applied { recordCommit(read.index, at: start, applied: applied) }
    } else if failed.contains(id) {
      probe = nil
    }
  }

  /// Records the leader's commit index as of `time`.
  mutating func recordCommit(_ index: LogIndex, at time: Instant, applied: LogIndex) {
    freshness.record(committed: index, at: time, applied: applied)
  }

  mutating func didApply(through index: LogIndex) { freshness.didApply(through: index) }

  /// Returns the nanoseconds since the state was last known to be current, or `.max` if never.
  func staleness(now: Instant) -> UInt64 {
    freshness.timestamp.map { now.nanoseconds(since: min($0, now)) } ?? .max
  }
}
