import RoostBase
import RoostCodec
import RoostReplica
import RoostWire

/// Serves queries as their clients make room for the replies.
///
/// A reply can be far larger than its query, so a query waits instead of its reply.
extension Server {
  mutating func handleQuery(_ body: borrowing Span<UInt8>, from client: ClientTicket) {
    let id = ConnectionID(token: client.connection)
    guard Replica.isLocal(query: body) else {
      replica.handleQuery(body, from: client, now: now, into: &effects)
      return
    }
    if canServeImmediately(id) {
      let start = effects.replyBytes.count
      let keyCount = replica.handleQuery(body, from: client, now: now, into: &effects)
      if keepReply(from: start, keyCount: keyCount, on: id) { return }
    }
    postpone(DeferredQuery(body.copied(), from: client))
  }

  /// Serves or defers an authorized request for the node's or the collected cluster status.
  mutating func handleStatusQuery(from client: ClientTicket) {
    let id = ConnectionID(token: client.connection)
    guard hasConnection(id) else { return completeWithoutReply(client) }
    if canServeImmediately(id), serveStatus(to: client, on: id) { return }
    postpone(DeferredQuery([], from: client))
  }

  /// Serves or defers the queries that the replica released.
  mutating func routeQueries() {
    guard !effects.readyQueries.isEmpty else { return }
    defer { effects.readyQueries.clear() }
    for group in effects.readyQueries {
      for (index, client) in group.clients.enumerated() {
        let id = ConnectionID(token: client.connection)
        if id == .authenticationCheck {
          replica.serve(group, at: index, into: &effects)
        } else if hasConnection(id) {
          serveOrPostpone(group, at: index, on: id)
        } else {
          completeWithoutReply(client)
        }
      }
    }
  }

  @inline(__always)
  private mutating func serveOrPostpone(_ group: ReadyQueries, at index: Int, on id: ConnectionID) {
    if canServeImmediately(id) {
      let start = effects.replyBytes.count
      let keyCount = replica.serve(group, at: index, into: &effects)
      if keepReply(from: start, keyCount: keyCount, on: id) { return }
    }
    postpone(group.deferred(at: index))
  }

  /// Serves a client's deferred queries while it has room and budget.
  mutating func serveQueries(of id: ConnectionID) {
    while canServe(id), let query = connections[id].flow.deferredQueries.first {
      guard serve(query, on: id) else { return }
      _ = connections[id].flow.takeQuery()
    }
  }

  /// Answers a deferred query, or returns `false` if memory is too low.
  private mutating func serve(_ query: DeferredQuery, on id: ConnectionID) -> Bool {
    guard query.client.frameKind == .query else { return serveStatus(to: query.client, on: id) }
    let start = effects.replyBytes.count
    let keyCount = replica.serve(query, now: now, into: &effects)
    return keepReply(from: start, keyCount: keyCount, on: id)
  }

  private mutating func serveStatus(to client: ClientTicket, on id: ConnectionID) -> Bool {
    let reply =
      client.frameKind == .status
      ? status(for: client.credential).encoded()
      : statusCollector.result(showingIncarnations: canSeeIncarnations(client.credential))
    // Health checks need the node's status, which is about as large as a connection's allowance.
    guard client.frameKind == .status || checkMemoryForReply(of: reply.count, on: id) else {
      return false
    }
    sendReply(reply.span, to: client)
    updateMemoryUsage(of: id)
    return true
  }

  private func canServeImmediately(_ id: ConnectionID) -> Bool {
    connections[id].flow.deferredQueries.isEmpty && canServe(id)
  }

  private func canServe(_ id: ConnectionID) -> Bool {
    remainingWork(of: id) > 0 && hasRoomForReply(id) && mayServeNextQuery(id)
  }

  /// Charges for the reply at `start`, or discards it and returns `false` if memory is too low.
  private mutating func keepReply(from start: Int, keyCount: Int, on id: ConnectionID) -> Bool {
    let byteCount = effects.replyBytes.count - start
    charge(keyCount * WorkBudget.keyCost + byteCount, to: id)
    guard checkMemoryForReply(of: byteCount, on: id) else {
      effects.replyBytes.removeSubrange(start...)
      effects.replies.removeLast()
      return false
    }
    connections[id].flow.didProduceReply(byteCount: byteCount)
    return true
  }

  /// Returns whether there is memory for a reply, and otherwise makes the connection wait for it.
  private mutating func checkMemoryForReply(of byteCount: Int, on id: ConnectionID) -> Bool {
    let isTooLarge = byteCount > memory.limits.allowance && !hasUnrestrictedMemory(id)
    connections[id].flow.didMeasureReply(isTooLarge: isTooLarge)
    return !isTooLarge
  }

  private mutating func postpone(_ query: DeferredQuery) {
    let id = ConnectionID(token: query.client.connection)
    scheduler.charge(WorkBudget.stepCost)
    connections[id].flow.postpone(query)
    reschedule(id)
  }
}
