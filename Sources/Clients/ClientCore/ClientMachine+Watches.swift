package import RoostBase
package import RoostWire

/// Watches that resume on another endpoint after a failure, without gaps or duplicates.
extension ClientMachine {
  /// The correlation ID bit that distinguishes watch responses from call responses.
  static let watchCorrelationBit: UInt64 = 1 << 63
  /// The number of low bits in `ClientWatch.wireID` that count registration attempts.
  ///
  /// The remaining high bits hold the `WatchID`.
  private static let attemptBits: UInt64 = 24

  /// Starts a watch that runs until it is canceled, compacted, or rejected.
  ///
  /// The watch ID in `request` is ignored because the client assigns its own.
  package mutating func watch(
    _ request: WatchRequest,
    now: Instant,
    into effects: inout ClientEffects
  ) -> WatchID {
    lastWatchID += 1
    let id = WatchID(lastWatchID)
    watches.append(ClientWatch(id: id, originalRequest: request))
    idleWatches.append(id)
    advance(now: now, into: &effects)
    return id
  }

  /// Cancels a watch, after which it produces no more notices.
  package mutating func cancelWatch(
    _ id: WatchID,
    now: Instant,
    into effects: inout ClientEffects
  ) {
    guard let slot = watchIndex(of: id) else { return }
    detachWatch(slot, into: &effects)
    endWatch(slot)
    advance(now: now, into: &effects)
  }

  /// Records that the application consumed watch data, and resumes the watch if its buffer has
  /// drained enough.
  ///
  /// The size is measured with `WatchEvent.Change.byteCount`.
  package mutating func didRead(
    _ byteCount: Int,
    of id: WatchID,
    now: Instant,
    into effects: inout ClientEffects
  ) {
    guard let slot = watchIndex(of: id) else { return }
    watches[slot].unreadByteCount -= byteCount
    guard watches[slot].state == .backpressured,
      watches[slot].unreadByteCount <= settings.watchByteBudget / 2
    else { return }
    watches[slot].state = .idle
    idleWatches.append(id)
    advance(now: now, into: &effects)
  }

  /// Returns the index of a watch in `watches`, using binary search.
  private func watchIndex(of id: WatchID) -> Int? {
    let index = watches.partitionPoint { $0.id < id }
    return index < watches.count && watches[index].id == id && watches[index].state != .ended
      ? index : nil
  }

  private mutating func endWatch(_ slot: Int) {
    watches[slot].state = .ended
    endedWatchCount += 1
    guard 2 * endedWatchCount > watches.count else { return }
    watches.removeAll { $0.state == .ended }
    endedWatchCount = 0
  }

  private func watchIndex(forWireID wireID: UInt64) -> Int? {
    guard let slot = watchIndex(of: WatchID(wireID >> Self.attemptBits)) else { return nil }
    return watches[slot].wireID == wireID ? slot : nil
  }

  // MARK: Registration

  mutating func startWatches(now: Instant, into effects: inout ClientEffects) {
    while let first = pausedWatches.first, now >= first.until {
      _ = pausedWatches.popFirst()
      guard let slot = watchIndex(of: first.id), watches[slot].state == .paused else { continue }
      watches[slot].state = .idle
      idleWatches.append(first.id)
    }
    guard !idleWatches.isEmpty, let link = usableLink(of: selector.preferred) else { return }
    // A new watch inherits the interruption from the node's latest probe reply. That reply may be
    // outdated, for example if the node had no leader yet, so probe the node again first.
    if endpoints[selector.preferred].interruption != nil {
      sendProbe(to: selector.preferred, now: now, into: &effects)
    }
    let idleIDs = idleWatches
    idleWatches = []
    for id in idleIDs {
      guard let slot = watchIndex(of: id), watches[slot].state == .idle else { continue }
      start(slot, at: selector.preferred, on: link, now: now, into: &effects)
    }
  }

  private mutating func start(
    _ slot: Int,
    at index: Int,
    on link: LinkID,
    now: Instant,
    into effects: inout ClientEffects
  ) {
    let id = watches[slot].id.rawValue
    let mask: UInt64 = 1 << Self.attemptBits - 1
    watches[slot].wireID = id << Self.attemptBits | (watches[slot].wireID + 1) & mask
    watches[slot].state = .running(index)
    // When resuming partway through a revision, skip the changes that were already delivered. A
    // `newestOnly` watch can't skip by count, because the node may replay a different list.
    watches[slot].skipCount =
      watches[slot].originalRequest.newestOnly ? 0 : watches[slot].deliveredCount
    if !endpoints[index].isBusy { endpoints[index].lastReceivedAt = now }
    endpoints[index].listenerCount += 1
    let request = watches[slot].request
    effects.send(on: link) { bytes in
      bytes.appendFrame(.watch, correlationID: Self.watchCorrelationBit | request.watch) {
        request.encode(into: &$0)
      }
    }
  }

