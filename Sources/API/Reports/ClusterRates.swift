package import RoostWire

/// What a cluster did between two looks at it.
package struct ClusterRates: Sendable {
  let nanoseconds: UInt64
  private let earlier: ClusterStatus
  private let later: ClusterStatus

  package init(from earlier: ClusterStatus, to later: ClusterStatus, in nanoseconds: UInt64) {
    self.earlier = earlier
    self.later = later
    self.nanoseconds = max(nanoseconds, 1)
  }

  /// What one node did; all that it ever did, if it was not there before or has started anew.
  func histogram(_ histogram: OperationKind, of node: NodeStatus) -> DurationHistogram {
    let now = node.durations[histogram] ?? DurationHistogram()
    guard let then = earlier[node.node], then.uptimeNanoseconds <= node.uptimeNanoseconds,
      let before = then.durations[histogram]
    else { return now }
    return now.since(before)
  }

  /// What all nodes did that were there at both moments.
  func histogram(_ kind: OperationKind) -> DurationHistogram {
    var sum = DurationHistogram()
    for node in later.nodes where earlier[node.node] != nil { sum += histogram(kind, of: node) }
    return sum
  }

  /// How much of a piece of work was done in a second.
  func rate(_ kind: OperationKind) -> UInt64 {
    let product = histogram(kind).count.multipliedFullWidth(by: 1_000_000_000)
    return product.high < nanoseconds ? nanoseconds.dividingFullWidth(product).quotient : .max
  }
}
