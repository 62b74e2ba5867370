import RoostBase
import RoostWire

/// Deadlock detection.
///
/// A grant isn't released until the requests nested in it have finished. These are the requests
/// that name it as their parent, and the waiting requests with the same session and owner. A
/// waiting request can't finish until the requests ahead of it have, and enough holders have left
/// for each of its locks to admit it.
///
/// A cycle of such dependencies isn't always a deadlock, because a semaphore needs only some of its
/// holders to leave. The search therefore lets every request finish that can, and reports a
/// deadlock only if the new request is on a cycle among those that remain.
extension LockTable {
  /// The number of requests that a search may visit.
  ///
  /// Requests beyond the limit are assumed to finish, so the search can miss a deadlock but never
  /// reports a false one. The requests in a missed deadlock wait until they time out.
  static let maxDeadlockVisits = 1500

  /// An edge in a wait-for cycle, consisting of a lock and the session that holds it.
  struct WaitEdge: Equatable {
    let lock: [UInt8]
    let holder: SessionID
  }

  /// The origin of a request that hasn't been added to the table yet.
  struct Requester {
    let session: SessionID
    let owner: UInt64
    /// The token of the enclosing grant, or 0 if there is none.
    let parent: LockToken
  }

  /// Returns `false` if the request can't deadlock, because none of the grants that it is nested in
  /// holds a lock that has waiters or is among `targets`.
  ///
  /// Unlike the searches, this doesn't visit the targets' holders, of which there can be many.
  func mayDeadlock(_ targets: [Acquire.Target], of requester: Requester) -> Bool {
    var remainingVisits = 16
    var enclosing = grantSlots(of: requester, limit: remainingVisits)
    if let parent = findRequest(withToken: requester.parent) { enclosing.append(parent) }
    while let slot = enclosing.popLast() {
      for entrySlot in entrySlots(slot) {
        remainingVisits -= 1
        let isNeeded = records.withElement(entries.withElement(entrySlot) { $0.lock }) { lock in
          let name = lock.name
          return lock.waiters.count > 0 || targets.contains { $0.name == name }
        }
        if isNeeded || remainingVisits == 0 { return true }
      }
      let token = requests.withElement(slot) { $0.parent }
      if let parent = findRequest(withToken: token) { enclosing.append(parent) }
    }
    return false
  }

  /// Returns the name of the first target that the requester's own grants make unavailable.
  func findHeldTarget(_ targets: [Acquire.Target], of requester: Requester) -> [UInt8]? {
    var remainingVisits = Self.maxDeadlockVisits
    var ancestors: Set<UInt32> = []
    var token = requester.parent
    while token != .zero, remainingVisits > 0, let slot = findRequest(withToken: token) {
      remainingVisits -= 1
      ancestors.insert(slot)
      token = requests[slot]?.parent ?? .zero
    }
    for target in targets {
      guard let slot = lock(named: target.name), let record = records[slot] else { continue }
      var used = record.weight(of: target.mode)
      forEachHolder(of: record) { entry, holder in
        let isOwner = holder.session == requester.session && holder.owner == requester.owner
        if isOwner || ancestors.contains(entry.requestSlot) {
          used += record.weight(of: entry.mode)
        }
        remainingVisits -= 1
        return remainingVisits > 0
      }
      if used > record.capacity { return target.name }
    }
    return nil
  }

  /// Returns the cycle that waiting for `targets` would deadlock on, or `nil` if none was found.
  ///
  /// The cycle leads from a requested lock back to a grant that encloses the request.
  func findDeadlock(_ targets: [Acquire.Target], of requester: Requester) -> [WaitEdge]? {
    var graph = WaitForGraph()
    for target in targets {
      guard let lock = lock(named: target.name), let last = records[lock]?.waiters.last else {
        continue
      }
      addWait(of: WaitForGraph.root, for: (lock, target.mode), after: last, requester, to: &graph)
    }
    var node = WaitForGraph.root + 1
    while node < graph.nodes.count, graph.remainingVisits > 0 {
      expand(node, requester, in: &graph)
      node += 1
    }
    return graph.findCycle()?.map { step in
      WaitEdge(
        lock: records[step.lock]?.name ?? [],
        holder: requests[step.requestSlot]?.session ?? .zero
      )
    }
  }

