import RoostBase
import RoostStore
import RoostWire

/// Watches, which are served from the local state.
extension Replica {
  /// Handles a request to create a watch.
  ///
  /// A watch without a start revision first obtains a read index, so it never reports changes that
  /// committed before the request. Any watch does the same while the permissions may be stale. So
  /// does one whose start revision is ahead of this node, so that it fails only if that revision is
  /// ahead of the whole cluster.
  package mutating func handleWatchRequest(
    _ bytes: borrowing Span<UInt8>,
    from client: ClientTicket,
    into effects: inout ReplicaEffects
  ) {
    var input = bytes.extracting(...)
    guard let request = try? WatchRequest(decoding: &input), input.isEmpty else {
      return respond(.client(client), Failure(.malformed), into: &effects)
    }
    if let code = rejection ?? serviceError { return effects.reply(Failure(code), to: client) }
    if request.start == .zero || request.startsTooFarAhead(of: state)
      || hasStalePermissions(for: client.credential)
    {
      reads.add(request, from: client)
    } else {
      startWatch(request, of: client, into: &effects)
    }
  }

  mutating func startWatch(
    _ request: WatchRequest,
    of client: ClientTicket,
    into effects: inout ReplicaEffects
  ) {
    assertInvariant(!isLoadingState && !isDiverged, "cannot watch a released or diverged state")
    if watches.count == 0 {
      // The table isn't advanced while it is empty, so bring it up to date first.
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

  /// Cancels a watch, guaranteeing that none of its events follow the reply.
  package mutating func cancelWatch(
    _ bytes: borrowing Span<UInt8>,
    from client: ClientTicket,
    into effects: inout ReplicaEffects
  ) {
    var input = bytes.extracting(...)
    guard let watchID = try? input.read(UInt64.self), input.isEmpty else {
      return respond(.client(client), Failure(.malformed), into: &effects)
    }
    for pending in reads.cancelWatch(watchID, on: client.connection) {
      respond(.client(pending), Reply.done.encoded().span, into: &effects)
    }
    watches.cancel(WatcherID(connection: client.connection, watch: watchID))
    respond(.client(client), Reply.done.encoded().span, into: &effects)
  }

  /// Removes all watches on a closed connection, and returns the requests that will get no reply.
  package mutating func removeWatches(_ connection: UInt64) -> [ClientTicket] {
    watches.cancelAll(of: connection)
    return reads.cancelWatches(on: connection)
  }

  /// Releases flow control credit for event bytes that were sent on a connection.
  package mutating func didSendEvents(_ byteCount: Int, on connection: UInt64) {
    watches.didSend(byteCount, on: connection)
  }

  /// Sends a progress notification to the up-to-date watches that requested one.
  package mutating func broadcastWatchProgress(into effects: inout ReplicaEffects) {
    guard watches.count > 0 else { return }
    watches.notifyProgress(into: &effects.events.watches)
  }

  /// Replies with the first revision not yet delivered to the connection's watches.
  ///
  /// Fails with `busy` while any of those watches is catching up.
  package mutating func sendWatchProgress(
    to client: ClientTicket,
    into effects: inout ReplicaEffects
  ) {
    if let rejection { return respond(.client(client), Failure(rejection), into: &effects) }
    guard !hasStalePermissions(for: client.credential),
      let revision = watches.deliveredRevision(of: client.connection, on: state)
    else {
      return respond(.client(client), Failure(.busy), into: &effects)
    }
    let next = Reply.watching(from: Revision(revision.rawValue + 1))
    respond(.client(client), next.encoded().span, into: &effects)
  }

  /// Limits watches to small events while the node is short of memory for clients.
  package mutating func setClientMemoryLow(_ isLow: Bool) { watches.isMemoryLow = isLow }

  /// Whether a watch is waiting for events from the history.
  package var hasWatchesToReplay: Bool { watches.needsReplay }

  /// The number of active watches on this node.
  package var watchCount: Int { watches.count }

  /// Returns the memory that a connection's watches take.
  package func watchByteCount(of connection: UInt64) -> Int { watches.byteCount(of: connection) }

  /// Delivers newly applied changes to watches.
  ///
  /// Only the first call in a turn gets a work budget, which bounds the work per turn.
  mutating func advanceWatches(now: Instant, into effects: inout ReplicaEffects) {
    guard watches.count > 0, !isDiverged, !isLoadingState else { return }
    let isFirstCallInTurn = now > watchesAdvancedAt
    watchesAdvancedAt = max(watchesAdvancedAt, now)
    watches.advance(
      on: state,
      steps: isFirstCallInTurn ? policy.limits.catchUpSteps : 0,
      syncedSteps: isFirstCallInTurn ? policy.limits.watchDeliverySteps : 0,
      into: &effects.events.watches
    )
  }

  /// Adds the lock events of the last applied entry to `effects`.
  mutating func emitLockEvents(into effects: inout ReplicaEffects) {
    let base = effects.events.lockBytes.count
    effects.events.lockBytes += applier.output.eventBytes
    for event in applier.output.events {
      let range = (base + event.bytes.lowerBound)..<(base + event.bytes.upperBound)
      effects.events.locks.append(SessionLockEvent(session: event.session, range: range))
    }
  }
}
