import RoostBase
import RoostWire

/// The events and actions of the ``NodeSelector``.
extension ClientMachine {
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
      sendProbe(to: candidate, into: &effects)
    }
  }

  /// Returns the endpoint that may lead to a node.
  ///
  /// Only a handshake reveals an endpoint's node, so for an unknown node this is the first endpoint
  /// that hasn't been tried. If there is none, it is the preferred one.
  func endpoint(of node: NodeID) -> Int {
    endpoints.firstIndex { $0.node == node }
      ?? endpoints.firstIndex { $0.node == .zero && $0.failureCount == 0 }
      ?? selector.preferred
  }
}