  /// Adds the dependencies of a node's request to the graph.
  private func expand(_ node: Int, _ requester: Requester, in graph: inout WaitForGraph) {
    let slot = graph.nodes[node].requestSlot
    guard !graph.nodes[node].isExpanded, let request = requests[slot] else { return }
    graph.nodes[node].isExpanded = true
    guard !request.isWaiting else {
      // Examining each of the request's locks takes time even if that visits no other request, so
      // count the locks toward the limit too.
      graph.remainingVisits -= request.entryCount / 2
      for entrySlot in entrySlots(slot) {
        guard let entry = entries[entrySlot] else { continue }
        addWait(
          of: node,
          for: (entry.lock, entry.mode),
          after: entry.previous,
          requester,
          to: &graph
        )
      }
      return
    }
    if request.session == requester.session,
      request.owner == requester.owner || request.token == requester.parent
    {
      graph.nodes[node].prerequisites.append((WaitForGraph.root, nil))
    }
    forEachNestedRequest(of: request) { nested in
      graph.addPrerequisite(nested, to: node, label: nil)
      return graph.remainingVisits > 0
    }
  }

  /// Adds a waiter's dependencies on one lock's holders, and on its queue up to `previous`.
  private func addWait(
    of node: Int,
    for target: (lock: UInt32, mode: Acquire.Mode),
    after previous: UInt32,
    _ requester: Requester,
    to graph: inout WaitForGraph
  ) {
    let (lock, mode) = target
    guard graph.remainingVisits > 0, let record = records[lock] else { return }
    let hasBusyHolders = addHolders(of: lock, requester, to: &graph)
    if hasBusyHolders {
      graph.nodes[node].admissions.append((lock, record.capacity - record.weight(of: mode)))
    }
    // Single-lock waiters depend only on this lock's holders. Skip them if those holders will all
    // leave, or if this request has to wait for all of them anyway.
    guard previous != Self.none,
      record.multiLockWaiters > 0 || hasBusyHolders && mode != .exclusive && mode != .claim
    else { return }
    // Depend on the head of the queue as well as on the previous waiter. The head is usually the
    // reason for the wait, and following the queue one waiter at a time may hit the visit limit
    // before reaching it.
    for entrySlot in [record.waiters.first, previous] {
      guard let slot = entries[entrySlot]?.requestSlot else { continue }
      let isMultiLock = requests[slot]?.entryCount ?? 1 > 1
      graph.addPrerequisite(slot, to: node, label: isMultiLock ? lock : nil)
    }
  }

  /// Adds a lock's holders that have nested requests, and returns whether there are any.
  private func addHolders(
    of lock: UInt32,
    _ requester: Requester,
    to graph: inout WaitForGraph
  ) -> Bool {
    if let holders = graph.holders[lock] { return !holders.isEmpty }
    guard let record = records[lock] else { return false }
    var holders: [WaitForGraph.Holder] = []
    forEachHolder(of: record) { entry, _ in
      let node = graph.visit(entry.requestSlot)
      expand(node, requester, in: &graph)
      if !graph.nodes[node].prerequisites.isEmpty {
        holders.append((node, record.weight(of: entry.mode)))
      }
      return graph.remainingVisits > 0
    }
    graph.holders[lock] = holders
    return !holders.isEmpty
  }

  /// Calls `body` with each of a lock's unrevoked holders, newest first, until it returns `false`.
  private func forEachHolder(of record: LockRecord, _ body: (LockQueueEntry, LockRequest) -> Bool) {
    var entrySlot = record.holders.last
    while let entry = entries[entrySlot, orNone: Self.none],
      let request = requests[entry.requestSlot], request.token > record.revokedThrough,
      body(entry, request)
    {
      entrySlot = entry.previous
    }
  }
}

extension LockRecord {
  /// The maximum total weight of the lock's holders.
  fileprivate var capacity: UInt64 { UInt64(totalPermits == 0 ? .max : totalPermits) }

  fileprivate func weight(of mode: Acquire.Mode) -> UInt64 {
    switch mode {
    case .exclusive, .claim: capacity
    case .shared: 1
    case .permits(let count, _): UInt64(count)
    }
  }
}
