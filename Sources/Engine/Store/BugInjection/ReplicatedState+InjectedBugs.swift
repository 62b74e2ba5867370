import RoostBase
import RoostWire

/// Bugs that can be injected into ``ReplicatedState`` to verify that the tests detect them.
///
/// The production logic is unaware of these bugs, which work by rewriting commands before they run
/// and by altering state between entries. They are compiled out of regular release builds.
package enum StateBug: String, CaseIterable, Sendable {
  /// A retried session request is executed again.
  case retryExecutedTwice
  /// A retried one-shot request is executed again.
  case oneShotExecutedTwice
  /// A retried request receives `done` instead of its original reply.
  case replyNotCached
  /// An executed request is reported as aborted.
  case executedReportedAsAborted
  /// A keep-alive extends a session by nine times its TTL.
  case sessionExpiresLate
  /// A keep-alive extends a session by only 30% of its TTL.
  case sessionExpiresEarly
  /// A keep-alive is acknowledged but doesn't extend the session.
  case keepAliveIgnored
  /// A session's keys aren't deleted when it ends.
  case sessionKeysNotDeleted
  /// Write conditions are ignored.
  case conditionIgnored
  /// A failed transaction isn't rolled back.
  case rollbackSkipped
  /// The last operation of a transaction is skipped.
  case lastOperationSkipped
  /// Count queries omit the first key in the range.
  case countOmitsFirstKey
  /// A lock is granted to every waiter, even while it is held.
  case lockGrantedTwice
  /// A new lock request can overtake earlier waiters.
  case lockQueueBypassed
  /// The lock delay isn't applied when the holder's session expires.
  case lockDelayIgnored
  /// Any session can release another session's lock.
  case nonOwnerReleasesLock
  /// A cancellation doesn't find a request that never waited, once the window has slid past it.
  case abandonedGrantKept
  /// Writes with a stale fencing token are accepted.
  case staleTokenAccepted
  /// Fencing tokens are reused.
  case tokenReused
  /// Cluster time runs fast, so sessions expire and lose their locks too early.
  case clusterClockFast
  /// Writes succeed although the store is at its quota.
  case quotaIgnored
  /// Deletes are rejected while the store is at its quota.
  case deleteRejectedAtQuota
  /// A restore drops all leases and keys with a TTL.
  case restoreDropsLeases
  /// A restore makes held locks available without waiting for their holders' TTL.
  case restoreFreesLocks
  /// A range read counts the tombstones that share a leaf with a live key.
  case tombstonesCharged
  /// An entry compacts for its own changes, but not for the later deletion of its keys.
  case compactionFallsBehind
  /// An idle leader appends no entry when an access token expires.
  case tokenExpiryNotScheduled
  /// Every cluster generates the same session and lease IDs.
  case idsNotRandomized
  /// The keys and jobs of a transaction are committed although its command is rejected.
  case rejectedCommandCommitsJobs
}

#if INJECTED_BUGS

extension ReplicatedState {
  /// Returns a copy of the state with the given bug injected.
  package func injecting(_ bug: StateBug) -> ReplicatedState {
    var copy = self
    copy.injectedBug = bug
    return copy
  }

  // MARK: Entry hooks

  /// Applies the injected bug at the start of an entry and returns the timestamp to use.
  mutating func applyInjectedBugBeforeEntry(at timestamp: ClusterTime) -> ClusterTime {
    switch injectedBug {
    case .clusterClockFast: return ClusterTime(timestamp.rawValue &* 2)
    case .retryExecutedTwice: forEachSession { $0.replies = StoredReplies() }
    case .oneShotExecutedTwice:
      replyCache = ReplyCache()
      rebuildQuotas()
    default: break
    }
    return timestamp
  }

