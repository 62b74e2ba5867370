import RoostBase

/// The deadlines of the server's periodic and one-shot tasks.
///
/// Each `fire` method returns whether its task is due and, if so, rearms or clears the timer.
struct ServerTimers: Sendable {
  struct CodecTimer: Comparable, Sendable {
    let deadline: Instant
    let connection: ConnectionID

    static func < (left: Self, right: Self) -> Bool {
      (left.deadline, left.connection.token) < (right.deadline, right.connection.token)
    }
  }

  /// The interval between periodic tasks, such as redialing links and checking timeouts.
  static let housekeepingInterval = Duration.milliseconds(50)

  private let timeoutCheckInterval: Duration
  private let progressInterval: Duration
  private(set) var nextHousekeeping: Instant
  /// The deadlines of frontend codecs, some of which may have moved or be gone.
  private var codecTimers = Heap<[CodecTimer]>()
  private var nextTimeoutCheck: Instant
  private var nextProgressNotification: Instant
  private var nextAcceptRetry = Instant.distantFuture

  init(_ settings: ServerSettings, now: Instant) {
    timeoutCheckInterval =
      min(settings.handshakeTimeout, settings.frameTimeout, settings.dialTimeout, .seconds(1)) / 2
    progressInterval = settings.progressInterval
    nextHousekeeping = now
    nextTimeoutCheck = now
    nextProgressNotification = now.advanced(by: progressInterval)
  }

  mutating func scheduleHousekeeping(at deadline: Instant) { nextHousekeeping = deadline }

  mutating func scheduleHousekeeping(noLaterThan deadline: Instant) {
    nextHousekeeping = min(nextHousekeeping, deadline)
  }

  var nextCodecDeadline: Instant { codecTimers.first?.deadline ?? .distantFuture }

  mutating func scheduleCodecTimer(for id: ConnectionID, at deadline: Instant) {
    codecTimers.insert(CodecTimer(deadline: deadline, connection: id))
  }

  mutating func scheduleAcceptRetry(at deadline: Instant) { nextAcceptRetry = deadline }

  mutating func fireHousekeeping(now: Instant) -> Bool {
    Self.fire(&nextHousekeeping, now: now, every: Self.housekeepingInterval)
  }

  mutating func fireTimeoutCheck(now: Instant) -> Bool {
    Self.fire(&nextTimeoutCheck, now: now, every: timeoutCheckInterval)
  }

  mutating func fireProgress(now: Instant) -> Bool {
    Self.fire(&nextProgressNotification, now: now, every: progressInterval)
  }

  mutating func popDueCodecTimer(now: Instant) -> CodecTimer? {
    now >= nextCodecDeadline ? codecTimers.popFirst() : nil
  }

  mutating func fireAcceptRetry(now: Instant) -> Bool { Self.fire(&nextAcceptRetry, now: now) }

  private static func fire(
    _ deadline: inout Instant,
    now: Instant,
    every interval: Duration? = nil
  ) -> Bool {
    guard now >= deadline else { return false }
    deadline = interval.map { now.advanced(by: $0) } ?? .distantFuture
    return true
  }
}
