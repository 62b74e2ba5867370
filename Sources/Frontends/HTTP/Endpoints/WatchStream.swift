import RoostReports
import RoostBase
import RoostCodec
import RoostWire

/// `GET /v1/watch/PREFIX`: every change of the keys that begin so, as server-sent events.
///
/// Each change is a message. The last one of a revision carries that revision as its id, so whoever goes on after a break,
/// as browsers do by themselves, misses nothing and gets a revision again that was cut in two.
struct WatchStream: HTTPExchange {
  private let request: WatchRequest

  init(_ call: inout HTTPCall, prefix: [UInt8]) throws(HTTPError) {
    try call.expect(.get)
    guard call.head.method == .get else {
      throw HTTPError(.methodNotAllowed, "a watch takes GET")
    }
    guard prefix.count <= CommandLimits.keyByteCount else {
      throw HTTPError(.badRequest, "a key has at most \(CommandLimits.keyByteCount) bytes")
    }
    let isExact = try call.target.takeFlag("exact")
    let from = try call.target.takeNumber("from")
    let range = isExact ? KeyRange(from: prefix, to: prefix + [0]) : KeyRange(prefix: prefix)
    var start = Revision(from ?? 0)
    if let last = call.head.lastEventID {
      guard let revision = UInt64(digits: last.utf8), revision < .max else {
        throw HTTPError(.badRequest, "Last-Event-ID is not a revision")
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
    guard case .watching(let first) = try Reply(reply) else { throw .unexpectedReply }
    openResponse(&turn)
    // A client that loses the connection before the first change still goes on from here.
    turn.send { $0 += "id: \(first.rawValue - min(first.rawValue, 1))\n\n".utf8 }
  }

  func handle(
    event: borrowing Span<UInt8>,
    about session: UInt64,
    _ turn: inout HTTPTurn
  ) throws(HTTPError) {
    guard session == 0 else { return }
    openResponse(&turn)
    guard case .watch(let news)? = try? Event(decodingAll: event) else { throw .unexpectedReply }
    turn.send { Self.encode(news, into: &$0) }
    turn.outbox.markEvent(event.count)
    if news.compactedBelow != nil { turn.endEvents() }
  }

  /// Opens the response, with the reply to the watch or with its first event, whichever comes first.
  private func openResponse(_ turn: inout HTTPTurn) {
    guard turn.progress == .waiting else { return }
    turn.beginEvents()
    turn.wakeAt = .distantFuture
  }

  private static func encode(_ news: WatchEvent, into output: inout [UInt8]) {
    for (place, change) in news.changes.enumerated() {
      let revision = change.entry.modified
      let isLastOfRevision =
        place + 1 < news.changes.count
        ? news.changes[place + 1].entry.modified != revision
        : !news.hasMore || revision < news.revision
      output += "data: ".utf8
      json(change).encode(into: &output)
      output += isLastOfRevision ? "\nid: \(revision)\n\n".utf8 : "\n\n".utf8
    }
    if let oldest = news.compactedBelow {
      output += "event: end\ndata: ".utf8
      let isOver = oldest == .zero
      let reason =
        isOver ? ErrorCode.permissionDenied.message : "history that this watch needs is gone"
      JSON.members(
        ("error", .text(reason)),
        ("oldestRevision", isOver ? nil : .number(oldest.rawValue))
      ).encode(into: &output)
      output += "\n\n".utf8
    } else if !news.hasMore {
      // A message without data is not shown to the client's program; its browser remembers the id.
      output += "id: \(news.revision)\n\n".utf8
    }
  }

  private static func json(_ change: WatchEvent.Change) -> JSON {
    .members(
      ("change", .text(change.isRemoval ? "delete" : "put")),
      ("key", JSON(bytes: change.entry.key)),
      ("value", change.isRemoval ? nil : JSON(bytes: change.entry.value)),
      ("revision", .number(change.entry.modified.rawValue)),
      ("version", change.isRemoval ? nil : .number(change.entry.version)),
      ("previous", change.previous.map(\.json))
    )
  }
}
