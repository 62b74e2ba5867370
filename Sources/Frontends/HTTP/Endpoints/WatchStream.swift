import RoostReports
import RoostBase
import RoostCodec
import RoostWire

/// The handler for `GET /v1/watch/PREFIX`, which streams key changes as server-sent events.
///
/// Each change is one message. The last message of each revision carries the revision number as its
/// event ID, and the others have no ID. A client misses no changes if it reconnects with
/// `Last-Event-ID`, as browsers do automatically. A partially delivered revision is resent in full.
struct WatchStream: HTTPExchange {
  private let request: WatchRequest

  init(_ call: inout HTTPCall, prefix: [UInt8]) throws(HTTPError) {
    try call.requireMethod(.get)
    guard call.head.method == .get else {
      throw HTTPError(.methodNotAllowed, "method not allowed: watches require GET")
    }
    guard prefix.count <= CommandLimits.keyByteCount else {
      throw HTTPError(.badRequest, "key prefix exceeds \(CommandLimits.keyByteCount) bytes")
    }
    let isExact = try call.target.takeFlag("exact")
    let from = try call.target.takeNumber("from")
    let range = isExact ? KeyRange(from: prefix, to: prefix + [0]) : KeyRange(prefix: prefix)
    var start = Revision(from ?? 0)
    if let lastEventID = call.head.lastEventID {
      guard let revision = UInt64(digits: lastEventID.utf8), revision < .max else {
        throw HTTPError(.badRequest, "invalid Last-Event-ID '\(lastEventID)': expected a revision")
      }
      start = Revision(revision + 1)
    }
    var request = WatchRequest(watch: 1, range: range, start: start)
    request.wantsPrevious = try call.target.takeFlag("previous")
    request.newestOnly = try call.target.takeFlag("newest")
    request.wantsProgress = true
    self.request = request
  }

  func begin(_ turn: inout HTTPTurn) { turn.submit(request) }

  func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ turn: inout HTTPTurn
  ) throws(HTTPError) {
    guard case .watching(let startRevision) = try Reply(reply) else { throw .unexpectedReply }
    beginStreamIfNeeded(&turn)
    // Send an initial ID so that a client can resume even if it disconnects before the first
    // change.
    turn.send { $0 += "id: \(startRevision.rawValue - min(startRevision.rawValue, 1))\n\n".utf8 }
  }

  func handle(
    event: borrowing Span<UInt8>,
    forSession session: UInt64,
    _ turn: inout HTTPTurn
  ) throws(HTTPError) {
    guard session == 0 else { return }
    beginStreamIfNeeded(&turn)
    guard case .watch(let watchEvent)? = try? Event(decodingAll: event) else {
      throw .unexpectedReply
    }
    turn.send { Self.encode(watchEvent, into: &$0) }
    turn.outbox.markEvent(event.count)
    if watchEvent.compactedBelow != nil { turn.endEventStream() }
  }

  /// Starts the event stream on the watch's reply or first event, whichever arrives first.
  private func beginStreamIfNeeded(_ turn: inout HTTPTurn) {
    guard turn.responseState == .waiting else { return }
    turn.beginEventStream()
    turn.timerDeadline = .distantFuture
  }

  private static func encode(_ watchEvent: WatchEvent, into output: inout [UInt8]) {
    for (index, change) in watchEvent.changes.enumerated() {
      let revision = change.entry.modified
      let isLastOfRevision =
        index + 1 < watchEvent.changes.count
        ? watchEvent.changes[index + 1].entry.modified != revision
        : !watchEvent.hasMore || revision < watchEvent.revision
      output += "data: ".utf8
      json(change).encode(into: &output)
      output += isLastOfRevision ? "\nid: \(revision)\n\n".utf8 : "\n\n".utf8
    }
    if let oldest = watchEvent.compactedBelow {
      output += "event: end\ndata: ".utf8
      let isPermissionDenied = oldest == .zero
      let reason =
        isPermissionDenied
        ? ErrorCode.permissionDenied.message : "required revision has been compacted"
      JSON.members(
        ("error", .string(reason)),
        ("oldestRevision", isPermissionDenied ? nil : .number(oldest.rawValue))
      ).encode(into: &output)
      output += "\n\n".utf8
    } else if !watchEvent.hasMore {
      // A message without data updates the browser's last event ID but doesn't dispatch an event.
      output += "id: \(watchEvent.revision)\n\n".utf8
    }
  }

  private static func json(_ change: WatchEvent.Change) -> JSON {
    .members(
      ("change", .string(change.isRemoval ? "delete" : "put")),
      ("key", JSON(bytes: change.entry.key)),
      ("value", change.isRemoval ? nil : JSON(bytes: change.entry.value)),
      ("revision", .number(change.entry.modified.rawValue)),
      ("version", change.isRemoval ? nil : .number(change.entry.version)),
      ("previous", change.previous.map(\.json))
    )
  }
}
