import RoostBase
import RoostCodec
import RoostRaft
import RoostReplica
import RoostStore
import RoostWire

/// Measures each connection's memory, and applies the decisions of the ``ClientMemoryPool``.
extension Server {
  /// The size of a connection's slots in the server and the driver.
  package static let connectionByteCount = 1 << 10

  /// The bytes that users hold in buffers and queues, beyond each connection's small allowance.
  package var clientMemoryByteCount: Int { memory.ledger.bufferByteCount }

  // MARK: Charges

  mutating func updateMemoryUsage(of id: ConnectionID) {
    let old = connections[id].charge
    let new = applyInjectedBug(to: measureCharge(of: id), of: id)
    guard new != old else { return }
    memory.update(from: old, to: new)
    connections[id].charge = new
  }

  @inline(__always)
  func measureCharge(of id: ConnectionID) -> MemoryCharge {
    // Read one field at a time, because a method of `Connection` would copy the whole value.
    var buffers = connections[id].outbox.heldByteCount + connections[id].flow.heldByteCount
    var state = connections[id].retained.byteCount + connections[id].outbox.retainedByteCount
    if connections[id].codec.isTranslated {
      buffers += connections[id].codecStatus.heldByteCount + retries.byteCount(on: id)
      state += connections[id].codecStatus.retainedByteCount
    }
    var charge = connections[id].charge
    charge.stateByteCount = state
    charge.bufferByteCount = buffers
    return charge
  }

  @inline(__always)
  private func applyInjectedBug(to charge: MemoryCharge, of id: ConnectionID) -> MemoryCharge {
    #if INJECTED_BUGS
    if replica.injectedBug == .responsesUncharged {
      var charge = charge
      charge.bufferByteCount -= connections[id].outbox.heldByteCount
      return charge
    }
    #endif
    return charge
  }

  /// Asks the driver for the kernel's buffers of a connection that has no user or member.
  @inline(__always)
  mutating func inspectIfAnonymous(_ id: ConnectionID) {
    if connections[id].charge.account.isAnonymous { steps.append(.inspect(id)) }
  }

  /// Updates the charge for a connection's entries in tables that all connections share.
  mutating func measureTables(of id: ConnectionID) {
    connections[id].retained.tableByteCount =
      connections[id].routes.keys.count * ConnectionTable.routeByteCount
      + retries.tableByteCount(on: id)
      + (connections[id].activity.hasWatches ? replica.watchByteCount(of: id.token) : 0)
    updateMemoryUsage(of: id)
  }

  /// Returns the user that pays for a connection, which is one admin for all clients without auth.
  func payingUser(for credential: Credential) -> MemoryLedger.User {
    MemoryLedger.User(
      id: replica.state.isAuthEnabled ? replica.state.userID(of: credential).rawValue : 0,
      isAdmin: replica.state.authorizationError(of: .administer, by: credential) == nil
    )
  }

  /// Charges a client to its user, or to the strangers and returns `false` if the user has no room.
  mutating func admit(_ id: ConnectionID, as credential: Credential) -> Bool {
    let account = memory.account(of: payingUser(for: credential))
    let previousAccount = connections[id].admission.account
    let checked = context.gate.isValid == nil ? connections[id].admission.credential : credential
    handle(.didAdmit(account, checked), on: id)
    guard account != previousAccount else { return true }
    updateMemoryUsage(of: id)
    let hasSlot = memory.hasConnectionRoom(for: account, limit: settings.connectionLimit)
    if hasSlot, memory.hasStateRoom(for: account) || credential == .owner {
      return true
    }
    handle(.didRevoke(until: now.advanced(by: settings.handshakeTimeout)), on: id)
    return false
  }

  /// Returns the error for a request that has been charged for more state than there is room for.
  mutating func stateError(on id: ConnectionID) -> Failure? {
    updateMemoryUsage(of: id)
    let account = connections[id].charge.account
    guard !memory.hasStateToSpare(for: account) else { return nil }
    let (code, reason): (ErrorCode, String) =
      memory.ledger[account].user.isAdmin
      ? (.limitReached, "the node's memory for connections is full")
      : (.quotaExceeded, "the user's share of the node's memory for connections is full")
    return Failure(code, bytes: Array(reason.utf8))
  }

