import RoostBase
import RoostCodec
import RoostReplica
import RoostStore
import RoostWire

/// What clients are told without having asked at that moment: watch events, and news of their locks.
extension Server {
  /// How many sessions of one connection are told events on it; the oldest is forgotten for one more.
  static let sessionLimitOfConnection = 4096
  /// Over how many connections watch events leave in one turn.
  static let eventSendLimit = 3

  /// Remembers on which connection a session sends; `body` is a request, or what claims to be one.
  mutating func noteSession(
    of body: borrowing Span<UInt8>,
    by credential: Credential,
    on id: ConnectionID
  ) {
    var input = body.extracting(...)
    guard let number = try? input.read(UInt64.self) else { return }
    let session = SessionID(number)
    let isUnchanged =
      session == connections[id.slot].lastSession
      && credential == connections[id.slot].lastSessionCredential
    guard !isUnchanged, session != .zero else { return }
    // A lagging replica may not know the session yet, so delivery checks the credential again.
    guard replica.state.canReceiveEvents(of: session, with: credential) != false else { return }
    connections[id.slot].lastSession = session
    connections[id.slot].lastSessionCredential = credential
    let earlier = sessionRoutes.updateValue((id, credential), forKey: session)?.connection
    guard earlier != id else { return }
    if let earlier, has(earlier) {
      connections[earlier.slot].sessions.removeAll { $0 == session }
      // Should it send there again, that must be noticed.
      connections[earlier.slot].lastSession = .zero
    }
    connections[id.slot].sessions.append(session)
    if connections[id.slot].sessions.count > Self.sessionLimitOfConnection {
      sessionRoutes[connections[id.slot].sessions.removeFirst()] = nil
    }
  }

  /// Tells sessions what became of their locks.
  mutating func routeLockEvents() {
    guard !effects.news.locks.isEmpty else { return }
    var news = News()
    swap(&news, &effects.news)
    for event in news.locks {
      guard let (id, credential) = sessionRoutes[event.session], has(id),
        replica.state.canReceiveEvents(of: event.session, with: credential) == true
      else { continue }
      if connections.span[id.slot].codec.isTranslated {
        let bytes = news.lockBytes.span.extracting(event.range)
        translate(event: bytes, about: event.session.rawValue, on: id)
        continue
      }
      connections[id.slot].outbox.appendFrame(
        .event,
        correlation: event.session.rawValue,
        news.lockBytes.span.extracting(event.range)
      )
      markDirty(id)
    }
    news.removeLockEvents()
    swap(&news, &effects.news)
  }

  mutating func routeWatchEvents() {
    guard !effects.news.watches.events.isEmpty else { return }
    var news = News()
    swap(&news, &effects.news)
    for (token, watchCount, range) in news.watches.events {
      counters.events += UInt64(watchCount)
      let id = ConnectionID(token: token)
      guard has(id) else { continue }
      let event = news.watches.bytes.span.extracting(range)
      if connections.span[id.slot].codec.isTranslated {
        translate(event: event, about: 0, on: id)
        continue
      }
      connections[id.slot].outbox.appendFrame(.event, correlation: 0, event)
      connections[id.slot].outbox.markEvent(range.count)
      if !connections[id.slot].hasEvents {
        connections[id.slot].hasEvents = true
        watching.append(id)
      }
    }
    news.watches.removeAll()
    swap(&news, &effects.news)
  }

  /// Lets watch events leave over a few connections.
  ///
  /// Replies and messages to members do not wait for more of them. What later writes have to tell leaves in the same send where
  /// the node is busy, and at once where it is idle.
  mutating func sendEvents() {
    var sendCount = 0
    while sendCount < Self.eventSendLimit, let id = watching.popFirst() {
      guard has(id) else { continue }
      connections[id.slot].hasEvents = false
      // They may have left together with a reply.
      guard connections[id.slot].outbox.waitingByteCount > 0 else { continue }
      steps.append(.send(id))
      sendCount += 1
    }
    if !watching.isEmpty { steps.append(.yield) }
  }

  /// A connection is gone: nobody is told anything over it.
  mutating func forgetEvents(for id: ConnectionID) {
    for session in connections[id.slot].sessions where sessionRoutes[session]?.connection == id {
      sessionRoutes[session] = nil
    }
    if connections[id.slot].watches { replica.lostWatcher(id.token) }
  }
}
