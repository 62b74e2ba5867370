import RoostBase
import RoostReplica

/// The requests that a connection has in flight.
struct RequestWindow: Sendable {
  /// The memory that the server needs to track a request, in addition to its body.
  static let requestOverhead = 256
  private static let minExpectedReplyBytes = 8 << 10
  private static let slowReplyThreshold = Duration.milliseconds(250)

  private(set) var requestCount = 0
  private(set) var reservedByteCount = 0
  private var expensiveCount = 0
  /// A decaying maximum of the recent replies to expensive writes.
  private var expectedReplyBytes = 256 << 10

  /// Counts a request against the window until it gets a reply.
  mutating func begin(_ ticket: ClientTicket) {
    requestCount += 1
    reservedByteCount += ticket.reservedByteCount
    if ticket.isExpensive { expensiveCount += 1 }
  }

  mutating func finish(_ ticket: ClientTicket, replyByteCount: Int, now: Instant) {
    requestCount -= 1
    reservedByteCount -= ticket.reservedByteCount
    guard ticket.isExpensive else { return }
    expensiveCount -= 1
    // A slow reply means that the log is backed up, so it shrinks the window like a large one.
    let isSlow = now > ticket.arrivedAt.advanced(by: Self.slowReplyThreshold)
    let estimate = isSlow ? min(2 * expectedReplyBytes, 1 << 20) : expectedReplyBytes / 2
    expectedReplyBytes = max(replyByteCount, estimate, Self.minExpectedReplyBytes)
  }

  /// Returns whether the requests in flight and their expected replies fit in the given limits.
  func isOpen(bytes byteLimit: Int, requests requestLimit: Int) -> Bool {
    requestCount == 0
      || requestCount < requestLimit
        && reservedByteCount + expensiveCount * expectedReplyBytes <= byteLimit
  }
}
