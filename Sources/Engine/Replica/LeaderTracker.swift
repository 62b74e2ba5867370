import RoostBase

/// Tracks leadership changes, contact with the leader, and how stale the local state may be.
struct LeaderTracker: Sendable {
  /// The last time this node heard from a leader or was one.
  private(set) var lastContact: Instant
  private var freshness = Freshness()
  private var lastReport = LeaderReport()
  /// The last turn before a scheduling delay, and the time by which its backlog has been read.
  private var backlog = (since: Instant(nanoseconds: 0), until: Instant(nanoseconds: 0))

  init(now: Instant) { lastContact = now }

  /// Records the current leadership and returns whether it changed.
  mutating func update(_ report: LeaderReport) -> Bool {
    defer { lastReport = report }
    return report != lastReport
  }

  mutating func recordContact(now: Instant) { lastContact = now }

  /// Records that the messages read before `end` may have been waiting since `lastTurn`.
  mutating func expectBacklog(since lastTurn: Instant, until end: Instant, now: Instant) {
    guard now >= backlog.until else { return }
    backlog = (lastTurn, end)
  }

  /// Returns the earliest time at which a message that is being read can have arrived.
  func arrivalTime(now: Instant) -> Instant { now < backlog.until ? backlog.since : now }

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
