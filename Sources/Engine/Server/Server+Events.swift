import RoostBase
import RoostCodec
import RoostReplica
import RoostStore
import RoostWire

/// What clients are told without having asked at that moment: watch events, and news of their locks.
extension Server {
  /// Remembers on which connection a session sends; `body` is a request, or what claims to be one.
  mutating func trackSession(
    of body: borrowing Span<UInt8>,
    by credential: Credential,
    on id: ConnectionID
  ) {
    var input = body.extracting(...)
    guard let number = try? input.read(UInt64.self) else { return }
    let session = SessionID(number)
    let isUnchanged =
      session == connections[id].lastSession
      && credential == connections[id].lastSessionCredential
    guard !isUnchanged, session != .zero else { return }
    // A lagging replica may not know the session yet, so delivery checks the credential again.
    guard replica.state.canReceiveEvents(of: session, with: credential) != false else { return }
    connections.route(session, to: id, credential: credential)
  }

  /// Tells sessions what became of their locks.
  mutating func routeLockEvents() {
    guard !effects.events.locks.isEmpty else { return }
    var news = ClientEvents()
    swap(&news, &effects.events)
    for event in news.locks {
      guard let (id, credential) = connections.route(for: event.session),
        replica.state.canReceiveEvents(of: event.session, with: credential) == true
      else { continue }
      if connections[id].codec.isTranslated {
        let bytes = news.lockBytes.span.extracting(event.range)
        deliverEvent(bytes, forSession: event.session.rawValue, on: id)
        continue
      }
      connections[id].outbox.appendFrame(
        .event,
        correlationID: event.session.rawValue,
        news.lockBytes.span.extracting(event.range)
      )
      connections.scheduleFlush(id)
    }
    news.removeLockEvents()
    swap(&news, &effects.events)
  }

  mutating func routeWatchEvents() {
    guard !effects.events.watches.events.isEmpty else { return }
    var news = ClientEvents()
    swap(&news, &effects.events)
    for (token, watchCount, range) in news.watches.events {
      metrics.increment(\.events, by: UInt64(watchCount))
      let id = ConnectionID(token: token)
      guard hasConnection(id) else { continue }
      let event = news.watches.bytes.span.extracting(range)
      if connections[id].codec.isTranslated {
        deliverEvent(event, forSession: 0, on: id)
        continue
      }
      connections[id].outbox.appendFrame(.event, correlationID: 0, event)
      connections[id].outbox.markEvent(range.count)
      connections.markEventsPending(id)
    }
    news.watches.removeAll()
    swap(&news, &effects.events)
  }
}
