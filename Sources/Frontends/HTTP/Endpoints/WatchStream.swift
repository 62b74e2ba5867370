import RoostReports
import RoostBase
import RoostCodec
import RoostWire

/// The handler for `GET /v1/watch`, which streams key changes as server-sent events.
///
/// Each change is one message. The last message of each revision carries the revision number as its
/// event ID, and the others have no ID. A client misses no changes if it reconnects with
/// `Last-Event-ID`, as browsers do automatically. A partially delivered revision is resent in full.
struct WatchStream: HTTPExchange {
  private let request: WatchRequest
  /// The native events that haven't been decoded yet, which watch flow control limits.
  private var queuedEvents = ReleasingQueue<[UInt8]>()
  /// The event that is being sent, with its native size and the index of its next change.
  private var current: (event: WatchEvent, byteCount: Int, index: Int)?
  private var eventByteCount = 0
  /// Whether a request has failed for lack of a leader, after which the timer repeats it.
  private var isWaitingForLeader = false
  /// Whether the client was last told that the node is stale.
  private var isStale = false

  var hasPendingWork: Bool { current != nil || !queuedEvents.isEmpty }
  var heldByteCount: Int {
    eventByteCount + 64 * queuedEvents.count + 256 * (current?.event.changes.count ?? 0)
  }

  init(_ call: inout HTTPCall) throws(HTTPError) {
    guard call.head.method == .get else {
      var error = HTTPError(.methodNotAllowed, "method not allowed: watches require GET")
      error.allowedMethods = "GET, OPTIONS"
      throw error
    }
    let key = try call.target.takeKey("key")
    let prefix = try call.target.takeKey("prefix")
    guard key == nil || prefix == nil else {
      throw HTTPError(.badRequest, "'key' and 'prefix' are mutually exclusive")
    }
    let range = key.map { KeyRange(from: $0, to: $0 + [0]) } ?? KeyRange(prefix: prefix ?? [])
    var start = Revision(try call.target.takeNumber("startRevision") ?? 0)
    if let lastEventID = call.head.lastEventID {
      guard let revision = UInt64(digits: lastEventID.utf8), revision < .max else {
        throw HTTPError(.badRequest, "invalid Last-Event-ID '\(lastEventID)': expected a revision")
      }
      start = Revision(revision + 1)
    }
    var request = WatchRequest(watch: 1, range: range, start: start)
    request.wantsPrevious = try call.target.takeFlag("previous")
    request.newestOnly = try call.target.takeFlag("latestOnly")
    request.wantsProgress = true
    self.request = request
  }

  func mustLeave(_ state: ServiceState) -> Bool {
    switch state {
    case .serving: false
    case .leaderless, .unavailable: true
    }
  }

  func begin(_ scope: inout HTTPScope) { scope.submit(request) }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ scope: inout HTTPScope
  ) throws(HTTPError) {
    // A browser never reconnects after an error status, so a resumed watch waits for a leader.
    if request.start != .zero, case .failure(let failure)? = try? Reply(decodingAll: reply),
      failure.code == .noQuorum
    {
      // The pause lets the server close the connection if the client has left.
      isWaitingForLeader = true
      scope.timerDeadline = scope.context.now.advanced(by: .milliseconds(100))
      return
    }
    guard case .watching(let startRevision) = try Reply(reply) else { throw .unexpectedReply }
    prepareStream(&scope)
    // Send an initial ID so that a client can resume even if it disconnects before the first
    // change.
    let lastRevision = startRevision.rawValue - min(startRevision.rawValue, 1)
    scope.send(HTTPBody(Array("id: \(lastRevision)\n\n".utf8)))
  }

  mutating func handleTimer(_ scope: inout HTTPScope) throws(HTTPError) {
    guard isWaitingForLeader else { throw .responseTimedOut }
    isWaitingForLeader = false
    let timeout = scope.configuration.retryTimeout + .seconds(5)
    scope.timerDeadline = scope.context.now.advanced(by: timeout)
    begin(&scope)
  }

  mutating func handle(
    event: borrowing Span<UInt8>,
    forSession session: UInt64,
    _ scope: inout HTTPScope
  ) throws(HTTPError) {
    guard session == 0 else { return }
    prepareStream(&scope)
    queuedEvents.append(event.copied())
    eventByteCount += event.count
    try resume(&scope)
  }

  mutating func resume(_ scope: inout HTTPScope) throws(HTTPError) {
    while scope.canProduce, scope.responseState == .streaming {
      guard let (event, byteCount, index) = current else {
        guard let bytes = queuedEvents.popFirst() else { return }
        guard case .watch(let event)? = try? Event(decodingAll: bytes) else {
          throw .unexpectedReply
        }
        scope.context.budget.charge(keys: event.changes.count)
        current = (event, bytes.count, 0)
        continue
      }
      if index < event.changes.count {
        Self.send(changeAt: index, of: event, &scope)
        current?.index += 1
      } else {
        Self.finish(event, &scope)
        scope.outbox.markEvent(byteCount)
        eventByteCount -= byteCount
        current = nil
      }
    }
  }

  /// Starts the stream on the watch's reply or first event, and reports a change in the node's lag.
  private mutating func prepareStream(_ scope: inout HTTPScope) {
    if scope.responseState == .waiting {
      scope.beginEventStream()
      scope.timerDeadline = .distantFuture
    }
    guard scope.isNodeStale != isStale, scope.responseState == .streaming else { return }
    isStale.toggle()
    scope.send(HTTPBody(Array((isStale ? ": stale\n\n" : ": current\n\n").utf8)))
  }

  private static func send(changeAt index: Int, of event: WatchEvent, _ scope: inout HTTPScope) {
    let change = event.changes[index]
    let revision = change.entry.modified
    let isLastOfRevision =
      index + 1 < event.changes.count
      ? event.changes[index + 1].entry.modified != revision
      : !event.hasMore || revision < event.revision
    let suffix = isLastOfRevision ? "\nid: \(revision)\n\n" : "\n\n"
    scope.send(HTTPBody(prefix: "data: ", json(change), suffix: suffix))
    scope.context.budget.charge(requests: 2)
    scope.context.budget.charge(
      jsonBytes: change.entry.key.count + change.entry.value.count
        + (change.previous?.value.count ?? 0)
    )
  }

  /// Sends the message that follows an event's changes.
  private static func finish(_ event: WatchEvent, _ scope: inout HTTPScope) {
    if let oldest = event.compactedBelow {
      let failure =
        oldest == .zero ? Failure(.permissionDenied) : Failure(.compacted, detail: oldest.rawValue)
      scope.send(HTTPBody(prefix: "event: end\ndata: ", HTTPError(failure).json, suffix: "\n\n"))
      scope.endEventStream()
    } else if !event.hasMore {
      // A message without data updates the browser's last event ID but doesn't dispatch an event.
      scope.send(HTTPBody(Array("id: \(event.revision)\n\n".utf8)))
    }
  }

  private static func json(_ change: WatchEvent.Change) -> JSON {
    .members(
      ("type", .string(change.isRemoval ? "delete" : "put")),
      ("key", JSON(bytes: change.entry.key)),
      ("value", change.isRemoval ? nil : JSON(bytes: change.entry.value)),
      ("revision", .number(change.entry.modified.rawValue)),
      ("version", change.isRemoval ? nil : .number(change.entry.version)),
      ("previous", change.previous.map(\.json))
    )
  }
}
