package import RoostBase

/// The address and connection state of one cluster endpoint.
package struct Endpoint: Sendable {
  enum State: Sendable {
    case idle
    case connecting(since: Instant)
    case handshaking(since: Instant)
    case open
  }

  package let address: String
  /// The node ID from the most recent handshake.
  package internal(set) var node = NodeID.zero
  var state = State.idle
  var link: LinkID?
  /// Unsent calls that must go to this endpoint.
  var pinned = CallTable.Queue()
  /// Calls that were sent on the connection and are awaiting a response.
  var inFlight = CallTable.Queue()
  /// The number of watches and queued acquires that expect events on the connection.
  var listenerCount = 0
  /// The buffered bytes of an incomplete frame.
  var partialFrame: [UInt8] = []
  var lastReceivedAt = Instant(nanoseconds: 0)
  var isProbePending = false
  /// Whether an in-flight call timed out and nothing has been received since.
  ///
  /// The connection may be dead, so later calls must not reset the idle timer.
  var hasOverdueResponse = false
  /// The cluster time that the node reported at the local time `openedAt`.
  var clusterTime = ClusterTime.zero
  var openedAt = Instant(nanoseconds: 0)
  var failureCount = 0
  var failure: String?
  var retryAt = Instant(nanoseconds: 0)

  var isOpen: Bool {
    if case .open = state { true } else { false }
  }

  /// Whether a response or event is expected from the node.
  var isBusy: Bool { !inFlight.isEmpty || listenerCount > 0 || hasOverdueResponse }

  mutating func resetConnection() {
    state = .idle
    link = nil
    partialFrame = []
    isProbePending = false
    hasOverdueResponse = false
  }

  /// Returns the time at which the connect timeout or idle timeout expires.
  func deadline(_ settings: ClientSettings) -> Instant {
    switch state {
    case .idle: .distantFuture
    case .connecting(let since), .handshaking(let since):
      since.advanced(by: settings.connectTimeout)
    case .open:
      !isBusy
        ? .distantFuture
        : lastReceivedAt.advanced(
          by: isProbePending ? settings.idleTimeout * 2 : settings.idleTimeout
        )
    }
  }

  /// Estimates the current cluster time from the last value that the node reported.
  func clusterTime(now: Instant) -> ClusterTime {
    ClusterTime(clusterTime.rawValue &+ now.nanoseconds(since: openedAt))
  }
}
