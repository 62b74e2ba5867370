import RoostBase
import RoostCodec
import RoostReplica

/// The checks that the simulator, the fuzzer, and the tests make between turns.
extension Server {
  /// A description of a broken invariant, or `nil` if all of them hold.
  ///
  /// This visits every connection, and is valid only at the end of a turn.
  package var invariantViolation: String? {
    let ids = connections.ids(in: 0..<connections.slotCount)
    let charges = ids.map { connections[$0].charge }
    if let imbalance = memory.ledger.imbalance(
      connections: charges,
      orphans: memory.orphans.charges
    ) {
      return imbalance
    }
    if let violation = requestViolation(among: ids) { return violation }
    // Skip connections that await a flush, because the flush updates their charge and scheduling.
    for id in ids
    where !connections[id].admission.isMember && !connections[id].isDirty && !peers.isLink(id) {
      guard let violation = chargeViolation(of: id) ?? schedulingViolation(of: id) else { continue }
      return "connection \(id.slot) \(violation)"
    }
    return nil
  }

  private func requestViolation(among ids: [ConnectionID]) -> String? {
    let orphaned = memory.orphans.byteCount
    let byteCount = ids.reduce(orphaned) { $0 + connections[$1].flow.window.reservedByteCount }
    guard byteCount == memory.requestByteCount else {
      return "requests of \(byteCount) bytes are counted as \(memory.requestByteCount)"
    }
    guard !hasSharedRequests else { return nil }
    let areAllDeferred = ids.allSatisfy {
      connections[$0].flow.window.requestCount == connections[$0].flow.deferredQueries.count
    }
    return orphaned == 0 && areAllDeferred ? nil : "a request is charged for, but is in no queue"
  }

  /// Whether any request is waiting somewhere other than on its own connection.
  private var hasSharedRequests: Bool {
    !replica.isIdle || !effects.isEmpty || !nodeSessions.waitingUsers.isEmpty
      || statusCollector.hasWaitingClients || backups.pendingChunkCount > 0
      || bootstrap?.forwardedRequest != nil
  }

  private func chargeViolation(of id: ConnectionID) -> String? {
    let held = measureCharge(of: id).bufferByteCount
    let charged = connections[id].charge.bufferByteCount
    return held == charged ? nil : "holds \(held) bytes of buffers, but is charged for \(charged)"
  }

  private func schedulingViolation(of id: ConnectionID) -> String? {
    if connections[id].flow.isScheduled {
      // New handshakes may have to wait for memory.
      let isQueued = scheduler.hasPendingWork || !connections[id].charge.account.isUser
      return isQueued ? nil : "is marked as scheduled, but the scheduler is idle"
    }
    // The end of a backlog widens the window, which the connection notices at its next reply.
    let narrowWindow = min(settings.outboxByteLimit, memory.limits.allowance)
    var flow = connections[id].flow
    guard !connections[id].admission.isClosing, !flow.isWaitingForMemory,
      flow.window.isOpen(bytes: narrowWindow, requests: .max)
    else { return nil }
    let action = flow.nextAction(
      conditions(of: id),
      isFinished: isFinished(id),
      mayAllocate: true,
      mayServeQuery: true
    )
    return action == .idle ? nil : "can proceed, but isn't scheduled"
  }
}