  mutating func applyInjectedBugAfterEntry(into output: inout AppliedOutput) {
    switch injectedBug {
    case .replyNotCached: forEachSession { $0.overwriteReplies() }
    case .lockGrantedTwice: grantWaiters(into: &output) { _, _ in true }
    case .lockQueueBypassed:
      grantWaiters(into: &output) { state, requestSlot in
        state.locks.entrySlots(requestSlot).allSatisfy { entrySlot in
          guard let entry = state.locks.entries[entrySlot] else { return false }
          return state.locks.records.withElement(entry.lock) {
            LockTable.admits($0, entry.mode, at: state.time)
          }
        }
      }
    default: break
    }
  }

  mutating func applyInjectedBugBeforeRestore() {
    if injectedBug == .restoreFreesLocks { forEachSession { $0.isTerminating = true } }
    guard injectedBug == .restoreDropsLeases else { return }
    for slot in 0..<UInt32(leases.slots.slotCount) {
      _ = leases.update(slot) { $0.isTerminating = true }
    }
  }

  func applyInjectedBug(toCompaction byteCount: UInt64, since firstChange: UInt64) -> UInt64 {
    guard injectedBug == .compactionFallsBehind else { return byteCount }
    let changeCount = keyspace.changes.nextPosition - firstChange
    return min(byteCount, changeCount * MVCCStore.changeByteCount / 4 * 5)
  }

  func applyInjectedBug(toTokenExpiry time: ClusterTime) -> ClusterTime {
    injectedBug == .tokenExpiryNotScheduled ? .never : time
  }

  func applyInjectedBug(toIDSeed seed: UInt64) -> UInt64 {
    injectedBug == .idsNotRandomized ? 0 : seed
  }

  private mutating func forEachSession(_ body: (inout Session) -> Void) {
    var next = sessions.firstUsed(from: 0)
    while let slot = next {
      updateReplies(of: UInt32(slot), body)
      next = sessions.firstUsed(from: slot + 1)
    }
  }

  private mutating func grantWaiters(
    into output: inout AppliedOutput,
    where shouldGrant: (ReplicatedState, UInt32) -> Bool
  ) {
    var next = locks.requests.firstUsed(from: 0)
    while let slot = next {
      next = locks.requests.firstUsed(from: slot + 1)
      let requestSlot = UInt32(slot)
      guard let request = locks.requests[requestSlot], request.isWaiting,
        liveSession(request.session) != nil, shouldGrant(self, requestSlot)
      else { continue }
      let token = locks.grant(requestSlot, wasWaiting: true, at: time)
      resolve(requestSlot, .lock(.granted(token: token.rawValue)), into: &output)
    }
  }

  // MARK: Command hooks

  /// Executes a command with the injected bug, if any.
  mutating func executeWithBugInjection(
    _ command: Command,
    by caller: Caller,
    into output: inout AppliedOutput
  ) throws(Failure) {
    let deadline = caller.slot.map { sessions.withElement($0) { $0.deadline } } ?? .zero
    let replyStart = output.replyBytes.count
    if injectedBug == .abandonedGrantKept, cancelsDiscardedGrant(command, by: caller) {
      throw Failure(.lockNotHeld)
    }
    var suspendedSettings: ClusterSettings?
    defer { settings = suspendedSettings ?? settings }
    if case .operation = command {
      if injectedBug == .deleteRejectedAtQuota { try requireStorageSpace(for: caller.principal) }
      if injectedBug == .quotaIgnored {
        suspendedSettings = settings
        settings = ClusterSettings()
      }
    }
    do throws(Failure) {
      try execute(
        applyInjectedBug(to: command),
        by: applyInjectedBug(to: caller, of: command),
        into: &output
      )
    } catch {
      if injectedBug == .rollbackSkipped { redo(command, by: caller) }
      throw error
    }
    if injectedBug == .rejectedCommandCommitsJobs,
      case .machine? = try? Reply(decodingAll: Array(output.replyBytes[replyStart...]))
    {
      redo(command, by: caller)
    }
    switch (command, caller.slot) {
    case (.keepAlive, let slot?), (.keepAliveWithGrants, let slot?):
      applyInjectedRenewalBug(slot, from: deadline)
    default: break
    }
  }