  // MARK: Limits

  /// Changes the memory for the users' state and for unauthenticated connections, in bytes.
  package mutating func setClientMemoryLimits(state: Int, unauthenticated: Int) {
    memory.limits.configure(state: state, strangers: unauthenticated)
  }

  /// Limits the connections' state to what the rest of the process leaves, and returns that rest.
  mutating func fitState(in budget: MemoryBudget, processByteCount: Int) -> Int {
    let rest = processByteCount - memory.totalByteCount
    memory.limits.fitState(in: budget.roomForConnections(besides: rest))
    return max(rest, 0)
  }

  // MARK: Buffers

  func hasBufferRoom(_ id: ConnectionID) -> Bool {
    memory.hasBufferRoom(for: connections[id].charge.account)
  }

  /// Returns whether a connection's buffers may grow beyond its allowance.
  func hasUnrestrictedMemory(_ id: ConnectionID) -> Bool {
    !memory.areBuffersFull || connections[id].flow.loan != nil || hasBufferRoom(id)
  }

  /// Returns whether a frontend must not run even within its allowance.
  ///
  /// A frontend can turn a short request into a much larger one, so its allowance isn't a bound.
  func isMemoryExhausted(for id: ConnectionID) -> Bool {
    memory.areBuffersExhausted && !hasUnrestrictedMemory(id) && connections[id].codec.isTranslated
  }

  /// Returns whether a connection may do work that needs memory, such as reading a request.
  func mayAllocate(_ id: ConnectionID) -> Bool {
    if hasUnrestrictedMemory(id) { return true }
    return !isMemoryExhausted(for: id)
      && connections[id].charge.bufferByteCount < memory.limits.allowance
  }

  /// Returns whether there may be memory for the reply to a connection's next query.
  func mayServeNextQuery(_ id: ConnectionID) -> Bool {
    hasUnrestrictedMemory(id)
      || !connections[id].flow.hasLargeQuery
        && connections[id].charge.bufferByteCount + connections[id].flow.unroutedByteCount
          < memory.limits.allowance
  }

  /// Ends the loans that were repaid, and wakes the clients that may allocate again.
  mutating func rebalanceMemory() {
    endLoans()
    // Waking a client requests another turn, which continues with the remaining ones.
    for _ in 0..<scheduler.visitLimit {
      guard let id = memory.nextWaiter() else { break }
      if hasConnection(id) { wake(id) }
    }
    memory.checkAvailability(hasWatchesToReplay: replica.hasWatchesToReplay, now: now)
    replica.setClientMemoryLow(memory.isLowForWatches)
  }

  private mutating func endLoans() {
    for borrower in memory.loans.borrowers {
      let id = borrower.id
      guard hasConnection(id) else {
        if memory.mayLoansExpire { memory.endLoan(for: id) }
        continue
      }
      let byteCount = connections[id].charge.bufferByteCount
      guard let loan = connections[id].flow.loan, loan.isUsed,
        memory.mustEnd(loan, of: borrower, holding: byteCount, now: now)
      else { continue }
      connections[id].flow.resetMemoryState()
      memory.endLoan(for: id)
    }
  }

  /// Ends a connection's wait for memory, and gives it a loan if it needs one.
  private mutating func wake(_ id: ConnectionID) {
    connections[id].flow.resetMemoryState()
    if !hasUnrestrictedMemory(id) {
      let loan = FlowControl.BufferLoan(
        baseByteCount: connections[id].charge.bufferByteCount,
        deadline: now.advanced(by: Self.stallTimeout)
      )
      connections[id].flow.didGrant(loan)
      memory.beginLoan(for: id, of: connections[id].charge.account)
    }
    reschedule(id)
    // A connection that has nothing to do has had its chance to use the loan.
    if !connections[id].flow.isScheduled { connections[id].flow.didLeaveQueue() }
  }
}

extension ConnectionSource {
  /// Whether the client already has full access to the node's files.
  var isOwner: Bool { self == .thisProcess || self == .dataDirectory }
}
