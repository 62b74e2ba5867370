import RoostWire

/// Deadlock detection.
///
/// A waiting request depends on the holders of its locks. A holder is assumed to release nothing
/// while the same session and owner is waiting for another lock. If these dependencies lead from a
/// new request back to a lock that the requester holds, no request in the cycle can ever be
/// granted. A request also depends on the multi-lock requests ahead of it in each queue.
extension LockTable {
  static let maxDeadlockVisits = 1500

  /// An edge in a wait-for cycle, consisting of a lock and the session that holds it.
  struct WaitEdge: Equatable {
    let lock: [UInt8]
    let holder: UInt64
  }

  private struct Step {
    let lock: UInt32
    let requestSlot: UInt32
    let parent: Int
  }

  /// The state of a breadth-first search of the wait-for graph.
  private struct Search {
    /// The number of requests that the search may still visit before it gives up.
    ///
    /// If the search misses a deadlock, the requests involved wait until they time out.
    var remainingVisits = LockTable.maxDeadlockVisits
    var steps: [Step] = []
    var visited: Set<UInt32> = []

    mutating func add(_ requestSlot: UInt32, at lock: UInt32, parent: Int) {
      guard visited.insert(requestSlot).inserted else { return }
      steps.append(Step(lock: lock, requestSlot: requestSlot, parent: parent))
    }
  }

  /// Searches for a deadlock that waiting for `targets` would create.
  ///
  /// - Parameters:
  ///   - targets: The requested locks.
  ///   - requester: The session and owner making the request.
  /// - Returns: The path from a requested lock back to the requester, or `nil` if no cycle was
  ///   found.
  func findDeadlock(
    targets: [Acquire.Target],
    requester: (session: UInt64, owner: UInt64)
  ) -> [WaitEdge]? {
    var search = Search()
    for target in targets {
      guard let lock = lock(named: target.name), let last = locks[lock]?.waiters.last else {
        continue
      }
      addBlockers(of: lock, endingWith: last, parent: -1, to: &search)
    }
    var next = 0
    while next < search.steps.count, search.remainingVisits > 0 {
      let current = next
      next += 1
      let slot = search.steps[current].requestSlot
      guard let request = lockRequests[slot] else { continue }
      guard !request.isWaiting else {
        addBlockers(ofWaiter: slot, parent: current, to: &search)
        continue
      }
      if request.session == requester.session, request.owner == requester.owner {
        return path(to: current, in: search.steps)
      }
      forEachWaitingRequest(of: request.session, request.owner) { waiter in
        search.remainingVisits -= 1
        addBlockers(ofWaiter: waiter, parent: current, to: &search)
        return search.remainingVisits > 0
      }
    }
    return nil
  }

  private func addBlockers(
    ofWaiter requestSlot: UInt32,
    parent: Int,
    to search: inout Search
  ) {
    let slots = entrySlots(requestSlot)
    // A lock costs time even if it has no blockers to visit.
    search.remainingVisits -= slots.count / 2
    for entrySlot in slots {
      guard let entry = entries[entrySlot] else { continue }
      addBlockers(of: entry.lock, endingWith: entry.previous, parent: parent, to: &search)
    }
  }

  /// Adds a lock's holders to the search, along with its multi-lock waiters up to and including
  /// `last`.
  private func addBlockers(
    of lock: UInt32,
    endingWith last: UInt32,
    parent: Int,
    to search: inout Search
  ) {
    guard let record = locks[lock] else { return }
    var entrySlot = record.holders.first
    while let holder = entries[entrySlot, orNone: Self.none], search.remainingVisits > 0 {
      search.remainingVisits -= 1
      // Revoked grants don't block other requests.
      if lockRequests[holder.requestSlot]?.token ?? 0 > record.revokedThrough {
        search.add(holder.requestSlot, at: lock, parent: parent)
      }
      entrySlot = holder.next
    }
    guard record.multiLockWaiters > 0 else { return }
    entrySlot = last
    while let waiter = entries[entrySlot, orNone: Self.none], search.remainingVisits > 0 {
      search.remainingVisits -= 1
      if lockRequests[waiter.requestSlot]?.entryCount ?? 1 > 1 {
        search.add(waiter.requestSlot, at: lock, parent: parent)
      }
      entrySlot = waiter.previous
    }
  }

  private func path(to last: Int, in steps: [Step]) -> [WaitEdge] {
    var edges: [WaitEdge] = []
    var index = last
    while index >= 0 {
      let step = steps[index]
      edges.append(
        WaitEdge(
          lock: locks[step.lock]?.name ?? [],
          holder: lockRequests[step.requestSlot]?.session ?? 0
        )
      )
      index = step.parent
    }
    return edges.reversed()
  }
}
