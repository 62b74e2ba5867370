package import RoostBase

/// The address and connection state of one cluster endpoint.
package struct Endpoint: Sendable {
  enum State: Sendable {
    case idle
    case resolving(since: Instant)
    case connecting(since: Instant)
    case handshaking(since: Instant)
    case open
  }

  /// The time that the driver gets to read the connection after a timeout.
  ///
  /// If the client's own process was suspended, the node's response is already in the socket.
  private static let gracePeriod = Duration.milliseconds(50)
  /// The upper limit on a measured round trip, in nanoseconds.
  ///
  /// A measurement is too high if the client or the node was paused while it was taken.
  private static let maxRoundTrip: UInt64 = 400_000_000

  package let address: String
  /// The node ID from the most recent handshake.
  package internal(set) var node = NodeID.zero
  var state = State.idle
  var link: LinkID?
  /// Unsent calls that must go to this endpoint.
  var pinned = CallTable.Queue()
  /// Calls that were sent on the connection and are awaiting a response.
  var inFlight = CallTable.Queue()
  /// The time at which `inFlight` last became nonempty.
  var inFlightSince = Instant(nanoseconds: 0)
  /// The numbers of calls in `inFlight`, by category.
  ///
  /// A call is `movable` if it can be resent to another endpoint, and `pinned` otherwise. It also
  /// counts as `large` if its request exceeds `PendingCall.largeByteCount`.
  var inFlightCounts = (movable: 0, pinned: 0, large: 0)
  /// The number of watches and queued acquires that expect events on the connection.
  var listenerCount = 0
  /// The reason why the node's watches are stale, according to its latest report.
  var interruption: String?
  /// Whether the node had a leader according to its latest report on this connection.
  var hasLeader = false
  /// The buffered bytes of an incomplete frame.
  var partialFrame: [UInt8] = []
  var lastReceivedAt = Instant(nanoseconds: 0)
  /// The time at which a probe was last sent or answered.
  var lastProbeAt = Instant(nanoseconds: 0)
  /// The time of the probe that followed a silence, if nothing has been received since.
  var probedAt: Instant?
  /// The start of the grace period, if nothing has been received since.
  var timedOutAt: Instant?
  /// The time until which the client applies the idle timeout instead of the shorter response
  /// timeout.
  ///
  /// It is set when the node times out, because the node may be overloaded rather than dead.
  var slowUntil = Instant(nanoseconds: 0)
  /// The round-trip time in nanoseconds, as measured while the connection was being set up.
  var roundTripNanoseconds: UInt64 = 0
  /// Whether the client expects data from the node even if no call is in flight.
  ///
  /// This is the case if nothing has been received since a call timed out, or if the selector is
  /// waiting for a probe reply. The connection may be dead, so later calls must not reset the idle
  /// timer.
  var hasOverdueResponse = false
  /// The cluster time that the node reported at the local time `openedAt`.
  var clusterTime = ClusterTime.zero
  var openedAt = Instant(nanoseconds: 0)
  /// The number of addresses that the endpoint's name stands for.
  var addressCount = 1
  /// The number of connection attempts that have timed out since one last succeeded without an
  /// extension of its timeout.
  private var timeoutCount = 0
  /// The number of times that the current attempt has continued after a timeout.
  private var extensionCount = 0
  var failureCount = 0
  var failure: EndpointFailure?

  init(address: String) { self.address = address }

  var isOpen: Bool {
    if case .open = state { true } else { false }
  }

  /// Whether a response or event is expected from the node.
  var isBusy: Bool { !inFlight.isEmpty || listenerCount > 0 || hasOverdueResponse }

  /// Returns the initial state of another connection to the same address.
  func makeSpare() -> Endpoint {
    var spare = Endpoint(address: address)
    spare.timeoutCount = timeoutCount
    return spare
  }

  mutating func resetConnection() {
    state = .idle
    link = nil
    extensionCount = 0
    hasLeader = false
    partialFrame = []
    clearTimeouts()
  }

  /// Restarts the timeout of a connection attempt, or returns `false` if the attempt must end.
  ///
  /// The time allowed for an attempt doubles each time that all of the endpoint's addresses have
  /// timed out, up to four times the connect timeout.
  mutating func extendAttempt(now: Instant) -> Bool {
    guard extensionCount + 1 < 1 << min(timeoutCount / addressCount, 2) else {
      timeoutCount += 1
      return false
    }
    extensionCount += 1
    state =
      if case .connecting = state { .connecting(since: now) } else { .handshaking(since: now) }
    clearTimeouts()
    return true
  }

  mutating func didOpen() {
    state = .open
    if extensionCount == 0 { timeoutCount = 0 }
  }

  /// Records the round trip of a step of the connection attempt.
  mutating func measureRoundTrip(since start: Instant, now: Instant) {
    let elapsed = extensionCount > 0 ? .max : now.nanoseconds(since: start)
    roundTripNanoseconds = min(elapsed, Self.maxRoundTrip)
  }

  mutating func clearTimeouts() {
    probedAt = nil
    timedOutAt = nil
    hasOverdueResponse = false
  }

  /// Returns the time at which to probe the node, start the grace period, or disconnect.
  func deadline(_ settings: ClientSettings, canFailOver: Bool) -> Instant {
    if let timedOutAt { return timedOutAt.advanced(by: Self.gracePeriod) }
    // This leaves time for a TLS handshake, or for TCP to retransmit a lost segment.
    let margin = 4 * roundTripNanoseconds
    switch state {
    case .idle: return .distantFuture
    case .resolving(let since), .connecting(let since):
      return since.advanced(by: settings.connectTimeout)
    case .handshaking(let since):
      return since.advanced(by: settings.connectTimeout).advanced(byNanoseconds: margin)
    case .open:
      guard isBusy else { return .distantFuture }
      let start = probedAt?.advanced(byNanoseconds: margin) ?? lastReceivedAt
      guard inFlightCounts.large == 0 else {
        return start.advanced(by: settings.idleTimeout * (probedAt == nil ? 1 : 3))
      }
      let idleDeadline = start.advanced(by: settings.idleTimeout)
      guard canFailOver, !inFlight.isEmpty || hasOverdueResponse, inFlightCounts.pinned == 0,
        partialFrame.isEmpty, start >= slowUntil
      else { return idleDeadline }
      return min(idleDeadline, max(start, inFlightSince).advanced(by: settings.responseTimeout))
    }
  }

  /// Returns the time of the next periodic probe, which checks that the node hasn't fallen behind.
  ///
  /// The result is `.distantFuture` if the node has no watches, queued acquires, or movable calls,
  /// or if the probe that followed a silence is still unanswered.
  func probeDeadline(_ settings: ClientSettings) -> Instant {
    guard listenerCount + inFlightCounts.movable > 0, probedAt == nil else { return .distantFuture }
    let start = listenerCount > 0 ? lastProbeAt : max(lastProbeAt, inFlightSince)
    return start.advanced(byNanoseconds: settings.probeIntervalNanoseconds)
  }

  /// Estimates the current cluster time from the last value that the node reported.
  func clusterTime(now: Instant) -> ClusterTime {
    ClusterTime(clusterTime.rawValue &+ now.nanoseconds(since: openedAt))
  }
}

/// The reason that an endpoint is unusable.
struct EndpointFailure: Sendable {
  let message: String
  /// Whether the client gave up waiting, as opposed to receiving an error.
  let isTimeout: Bool

  init(_ message: String, isTimeout: Bool = false) {
    self.message = message
    self.isTimeout = isTimeout
  }
}