  /// Returns whether a command cancels an immediate grant whose reply is no longer stored.
  private func cancelsDiscardedGrant(_ command: Command, by caller: Caller) -> Bool {
    guard case .cancelAcquire(let sequence) = command, let slot = caller.slot,
      let request = locks.findRequest(sequence: sequence.rawValue, session: caller.session)
    else { return false }
    return locks.requests[request]?.deadline == .zero
      && !sessions.withElement(slot) { $0.replies.contains(sequence.rawValue) }
  }

  private func applyInjectedBug(to caller: Caller, of command: Command) -> Caller {
    guard injectedBug == .nonOwnerReleasesLock, case .release(let release) = command,
      let request = locks.findRequest(withToken: LockToken(release.token)).flatMap({
        locks.requests[$0]
      })
    else { return caller }
    return Caller(
      slot: request.sessionSlot,
      session: request.session,
      sequence: caller.sequence
    )
  }

  private mutating func applyInjectedBug(to command: Command) -> Command {
    switch (injectedBug, command) {
    case (_, .operation(let operation)): return .operation(applyInjectedBug(to: operation))
    case (.executedReportedAsAborted, .outcome(let outcome)):
      guard let slot = liveSession(outcome.session) else { break }
      _ = updateReplies(of: slot) { $0.replies.remove(outcome.sequence.rawValue) }
    case (.tokenReused, .acquire(let acquire))
    where locks.lastToken > LockToken(1) && locks.isFree(acquire.targets, at: time):
      locks.lastToken = LockToken(locks.lastToken.rawValue - 1)
    case (.lockDelayIgnored, .acquire(let acquire)):
      return .acquire(
        Acquire(acquire.targets, owner: acquire.owner, parent: acquire.parent, wait: acquire.wait)
      )
    default: break
    }
    return command
  }

  private func applyInjectedBug(to operation: Operation) -> Operation {
    switch operation {
    case .put(let put):
      return .put(Put(key: put.key, value: put.value, options: applyInjectedBug(to: put.options)))
    case .delete(let delete):
      return .delete(Delete(key: delete.key, options: applyInjectedBug(to: delete.options)))
    case .update(let update):
      return .update(
        Update(key: update.key, update.change, options: applyInjectedBug(to: update.options))
      )
    case .transaction(let transaction):
      var changed = TransactionOperation(
        compares: transaction.compares,
        then: applyInjectedBug(to: transaction.then),
        otherwise: applyInjectedBug(to: transaction.otherwise)
      )
      changed.mode = transaction.mode
      return .transaction(changed)
    case .deleteRange, .get, .range, .enqueue, .unlock: return operation
    }
  }

  private func applyInjectedBug(to operations: [Operation]) -> [Operation] {
    let skipsLast = injectedBug == .lastOperationSkipped && operations.count > 1
    return operations.dropLast(skipsLast ? 1 : 0).map { applyInjectedBug(to: $0) }
  }

  private func applyInjectedBug(to options: WriteOptions) -> WriteOptions {
    var options = options
    switch (injectedBug, options.lifetime) {
    case (.conditionIgnored, _): options.condition = nil
    case (.staleTokenAccepted, _):
      if let token = options.fence?.token, LockToken(token) <= locks.lastToken {
        options.fence = nil
      }
    case (.sessionKeysNotDeleted, .lease(let id)) where liveSession(SessionID(id)) != nil:
      options.lifetime = .unbounded
    default: break
    }
    return options
  }

  /// Reapplies the operations that a transaction completed before it failed.
  private mutating func redo(_ command: Command, by caller: Caller) {
    guard case .transaction(let transaction) = command.keyOperation else { return }
    var execution = ExecutionContext(caller: caller, maxKeys: limits.transactionKeys)
    let conditionsHold = transaction.compares.allSatisfy {
      (try? self.evaluate($0, &execution)) ?? false
    }
    var replies: [UInt8] = []
    for operation in conditionsHold ? transaction.then : transaction.otherwise {
      var single = begin(operation, by: caller)
      while !advance(&single, into: &replies) {}
      guard single.failure == nil else { return }
    }
  }

