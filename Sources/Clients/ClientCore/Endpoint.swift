package import RoostBase

/// One address of the cluster, and the link to it.
package struct Endpoint: Sendable {
  enum State: Sendable {
    case idle
    case connecting(since: Instant)
    case handshaking(since: Instant)
    case open
  }

  package let address: String
  /// Which member answered there last.
  package internal(set) var node = NodeID.zero
  var state = State.idle
  var link: LinkID?
  /// Calls that are for this endpoint alone and were not sent.
  var pinned = CallTable.Queue()
  /// Calls that were sent over the link and not answered.
  var sent = CallTable.Queue()
  /// Watches, and acquires in queues, that news is expected for over the link.
  var listenerCount = 0
  /// Bytes of a frame whose rest has not come.
  var partial: [UInt8] = []
  var lastReceivedAt = Instant(nanoseconds: 0)
  var isProbePending = false
  /// Whether a call was given up that the node has not answered, and nothing has come since.
  ///
  /// The connection may be dead; later calls must not start the clock of silence anew.
  var hasOverdueResponse = false
  /// The cluster's time when the link was opened, and when that was here.
  var clusterTime = ClusterTime.zero
  var openedAt = Instant(nanoseconds: 0)
  var failureCount = 0
  var failure: String?
  var retryAt = Instant(nanoseconds: 0)

  init(address: String) { self.address = address }

  var isOpen: Bool {
    if case .open = state { true } else { false }
  }

  /// Whether the node has something to say, now or later.
  var isBusy: Bool { !sent.isEmpty || listenerCount > 0 || hasOverdueResponse }

  mutating func becomeIdle() {
    state = .idle
    link = nil
    partial = []
    isProbePending = false
    hasOverdueResponse = false
  }

  /// When the link needs a look: a connection that takes too long, or a node that says nothing.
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

  /// What the cluster's time is by now, as far as this link knows.
  func clusterTime(now: Instant) -> ClusterTime {
    ClusterTime(clusterTime.rawValue &+ now.nanoseconds(since: openedAt))
  }
}
