import RoostBase
import RoostReplica
import RoostWire

/// The work that waits on a connection, and the decision of when it may proceed.
///
/// The server reports events with the `did` methods, and then asks for the next action. Members are
/// never slowed down, so their connections use only the socket's state and the input.
struct FlowControl: Sendable {
  enum Action: Sendable {
    /// Queue the connection in the scheduler.
    case run
    /// Queue the connection in the memory pool.
    case waitForMemory
    /// The client has closed its side, and has all of its replies.
    case close
    case idle
  }

  /// A reply or event that a frontend codec hasn't handled yet.
  enum Delivery: Sendable {
    case reply(correlationID: UInt64)
    case event(session: UInt64)
  }

  /// What the connection's other components currently allow.
  struct Conditions: Sendable {
    /// Whether the gate lets the connection buffer more input.
    let mayRead: Bool
    /// Whether a paused codec has room for more input.
    let mayReadAhead: Bool
    /// Whether there is buffered input, and the client may start another request.
    let mayParse: Bool
    /// Whether the codec has deferred work, and room for its output.
    let mayResume: Bool
    /// Whether there is a deferred query, and room for its reply.
    let mayReply: Bool
  }

  /// Permission to keep allocating while the memory pool is full.
  struct BufferLoan: Sendable {
    /// The connection's memory usage at the time of the grant.
    ///
    /// Returning to it ends the loan.
    let baseByteCount: Int
    let deadline: Instant
    var isUsed = false
  }

  private enum SocketState: Sendable {
    case drained
    /// The socket may have unread data.
    case readable
    /// The peer has closed its side of the connection.
    case ended
  }

  private enum ParserState: Sendable {
    case ready
    /// The buffered input can't be parsed until more of it arrives.
    case incomplete
    /// The rest of a rejected frame is discarded as it arrives.
    case discarding(byteCount: Int)
  }

  private enum MemoryState: Sendable {
    case normal
    case waiting
    case onLoan(BufferLoan)
  }

  private let addressOnlyMarker = AddressOnlyMarker()
  private var socket = SocketState.drained
  private var parser = ParserState.ready
  private var memory = MemoryState.normal
  private(set) var isScheduled = false
  /// Whether the codec must be resumed for an authentication decision or a message.
  private(set) var needsResume = false
  /// Whether the next deferred query's reply is larger than the connection's allowance.
  private(set) var hasLargeQuery = false

  /// Unprocessed input, which is either a partial request or requests delayed by backpressure.
  private(set) var input: [UInt8] = []
  /// The number of bytes at the start of ``input`` that have been processed.
  private(set) var inputOffset = 0
  private var inbox: [(delivery: Delivery, bytes: [UInt8])] = []
  /// The number of deliveries at the start of `inbox` that have been handled.
  private var inboxOffset = 0
  private(set) var inboxByteCount = 0
  /// The queries that are waiting for room for their replies.
  private(set) var deferredQueries = ReleasingQueue<DeferredQuery>()
  private(set) var window = RequestWindow()
  /// The size of the query replies that were produced but haven't reached the outbox.
  private(set) var unroutedByteCount = 0

  /// The time at which the partial request in ``input`` started to arrive.
  private(set) var inputBufferedAt = Instant(nanoseconds: 0)
  /// The last time the peer read a reply, sent part of a request, or had nothing to do.
  private(set) var progressAt = Instant(nanoseconds: 0)
  /// The time at which to abandon the requests of a connection that has failed.
  private(set) var abandonAt = Instant.distantFuture

  /// The memory of the input, the requests in flight, and the replies that aren't in the outbox.
  @inline(__always) var heldByteCount: Int {
    input.count + window.reservedByteCount + unroutedByteCount + inboxByteCount + 64 * inbox.count
  }

  // MARK: Scheduling

  /// Decides what an unscheduled connection does next.
  ///
  /// - Parameters:
  ///   - conditions: What the other components allow.
  ///   - isFinished: Whether the input has ended and the client is owed nothing.
  ///   - mayAllocate: Whether there is memory for any work.
  ///   - mayServeQuery: Whether there is memory for the next deferred query's reply.
  /// - Returns: The action, which the caller must take.
  @inline(__always)
  mutating func nextAction(
    _ conditions: Conditions,
    isFinished: Bool,
    mayAllocate: Bool,
    mayServeQuery: Bool
  ) -> Action {
    guard !isFinished else { return .close }
    let hasOtherWork = canRead(conditions) || canParse(conditions) || canResume(conditions)
    guard hasOtherWork || conditions.mayReply || hasDeliveries else { return .idle }
    if hasDeliveries || mayAllocate && (hasOtherWork || mayServeQuery) {
      isScheduled = true
      return .run
    }
    guard case .normal = memory else { return .idle }
    memory = .waiting
    return .waitForMemory
  }

  @inline(__always) func canRead(_ conditions: Conditions) -> Bool {
    guard isReadable, !needsResume, conditions.mayRead else { return false }
    // Reading ahead reveals a disconnect while a frontend waits, for example for a lock.
    return !hasBufferedInput || needsInput || conditions.mayReadAhead
  }

