import RoostBase
import RoostCodec
import RoostReplica
import RoostStore
import RoostWire

/// Delivery of watch and lock events to clients.
extension Server {
  /// Routes a session's events to the connection that sent its latest request.
  ///
  /// `body` hasn't been validated yet.
  mutating func trackSession(
    of body: borrowing Span<UInt8>,
    by credential: Credential,
    on id: ConnectionID
  ) {
    var input = body.extracting(...)
    guard let rawSessionID = try? input.read(UInt64.self), rawSessionID != 0,
      let sequence = try? input.read(UInt64.self)
    else { return }
    let session = SessionID(rawSessionID)
    let isUnchanged =
      session == connections[id].routes.lastSession
      && credential == connections[id].routes.lastCredential
    connections[id].routes.lastSequence = max(
      isUnchanged ? connections[id].routes.lastSequence : 0,
      sequence
    )
    guard !isUnchanged else { return }
    // A lagging replica may not know the session yet, so delivery checks the credential again.
    guard replica.state.canReceiveEvents(of: session, with: credential) != false else { return }
    let owner = replica.state.owner(of: session)
    let user = (owner ?? replica.state.userID(of: credential)).rawValue
    // The network can still deliver old requests on a connection that its client has abandoned.
    if !isTranslated(id), let current = connections.route(for: session, of: user)?.connection,
      connections[current].serial > connections[id].serial,
      connections[current].routes.lastSession == session,
      connections[current].routes.lastSequence >= sequence
    {
      return
    }
    connections.route(session, of: user, to: id, credential: credential)
    // The replica may not know the user either, so route the next request again.
    if owner == nil, !session.isNodeOwned { connections[id].routes.lastSession = .zero }
  }

  /// Delivers lock events to the sessions connected to this node.
  mutating func routeLockEvents() {
    guard !effects.events.locks.isEmpty else { return }
    var events = ClientEvents()
    swap(&events, &effects.events)
    for event in events.locks {
      let user = replica.state.owner(of: event.session)?.rawValue ?? 0
      guard let (id, credential) = connections.route(for: event.session, of: user),
        replica.state.canReceiveEvents(of: event.session, with: credential) == true
      else { continue }
      if connections[id].codec.isTranslated {
        let bytes = events.lockBytes.span.extracting(event.range)
        deliver(.event(session: event.session.rawValue), bytes, on: id)
        continue
      }
      connections[id].outbox.appendFrame(
        .event,
        correlationID: event.session.rawValue,
        events.lockBytes.span.extracting(event.range)
      )
      connections.scheduleFlush(id)
    }
    events.removeLockEvents()
    swap(&events, &effects.events)
  }

  mutating func routeWatchEvents() {
    guard !effects.events.watches.events.isEmpty else { return }
    var events = ClientEvents()
    swap(&events, &effects.events)
    for (token, watchCount, range) in events.watches.events {
      metrics.increment(\.watchEvents, by: UInt64(watchCount))
      let id = ConnectionID(token: token)
      guard hasConnection(id) else { continue }
      let event = events.watches.bytes.span.extracting(range)
      if connections[id].codec.isTranslated {
        deliver(.event(session: 0), event, on: id)
        continue
      }
      connections[id].outbox.appendFrame(.event, correlationID: 0, event)
      connections[id].outbox.markEvent(range.count)
      connections.markEventsPending(id)
      scheduler.charge(WorkBudget.keyCost + range.count)
      updateMemoryUsage(of: id)
    }
    events.watches.removeAll()
    swap(&events, &effects.events)
  }
}
