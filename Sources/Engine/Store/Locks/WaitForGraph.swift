/// The lock requests that a new request depends on, directly or indirectly.
///
/// A request *finishes* when it is granted and then releases its locks. It is *stuck* if no order
/// of releases lets it finish. The new request would deadlock if it is stuck and part of a cycle.
struct WaitForGraph {
  /// A granted request and its weight, which is the share of a lock's capacity that it uses.
  typealias Holder = (node: Int, weight: UInt64)
  /// A lock and a request that holds it or is queued for it.
  typealias Step = (lock: UInt32, requestSlot: UInt32)

  struct Node {
    let requestSlot: UInt32
    var isExpanded = false
    /// The nodes that must finish first, each with the lock to name if it appears in a cycle.
    var prerequisites: [(node: Int, label: UInt32?)] = []
    /// The locks that the request waits for.
    ///
    /// The request fits once the other holders' weights add up to at most `maxWeight`.
    var admissions: [(lock: UInt32, maxWeight: UInt64)] = []
  }

  /// The node of the new request.
  static let root = 0

  var nodes = [Node(requestSlot: LockTable.none, isExpanded: true)]
  /// A map from each visited lock to the holders that may be unable to leave.
  var holders: [UInt32: [Holder]] = [:]
  var remainingVisits = LockTable.maxDeadlockVisits
  private var nodesBySlot: [UInt32: Int] = [:]

  /// Returns a request's node, adding it if necessary.
  mutating func visit(_ requestSlot: UInt32) -> Int {
    remainingVisits -= 1
    if let node = nodesBySlot[requestSlot] { return node }
    nodesBySlot[requestSlot] = nodes.count
    nodes.append(Node(requestSlot: requestSlot))
    return nodes.count - 1
  }

  mutating func addPrerequisite(_ requestSlot: UInt32, to node: Int, label: UInt32?) {
    let prerequisite = visit(requestSlot)
    nodes[node].prerequisites.append((prerequisite, label))
  }

  /// Returns a cycle through the root whose requests can never finish, or `nil` if there is none.
  func findCycle() -> [Step]? {
    guard nodes.contains(where: { $0.prerequisites.first?.node == Self.root }) else { return nil }
    let (isStuck, stuckWeights) = reduce()
    guard isStuck[Self.root] else { return nil }
    var origins = [(node: Int, label: UInt32?)?](repeating: nil, count: nodes.count)
    var visitedLocks: Set<UInt32> = []
    var queue = [Self.root]
    var index = 0
    while index < queue.count, origins[Self.root] == nil {
      let node = queue[index]
      index += 1
      var edges: [(node: Int, label: UInt32?)] = []
      for (lock, maxWeight) in nodes[node].admissions
      where stuckWeights[lock, default: 0] > maxWeight && visitedLocks.insert(lock).inserted {
        edges += holders[lock, default: []].map { ($0.node, lock) }
      }
      for (next, label) in edges + nodes[node].prerequisites
      where isStuck[next] && origins[next] == nil {
        origins[next] = (node, label)
        queue.append(next)
      }
    }
    var steps: [Step] = []
    var current = Self.root
    repeat {
      guard let origin = origins[current] else { return nil }
      if let lock = origin.label { steps.append((lock, nodes[current].requestSlot)) }
      current = origin.node
    } while current != Self.root
    return steps.reversed()
  }

  /// Returns whether each node is stuck, and how much of each lock's capacity stuck requests hold.
  ///
  /// Repeatedly finishes a request that waits for nothing, which may unblock others. The requests
  /// that remain are stuck. The result doesn't depend on the order in which requests finish.
  private func reduce() -> (isStuck: [Bool], weights: [UInt32: UInt64]) {
    var weights: [UInt32: UInt64] = [:]
    var holdings = [[(lock: UInt32, weight: UInt64)]](repeating: [], count: nodes.count)
    for (lock, holders) in holders {
      for (node, weight) in holders {
        weights[lock, default: 0] += weight
        holdings[node].append((lock, weight))
      }
    }
    var blockerCounts = nodes.map(\.prerequisites.count)
    var dependents = [[Int]](repeating: [], count: nodes.count)
    var waiters: [UInt32: [(node: Int, maxWeight: UInt64)]] = [:]
    for node in nodes.indices {
      for (prerequisite, _) in nodes[node].prerequisites { dependents[prerequisite].append(node) }
      for (lock, maxWeight) in nodes[node].admissions where weights[lock, default: 0] > maxWeight {
        blockerCounts[node] += 1
        waiters[lock, default: []].append((node, maxWeight))
      }
    }
    waiters = waiters.mapValues { $0.sorted { $0.maxWeight < $1.maxWeight } }
    var finished = nodes.indices.filter { blockerCounts[$0] == 0 }
    while let node = finished.popLast() {
      var unblocked = dependents[node]
      for (lock, weight) in holdings[node] {
        weights[lock, default: 0] -= weight
        while let waiter = waiters[lock]?.last, weights[lock, default: 0] <= waiter.maxWeight {
          waiters[lock]?.removeLast()
          unblocked.append(waiter.node)
        }
      }
      for next in unblocked {
        blockerCounts[next] -= 1
        if blockerCounts[next] == 0 { finished.append(next) }
      }
    }
    return (blockerCounts.map { $0 > 0 }, weights)
  }
}