  private mutating func applyInjectedRenewalBug(_ slot: UInt32, from deadline: ClusterTime) {
    let now = time
    _ = sessions.update(slot) { [injectedBug] session in
      switch injectedBug {
      case .keepAliveIgnored: session.deadline = deadline
      case .sessionExpiresEarly:
        session.deadline = max(deadline, now.adding(nanoseconds: session.ttl / 10 * 3))
      case .sessionExpiresLate: session.deadline = now.adding(nanoseconds: session.ttl * 9)
      default: break
      }
    }
  }

  // MARK: Query hooks

  /// Spends the tombstones that follow a record in its leaf, if the injected bug counts them.
  func applyInjectedBug(to allowance: inout Allowance, afterScanning record: KeyRecord) {
    guard injectedBug == .tombstonesCharged, var node = keyspace.tree.rootNode else { return }
    let key = record.key
    while !node.isLeaf { node = node.child(at: node.childIndex(for: key.span)) }
    for index in node.search(key.span).index + 1..<node.count {
      guard node.record(at: index).isTombstone else { return }
      _ = allowance.spend(scanning: nil)
    }
  }

  /// Returns the range query as modified by the injected bug.
  func applyInjectedBug(to query: RangeQuery) -> RangeQuery {
    guard injectedBug == .countOmitsFirstKey, query.countOnly else { return query }
    var firstKey: [UInt8]?
    keyspace.tree.visit(from: query.range.start.span, to: query.range.end, liveOnly: true) {
      record in
      firstKey = record.key
      return false
    }
    guard let firstKey else { return query }
    var narrowedQuery = RangeQuery(KeyRange(from: firstKey + [0], to: query.range.end))
    narrowedQuery.revision = query.revision
    narrowedQuery.changeCount = query.changeCount
    narrowedQuery.countOnly = true
    narrowedQuery.filter = query.filter
    return narrowedQuery
  }
}

extension Session {
  /// Replaces every cached reply with `done`.
  fileprivate mutating func overwriteReplies() {
    let doneReply = Reply.done.encoded()
    for sequence in firstIncomplete..<max(firstIncomplete, highestSequence + 1) {
      var cachedReply: [UInt8] = []
      guard replies.append(replyTo: sequence, to: &cachedReply), cachedReply != doneReply else {
        continue
      }
      _ = replies.remove(sequence)
      replies.append(doneReply.span, for: sequence)
    }
  }
}

#else

extension ReplicatedState {
  @inline(__always)
  func applyInjectedBugBeforeEntry(at timestamp: ClusterTime) -> ClusterTime { timestamp }

  @inline(__always)
  func applyInjectedBugAfterEntry(into output: inout AppliedOutput) {}

  @inline(__always)
  func applyInjectedBugBeforeRestore() {}

  @inline(__always)
  func applyInjectedBug(toCompaction byteCount: UInt64, since firstChange: UInt64) -> UInt64 {
    byteCount
  }

  @inline(__always)
  func applyInjectedBug(toTokenExpiry time: ClusterTime) -> ClusterTime { time }

  @inline(__always)
  func applyInjectedBug(toIDSeed seed: UInt64) -> UInt64 { seed }

  @inline(__always)
  mutating func executeWithBugInjection(
    _ command: Command,
    by caller: Caller,
    into output: inout AppliedOutput
  ) throws(Failure) {
    try execute(command, by: caller, into: &output)
  }

  @inline(__always)
  func applyInjectedBug(to allowance: inout Allowance, afterScanning record: KeyRecord) {}

  @inline(__always)
  func applyInjectedBug(to query: RangeQuery) -> RangeQuery { query }
}

#endif
