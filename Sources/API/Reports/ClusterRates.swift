package import RoostWire

/// Request rates and latencies computed from two consecutive cluster status samples.
package struct ClusterRates: Sendable {
  let elapsedNanoseconds: UInt64
  private let earlier: ClusterStatus
  private let later: ClusterStatus

  package init(from earlier: ClusterStatus, to later: ClusterStatus, in elapsedNanoseconds: UInt64)
  {
    self.earlier = earlier
    self.later = later
    self.elapsedNanoseconds = max(elapsedNanoseconds, 1)
  }

  /// Returns the latencies that `node` recorded between the two samples.
  ///
  /// Falls back to the node's cumulative histogram if it is missing from the earlier sample or has
  /// restarted since.
  func histogram(_ kind: OperationKind, of node: NodeStatus) -> DurationHistogram {
    let current = node.durations[kind] ?? DurationHistogram()
    guard let previousStatus = earlier[node.node],
      previousStatus.uptimeNanoseconds <= node.uptimeNanoseconds,
      let previous = previousStatus.durations[kind]
    else { return current }
    return current.since(previous)
  }

  /// Returns the merged histogram of all nodes that appear in both samples.
  func histogram(_ kind: OperationKind) -> DurationHistogram {
    var sum = DurationHistogram()
    for node in later.nodes where earlier[node.node] != nil { sum += histogram(kind, of: node) }
    return sum
  }

  /// Returns the cluster-wide number of operations per second.
  func rate(_ kind: OperationKind) -> UInt64 {
    let product = histogram(kind).count.multipliedFullWidth(by: 1_000_000_000)
    return product.high < elapsedNanoseconds
      ? elapsedNanoseconds.dividingFullWidth(product).quotient : .max
  }
}
