import RoostBase
import RoostStore
import RoostWire

/// Watches: begun by clients of this node, told what this node's own state shows.
extension Replica {
  /// Takes in a client's wish to watch.
  ///
  /// One that begins now asks first what is committed, as a read does, so that it is not told what its
  /// client knows to be older.
  package mutating func watch(
    _ bytes: borrowing Span<UInt8>,
    from client: ClientTicket,
    into effects: inout ReplicaEffects
  ) {
    var input = bytes.extracting(...)
    guard let request = try? WatchRequest(decoding: &input), input.isEmpty else {
      return respond(.client(client), Failure(.malformed), into: &effects)
    }
    if let rejection { return respond(.client(client), Failure(rejection), into: &effects) }
    let onConnection = watches.count(of: client.connection)
    guard admission.canAddWatch(total: watches.count, onConnection: onConnection)
    else { return respond(.client(client), Failure(.limitReached), into: &effects) }
    if request.start == .zero {
      reads.add(request, from: client)
    } else {
      start(request, of: client, into: &effects)
    }
  }

  mutating func start(
    _ request: WatchRequest,
    of client: ClientTicket,
    into effects: inout ReplicaEffects
  ) {
    if watches.count == 0 {
      // A table without watches is not moved on.
      watches.skip(to: state)
    }
    let id = WatcherID(connection: client.connection, watch: request.watch)
    do throws(Failure) {
      let start = try watches.start(request, as: id, by: client.credential, on: state)
      respond(.client(client), Reply.watching(from: start).encoded().span, into: &effects)
    } catch {
      respond(.client(client), error, into: &effects)
    }
  }

  /// Ends a watch; nothing of it follows the answer.
  package mutating func cancelWatch(
    _ bytes: borrowing Span<UInt8>,
    from client: ClientTicket,
    into effects: inout ReplicaEffects
  ) {
    var input = bytes.extracting(...)
    guard let number = try? input.read(UInt64.self), input.isEmpty else {
      return respond(.client(client), Failure(.malformed), into: &effects)
    }
    let waiting = reads.takeWatches {
      $0.client.connection == client.connection && $0.watch?.watch == number
    }
    for query in waiting {
      respond(.client(query.client), Reply.done.encoded().span, into: &effects)
    }
    watches.cancel(WatcherID(connection: client.connection, watch: number))
    respond(.client(client), Reply.done.encoded().span, into: &effects)
  }

  /// A connection on which there were watches is gone, and they with it.
  package mutating func removeWatches(_ connection: UInt64) {
    _ = reads.takeWatches { $0.client.connection == connection }
    watches.cancelAll(of: connection)
  }

  /// So many bytes of a connection's events have left this node.
  package mutating func didSendEvents(_ byteCount: Int, on connection: UInt64) {
    watches.didSend(byteCount, on: connection)
  }

  /// Tells those who want to know it that they know everything so far.
  package mutating func broadcastWatchProgress(into effects: inout ReplicaEffects) {
    guard watches.count > 0 else { return }
    watches.notifyProgress(into: &effects.events.watches)
  }

  /// Answers up to where the watches of a client's connection have been told everything: what comes next is later.
  ///
  /// While one of them has something to catch up with, the client has to ask again.
  package mutating func sendWatchProgress(
    to client: ClientTicket,
    into effects: inout ReplicaEffects
  ) {
    if let rejection { return respond(.client(client), Failure(rejection), into: &effects) }
    guard let revision = watches.deliveredRevision(of: client.connection, on: state) else {
      return respond(.client(client), Failure(.busy), into: &effects)
    }
    let next = Reply.watching(from: Revision(revision.rawValue + 1))
    respond(.client(client), next.encoded().span, into: &effects)
  }

  /// How many watches this node's clients have.
  package var watchCount: Int { watches.count }

  /// Tells watches what the turn has applied, by one bounded step a turn, however often the turn takes effect.
  mutating func advanceWatches(now: Instant, into effects: inout ReplicaEffects) {
    guard watches.count > 0, !isDiverged else { return }
    let isFirst = now > caughtUpAt
    caughtUpAt = max(caughtUpAt, now)
    watches.advance(
      on: state,
      steps: isFirst ? Self.catchUpSteps : 0,
      tellingSteps: isFirst ? Self.watchDeliverySteps : 0,
      into: &effects.events.watches
    )
  }

  /// Hands on what an entry has to tell to sessions.
  mutating func emitLockEvents(into effects: inout ReplicaEffects) {
    let base = effects.events.lockBytes.count
    effects.events.lockBytes += applier.output.eventBytes
    for event in applier.output.events {
      let range = (base + event.bytes.lowerBound)..<(base + event.bytes.upperBound)
      effects.events.locks.append(SessionLockEvent(session: event.session, range: range))
    }
  }
}
