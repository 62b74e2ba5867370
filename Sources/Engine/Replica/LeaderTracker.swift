import RoostBase
import RoostRaft

/// Tracks leadership changes, contact with the leader, and how stale the local state may be.
///
/// A commit index normally counts from the time at which its message is read. After a pause or a
/// network outage, however, the messages may have been queued for that long, here or at the leader.
/// They are then ignored until a read index request completes, because its reply can't be older
/// than the request.
struct LeaderTracker: Sendable {
  private enum Backlog: Equatable {
    case none
    case suspected
    case probing(ReadID, since: Instant)
  }

  /// The last time this node heard from a leader or was one.
  private(set) var lastContact: Instant
  /// The last time this node received a complete message from a leader.
  private var lastMessageTime: Instant
  /// The highest commit index that a leader has reported.
  private(set) var leaderCommit = LogIndex.zero
  private var freshness = Freshness()
  private var lastReport = LeaderReport()
  private var backlog = Backlog.none

  init(now: Instant) {
    lastContact = now
    lastMessageTime = now
  }

  /// Records the current leadership and returns whether it changed.
  mutating func update(_ report: LeaderReport) -> Bool {
    defer { lastReport = report }
    return report != lastReport
  }

  /// Records that this node is the leader.
  mutating func didLead(now: Instant) {
    lastContact = now
    // A deposed leader can't tell how long its successor's messages have been queued.
    backlog = .suspected
  }

  /// Records a message from the leader, and suspects a backlog if it ends a gap over `maxGap`.
  mutating func didReceive(commit: LogIndex?, applied: LogIndex, maxGap: Duration, now: Instant) {
    if now > lastMessageTime.advanced(by: maxGap) { backlog = .suspected }
    leaderCommit = max(leaderCommit, commit ?? .zero)
    lastContact = now
    lastMessageTime = now
    if let commit, backlog == .none { recordCommit(commit, at: now, applied: applied) }
  }

  mutating func didReceivePart(now: Instant) { lastContact = now }

  /// Whether the caller should request a read index and call ``didStartProbe(_:now:)``.
  var needsProbe: Bool { backlog == .suspected }

  mutating func didStartProbe(_ id: ReadID, now: Instant) { backlog = .probing(id, since: now) }

  /// Handles the results of read index requests, which may include the probe.
  mutating func didFinishReads(ready: [ReadyRead], failed: [ReadID], applied: LogIndex) {
    guard case .probing(let id, let start) = backlog else { return }
    if let read = ready.first(where: { $0.id == id }) {
      backlog = .none
      // A later index may belong to a new leader's no-op entry, which might never commit.
      if read.index <= applied { recordCommit(read.index, at: start, applied: applied) }
    } else if failed.contains(id) {
      backlog = .suspected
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