  @inline(__always) func canParse(_ conditions: Conditions) -> Bool {
    conditions.mayParse && !needsInput
  }

  @inline(__always) func canResume(_ conditions: Conditions) -> Bool {
    needsResume || conditions.mayResume
  }

  /// Records that the connection has been served, or had nothing to do.
  mutating func didLeaveQueue() {
    isScheduled = false
    guard case .onLoan(var loan) = memory else { return }
    loan.isUsed = true
    memory = .onLoan(loan)
  }

  mutating func didMakeProgress(now: Instant) { progressAt = now }

  // MARK: The socket

  @inline(__always) var isReadable: Bool { socket == .readable }
  @inline(__always) var hasReachedEnd: Bool { socket == .ended }

  mutating func didBecomeReadable() { if socket == .drained { socket = .readable } }
  mutating func didStartRead() { if socket == .readable { socket = .drained } }
  mutating func didReachEnd() { socket = .ended }

  /// Gives the requests a moment to finish, because some clients close without reading the replies.
  mutating func didFail(now: Instant) {
    abandonAt = min(abandonAt, now.advanced(by: .milliseconds(500)))
  }

  // MARK: Input

  @inline(__always) var hasBufferedInput: Bool { !input.isEmpty }
  @inline(__always) var bufferedByteCount: Int { input.count - inputOffset }
  @inline(__always) var needsInput: Bool { if case .incomplete = parser { true } else { false } }

  mutating func appendInput(_ bytes: borrowing Span<UInt8>, now: Instant) {
    if input.isEmpty { inputBufferedAt = now }
    input.append(contentsOf: bytes)
  }

  mutating func didConsumeInput(_ byteCount: Int, now: Instant) {
    inputBufferedAt = now
    inputOffset += byteCount
    guard inputOffset >= bufferedByteCount else { return }
    input = Array(input[inputOffset...])
    inputOffset = 0
  }

  mutating func didFindIncompleteRequest() { parser = .incomplete }

  /// Records that more input has arrived or the codec's state has changed, so parsing may succeed.
  mutating func didUnblockParser() { if needsInput { parser = .ready } }

  mutating func didRejectFrame(remainingByteCount: Int) {
    parser = .discarding(byteCount: remainingByteCount)
  }

  /// Returns how many of the next bytes belong to a rejected frame, or `nil` if there is none.
  mutating func discard(upTo limit: Int) -> Int? {
    guard case .discarding(let byteCount) = parser else { return nil }
    parser = byteCount > limit ? .discarding(byteCount: byteCount - limit) : .ready
    return min(byteCount, limit)
  }

  /// Returns the time since which the rest of a request is overdue, or `nil` if none is awaited.
  mutating func startOfIncompleteRequest(isMember: Bool, now: Instant) -> Instant? {
    // Don't count the time during which the server isn't reading.
    if isWaitingForMemory { inputBufferedAt = now }
    guard hasBufferedInput, needsInput else { return nil }
    // A member's frame may take any time on a slow link, as long as it keeps arriving.
    return isMember ? progressAt : inputBufferedAt
  }

  // MARK: The codec

  @inline(__always) var hasDeliveries: Bool { inboxOffset < inbox.count }

  mutating func didWakeCodec() { needsResume = true }
  mutating func didResumeCodec() { needsResume = false }

  mutating func postpone(_ delivery: Delivery, _ bytes: [UInt8]) {
    inbox.append((delivery, bytes))
    inboxByteCount += bytes.count
  }

  /// Returns the oldest delivery, whose memory is kept until ``releaseHandledDeliveries()``.
  mutating func nextDelivery() -> (delivery: Delivery, bytes: [UInt8])? {
    guard hasDeliveries else { return nil }
    defer { inboxOffset += 1 }
    inboxByteCount -= inbox[inboxOffset].bytes.count
    return inbox[inboxOffset]
  }

  mutating func releaseHandledDeliveries() {
    inbox = Array(inbox[inboxOffset...])
    inboxOffset = 0
  }

  // MARK: Requests

  mutating func didBegin(_ ticket: ClientTicket) { window.begin(ticket) }

  mutating func didFinish(_ ticket: ClientTicket, replyByteCount: Int, now: Instant) {
    window.finish(ticket, replyByteCount: replyByteCount, now: now)
  }

  mutating func postpone(_ query: DeferredQuery) { deferredQueries.append(query) }
  mutating func takeQuery() -> DeferredQuery? { deferredQueries.popFirst() }
  mutating func didMeasureReply(isTooLarge: Bool) { hasLargeQuery = isTooLarge }
  mutating func didProduceReply(byteCount: Int) { unroutedByteCount += byteCount }
  mutating func didRouteReplies() { unroutedByteCount = 0 }

  // MARK: Memory

  var isWaitingForMemory: Bool { if case .waiting = memory { true } else { false } }

  var loan: BufferLoan? { if case .onLoan(let value) = memory { value } else { nil } }

  mutating func didGrant(_ loan: BufferLoan) { memory = .onLoan(loan) }

  /// Ends the wait for memory, or the loan.
  mutating func resetMemoryState() { memory = .normal }
}
