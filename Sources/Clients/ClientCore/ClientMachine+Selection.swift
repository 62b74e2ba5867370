import RoostBase
import RoostWire

/// Probes, and the events and actions of the ``NodeSelector``.
extension ClientMachine {
  /// Requests a node's status with correlation ID 0, which no call uses.
  mutating func sendProbe(to index: Int, now: Instant, into effects: inout ClientEffects) {
    guard endpoints[index].isOpen, let link = endpoints[index].link else { return }
    endpoints[index].lastProbeAt = now
    effects.send(on: link) { $0.appendFrame(.status, correlationID: 0) { _ in } }
  }

  mutating func handleProbeReply(
    _ body: [UInt8],
    from index: Int,
    now: Instant,
    into effects: inout ClientEffects
  ) {
    guard let status = try? NodeStatus(decodingAll: body) else { return }
    endpoints[index].lastProbeAt = now
    let lag = status.nanosecondsSinceContact
    let report = NodeSelector.Report(canServe: status.leader != .zero, lagNanoseconds: lag)
    endpoints[index].hasLeader = report.canServe
    let isInUse = endpoints[index].listenerCount + endpoints[index].inFlightCounts.movable > 0
    let reason = selector.isStale(report) ? "node is cut off or too far behind the leader" : nil
    if exchange(&endpoints[index].interruption, with: reason) != reason, isInUse {
      setInterruption(reason, at: index, into: &effects)
    }
    if isInUse, endpoints[index].failure == nil, let reason {
      endpoints[index].failure = EndpointFailure(reason)
    }
    select(after: .didReport(report, isInUse: isInUse), at: index, now: now, into: &effects)
  }

  /// Looks for another node after one has rejected a request.
  mutating func select(
    afterRejection event: NodeSelector.Event,
    at index: Int,
    now: Instant,
    into effects: inout ClientEffects
  ) {
    // A rejection doesn't show how long the node has been unable to serve, but a probe reply does.
    if now >= endpoints[index].lastProbeAt.advanced(by: settings.responseTimeout) {
      sendProbe(to: index, now: now, into: &effects)
    }
    select(after: event, at: index, now: now, into: &effects)
  }

  mutating func select(
    after event: NodeSelector.Event,
    at index: Int,
    now: Instant,
    into effects: inout ClientEffects
  ) {
    switch selector.handle(event, at: index, now: now) {
    case .none: break
    case .probe(let candidate):
      guard endpoints[candidate].isOpen else { return }
      if !endpoints[candidate].isBusy { endpoints[candidate].lastReceivedAt = now }
      endpoints[candidate].hasOverdueResponse = true
      sendProbe(to: candidate, now: now, into: &effects)
    case .leave(let endpoint):
      failOverWatches(from: endpoint, into: &effects)
      resendParked(for: endpoint)
      resendReads(from: endpoint)
    case .openSpare(let endpoint):
      endpoints[selector.spareIndex] = endpoints[endpoint].makeSpare()
      connect(selector.spareIndex, to: endpoint, now: now, into: &effects)
    case .closeSpare: closeConnection(selector.spareIndex, into: &effects)
    }
  }

  private mutating func resendReads(from index: Int) {
    var next = calls.first(of: endpoints[index].inFlight)
    while let id = next {
      next = calls.next(after: id)
      if calls[id]?.frameKind == .query { move(id, to: .waiting) }
    }
  }

  /// Replaces an endpoint's connection with the spare, once its calls have had time to finish.
  mutating func adoptSpareIfDue(now: Instant, into effects: inout ClientEffects) {
    guard let (index, deadline) = selector.replacement,
      endpoints[index].inFlight.isEmpty || now >= deadline
    else { return }
    if let link = endpoints[index].link { effects.closes.append(link) }
    abandonConnection(index, now: now, into: &effects)
    let spare = selector.spareIndex
    endpoints[spare].pinned = endpoints[index].pinned
    endpoints[spare].failureCount = endpoints[index].failureCount
    endpoints[spare].clearTimeouts()
    endpoints[index] = endpoints[spare]
    endpoints[spare] = Endpoint(address: "")
    select(after: .didAdoptSpare, at: index, now: now, into: &effects)
  }

  /// Returns an endpoint's connection if it takes new requests.
  func usableLink(of index: Int) -> LinkID? {
    endpoints[index].isOpen && index != selector.replacement?.index ? endpoints[index].link : nil
  }

  /// Returns the endpoint that may lead to a node.
  ///
  /// Only a handshake reveals an endpoint's node, so for an unknown node this is the first endpoint
  /// that hasn't been tried. If there is none, it is the preferred one.
  func endpoint(of node: NodeID) -> Int {
    listedIndices.first { endpoints[$0].node == node }
      ?? listedIndices.first { endpoints[$0].node == .zero && endpoints[$0].failureCount == 0 }
      ?? selector.preferred
  }
}
