import RoostBase
import RoostReplica

/// A client connection's pending work and flow control state.
struct ClientFlow: Sendable {
  /// A reply or event that a frontend codec hasn't handled yet.
  enum Delivery: Sendable {
    case reply(correlationID: UInt64)
    case event(session: UInt64)
  }

  /// Permission to keep allocating while the memory pool is full.
  struct Overdraft: Sendable {
    /// The connection's memory usage at the time of the grant.
    ///
    /// Returning to it ends the overdraft.
    let baseByteCount: Int
    let deadline: Instant
    var isUsed = false
  }

  /// The memory that the server needs to track a request, in addition to its body.
  static let requestOverhead = 256
  private static let minExpectedReplyBytes = 8 << 10
  private static let slowReplyThreshold = Duration.milliseconds(250)

  // Scheduling.
  var isScheduled = false
  /// Whether the client has renewed a session or lease on this connection.
  var sendsRenewals = false
  /// Whether the client has sent a liveness probe on this connection.
  var sendsProbes = false
  /// Whether input has arrived since the last sweep of the connections.
  var hasRecentInput = false
  /// The work done for the connection in `workTurn`, the last turn that served it.
  private(set) var work = 0
  private(set) var workTurn: UInt64 = 0

  /// The size of the outbox before the current codec call.
  var outputBeforeCall = 0

  // Pending work.
  /// Whether the buffered input can't be parsed until more of it arrives.
  var needsInput = false
  /// Whether the codec must be resumed to repeat an authentication check.
  var needsResume = false
  /// Whether the client has closed its side of the connection.
  var hasReachedEnd = false
  /// The time at which to abandon the requests of a connection that has failed.
  var abandonAt = Instant.distantFuture
  /// The remaining size of a rejected frame, which is discarded as it arrives.
  var discardByteCount = 0
  var inbox: [(delivery: Delivery, bytes: [UInt8])] = []
  var inboxByteCount = 0
  /// The queries that are waiting for room for their replies.
  var deferredQueries = ReleasingQueue<DeferredQuery>()

  // Requests in flight.
  /// Whether a frontend has ever submitted a change, or passed commands to a worker.
  var mayHaveWritten = false
  private(set) var requestCount = 0
  private(set) var reservedByteCount = 0
  private var expensiveCount = 0
  /// A decaying maximum of the recent replies to expensive writes.
  private var expectedReplyBytes = 256 << 10
  /// The size of the query replies that were produced but haven't reached the outbox.
  var unroutedByteCount = 0

  // Memory.
  var overdraft: Overdraft?
  var isWaitingForMemory = false
  /// Whether the next deferred query's reply is larger than the connection's allowance.
  var hasLargeQuery = false
  /// Whether the server is leaving input unread because the client has too much outstanding.
  var isReadPaused = false
  /// The last time the client read a reply, sent part of a request, or had nothing to do.
  var progressAt = Instant(nanoseconds: 0)

  mutating func charge(_ amount: Int, in turn: UInt64) {
    work = workTurn == turn ? work + amount : amount
    workTurn = turn
  }

  /// Counts a request against the connection's window until it gets a reply.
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
  func isWindowOpen(bytes byteLimit: Int, requests requestLimit: Int) -> Bool {
    requestCount == 0
      || requestCount < requestLimit
        && reservedByteCount + expensiveCount * expectedReplyBytes <= byteLimit
  }
}
