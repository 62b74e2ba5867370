package import RoostWire

/// What a cluster did between two looks at it.
package struct ClusterPace: Sendable {
  let nanoseconds: UInt64
  private let earlier: ClusterStatus
  private let later: ClusterStatus

  package init(from earlier: ClusterStatus, to later: ClusterStatus, in nanoseconds: UInt64) {
    self.earlier = earlier
    self.later = later
    self.nanoseconds = max(nanoseconds, 1)
  }

  /// What one node did; all that it ever did, if it was not there before or has started anew.
  func work(_ work: MeasuredWork, of node: NodeStatus) -> DurationHistogram {
    let now = node.durations[work] ?? DurationHistogram()
    guard let then = earlier[node.node], then.upNanoseconds <= node.upNanoseconds,
      let before = then.durations[work]
    else { return now }
    return now.since(before)
  }

  /// What all nodes did that were there at both moments.
  func work(_ kind: MeasuredWork) -> DurationHistogram {
    var sum = DurationHistogram()
    for node in later.nodes where earlier[node.node] != nil { sum += work(kind, of: node) }
    return sum
  }

  /// How much of a piece of work was done in a second.
  func rate(_ kind: MeasuredWork) -> UInt64 {
    let product = work(kind).count.multipliedFullWidth(by: 1_000_000_000)
    return product.high < nanoseconds ? nanoseconds.dividingFullWidth(product).quotient : .max
  }
}