  /// Cancels a watch's current registration on its node, if any.
  private mutating func detachWatch(_ slot: Int, into effects: inout ClientEffects) {
    guard case .running(let index) = watches[slot].state else { return }
    endpoints[index].listenerCount -= 1
    let wireID = watches[slot].wireID
    watches[slot].state = .idle
    guard let link = endpoints[index].link, endpoints[index].isOpen else { return }
    // Use correlation ID 0 because the response is ignored.
    effects.send(on: link) { bytes in
      bytes.appendFrame(.cancelWatch, correlationID: 0) { $0.append(littleEndian: wireID) }
    }
  }

  /// Fails over the watches on an endpoint that has disconnected or isn't current.
  mutating func failOverWatches(from index: Int, into effects: inout ClientEffects) {
    for slot in watches.indices where watches[slot].state == .running(index) {
      detachWatch(slot, into: &effects)
      idleWatches.append(watches[slot].id)
    }
  }

  /// Records why an endpoint can't deliver changes, or `nil` if it can, for its watches.
  mutating func setInterruption(_ reason: String?, at index: Int, into effects: inout ClientEffects)
  {
    for slot in watches.indices
    where watches[slot].state == .running(index) || watches[slot].state == .idle && reason != nil {
      watches[slot].setInterruption(reason, into: &effects)
    }
  }

  // MARK: Events

  /// Handles a node's response to a watch request.
  mutating func handleWatchResponse(
    _ wireID: UInt64,
    _ body: [UInt8],
    from index: Int,
    now: Instant,
    into effects: inout ClientEffects
  ) throws(WireError) {
    guard let slot = watchIndex(forWireID: wireID), watches[slot].state == .running(index) else {
      return
    }
    switch try Reply(decodingAll: body) {
    case .watching(let start):
      // A node accepts a watch even if it isn't current.
      watches[slot].setInterruption(endpoints[index].interruption, into: &effects)
      if watches[slot].nextRevision == .zero { watches[slot].nextRevision = start }
      guard !watches[slot].isStarted else { return }
      watches[slot].isStarted = true
      effects.notices.append(.watch(watches[slot].id, .started(from: watches[slot].nextRevision)))
    case .failure(let failure):
      handleWatchRejection(failure, slot, at: index, now: now, into: &effects)
    default: throw .invalid("watch response")
    }
  }

  private mutating func handleWatchRejection(
    _ failure: Failure,
    _ slot: Int,
    at index: Int,
    now: Instant,
    into effects: inout ClientEffects
  ) {
    let id = watches[slot].id
    endpoints[index].listenerCount -= 1
    switch failure.code {
    case .compacted:
      let oldest = Revision(failure.detail)
      endWatch(slot)
      effects.notices.append(.watch(id, .compacted(oldest: oldest)))
    case .notLeader, .noQuorum, .shuttingDown, .busy, .leadershipLost, .diverged, .notMember,
      .timedOut, .overloaded, .limitReached, .halted, .replicaTooStale:
      watches[slot].state = .paused
      watches[slot].setInterruption(failure.message, into: &effects)
      pausedWatches.append((now.advanced(by: .milliseconds(100)), id))
      endpoints[index].failure = EndpointFailure(failure.code.message)
      select(afterRejection: .didRefuse, at: index, now: now, into: &effects)
    default:
      endWatch(slot)
      effects.notices.append(.watch(id, .refused(failure)))
    }
  }

  /// Delivers an event to each watch that it addresses.
  mutating func handleWatchEvent(_ event: WatchEvent, into effects: inout ClientEffects) {
    for wireID in event.watches { handleWatchEvent(event, forWireID: wireID, into: &effects) }
  }

  private mutating func handleWatchEvent(
    _ event: WatchEvent,
    forWireID wireID: UInt64,
    into effects: inout ClientEffects
  ) {
    guard let slot = watchIndex(forWireID: wireID), case .running(let index) = watches[slot].state
    else { return }
    let id = watches[slot].id
    if let oldest = event.compactedBelow {
      endpoints[index].listenerCount -= 1
      let keys = watches[slot].originalRequest.range.displayName
      let reason = "the user's token or its 'read' permission for \(keys) is no longer valid"
      endWatch(slot)
      let finalUpdate: ClientWatchUpdate =
        oldest == .zero ? .refused(.permissionDenied(reason)) : .compacted(oldest: oldest)
      return effects.notices.append(.watch(id, finalUpdate))
    }
    newestRevision = max(newestRevision, event.revision)
    let changes = watches[slot].accept(event)
    guard !changes.isEmpty || watches[slot].originalRequest.wantsProgress else { return }
    effects.notices.append(
      .watch(id, .changes(changes, revision: event.revision, isComplete: !event.hasMore))
    )
    watches[slot].unreadByteCount += changes.reduce(0) { $0 + $1.byteCount }
    guard watches[slot].unreadByteCount > settings.watchByteBudget else { return }
    detachWatch(slot, into: &effects)
    watches[slot].state = .backpressured
  }
}
