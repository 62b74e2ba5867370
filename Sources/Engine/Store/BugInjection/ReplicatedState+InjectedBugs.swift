import RoostBase
import RoostWire

/// Bugs that can be planted into ``ReplicatedState``, to see that the tests find them.
///
/// The rules know nothing of them: they change commands before they run, and what is remembered between two entries. A plain release
/// build contains none of it.
package enum StateBug: String, CaseIterable, Sendable {
  /// A repeated request of a session runs again.
  case runsTwice
  /// A request without a session that was answered runs again.
  case oneShotRunsTwice
  /// A repeated request is answered that it is done, and not what was answered first.
  case replyNotKept
  /// The outcome of what was executed is told as aborted.
  case outcomeForgotten
  /// A session that was kept alive once lives on and on.
  case sessionOutlivesItsTime
  /// A session that was kept alive lives for a third of its time.
  case sessionEndsEarly
  /// A renewal is acknowledged and has no effect.
  case forgetsRenewals
  /// A session's end leaves its keys.
  case leavesOrphans
  /// Conditions of writes are not looked at.
  case conditionIgnored
  /// A transaction that fails midway leaves what it did before.
  case noRollBack
  /// The last operation of a transaction does not run.
  case lastOperationForgotten
  /// Counting leaves out the first key of a range.
  case countsShort
  /// A lock is given to everybody who asks.
  case lockGrantedTwice
  /// A newcomer passes those who wait.
  case letsPass
  /// A lock does not rest when its holder dies.
  case neverRests
  /// Anybody may release.
  case releasesForAnybody
  /// A token of the past still guards writes.
  case fencesNothing
  /// Fencing tokens are given out again.
  case tokenReused
  /// A dead session's locks are free before it is dead.
  case timeAhead
}

#if INJECTED_BUGS

extension ReplicatedState {
  /// The same state with a planted bug.
  package func injecting(_ bug: StateBug) -> ReplicatedState {
    var copy = self
    copy.injectedBug = bug
    return copy
  }

  // MARK: Around an entry

  /// Begins an entry as a state with the planted bug does; answers at what time.
  mutating func applyInjectedBugBeforeEntry(at stamp: ClusterTime) -> ClusterTime {
    switch injectedBug {
    case .timeAhead: return ClusterTime(stamp.rawValue &* 2)
    case .runsTwice: forEachSession { $0.replies = StoredReplies() }
    case .oneShotRunsTwice: replyCache = ReplyCache()
    default: break
    }
    return stamp
  }

  mutating func applyInjectedBugAfterEntry(into output: inout AppliedOutput) {
    switch injectedBug {
    case .replyNotKept: forEachSession { $0.overwriteReplies() }
    case .lockGrantedTwice: grantWaiting(into: &output) { _, _ in true }
    case .letsPass:
      grantWaiting(into: &output) { state, claim in
        state.locks.entrySlots(claim).allSatisfy { part in
          guard let part = state.locks.entries[part] else { return false }
          return state.locks.locks.withElement(part.lock) {
            LockTable.admits($0, part.mode, at: state.time.rawValue)
          }
        }
      }
    default: break
    }
  }

  private mutating func forEachSession(_ body: (inout Session) -> Void) {
    var next = sessions.firstUsed(from: 0)
    while let slot = next {
      updateReplies(of: UInt32(slot), body)
      next = sessions.firstUsed(from: slot + 1)
    }
  }

  private mutating func grantWaiting(
    into output: inout AppliedOutput,
    where isWanted: (ReplicatedState, UInt32) -> Bool
  ) {
    var next = locks.lockRequests.firstUsed(from: 0)
    while let slot = next {
      next = locks.lockRequests.firstUsed(from: slot + 1)
      let claim = UInt32(slot)
      guard let waiting = locks.lockRequests[claim], waiting.isWaiting,
        liveSession(SessionID(waiting.session)) != nil, isWanted(self, claim)
      else { continue }
      let token = locks.grant(claim, wasWaiting: true, at: time.rawValue)
      resolve(claim, .lock(.granted(token: token)), into: &output)
    }
  }

  // MARK: Around a command

  /// Runs a command as a state with the planted bug does.
  mutating func executeWithBugInjection(
    _ command: Command,
    by caller: Caller,
    into output: inout AppliedOutput
  ) throws(Failure) {
    let deadline = caller.slot.map { sessions.withElement($0) { $0.deadline } } ?? 0
    do throws(Failure) {
      try execute(
        applyInjectedBug(to: command),
        by: applyInjectedBug(to: caller, of: command),
        into: &output
      )
    } catch {
      if injectedBug == .noRollBack { redo(command, by: caller) }
      throw error
    }
    if case .keepAlive = command, let slot = caller.slot {
      applyInjectedRenewalBug(slot, from: deadline)
    }
  }

  private func applyInjectedBug(to caller: Caller, of command: Command) -> Caller {
    guard injectedBug == .releasesForAnybody, case .release(let release) = command,
      let claim = locks.claim(withToken: release.token).flatMap({ locks.lockRequests[$0] })
    else { return caller }
    return Caller(
      slot: claim.sessionSlot,
      session: SessionID(claim.session),
      sequence: caller.sequence
    )
  }

  private mutating func applyInjectedBug(to command: Command) -> Command {
    switch (injectedBug, command) {
    case (_, .operation(let operation)): return .operation(applyInjectedBug(to: operation))
    case (.outcomeForgotten, .outcome(let outcome)):
      guard let slot = liveSession(outcome.session) else { break }
      _ = updateReplies(of: slot) { $0.replies.remove(outcome.sequence.rawValue) }
    case (.tokenReused, .acquire(let acquire))
    where locks.lastToken > 1 && locks.isFree(acquire.targets, at: time.rawValue):
      locks.lastToken -= 1
    case (.neverRests, .acquire(let acquire)):
      return .acquire(
        Acquire(
          acquire.targets,
          owner: acquire.owner,
          wait: acquire.wait,
          isReentrant: acquire.isReentrant
        )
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
      return .transaction(
        TransactionOperation(
          compares: transaction.compares,
          then: applyInjectedBug(to: transaction.then),
          otherwise: applyInjectedBug(to: transaction.otherwise)
        )
      )
    case .deleteRange, .get, .range: return operation
    }
  }

  private func applyInjectedBug(to operations: [Operation]) -> [Operation] {
    let isShort = injectedBug == .lastOperationForgotten && operations.count > 1
    return operations.dropLast(isShort ? 1 : 0).map { applyInjectedBug(to: $0) }
  }

  private func applyInjectedBug(to options: WriteOptions) -> WriteOptions {
    var options = options
    switch (injectedBug, options.lifetime) {
    case (.conditionIgnored, _): options.condition = nil
    case (.fencesNothing, _):
      if let token = options.fence?.token, token <= locks.lastToken { options.fence = nil }
    case (.leavesOrphans, .lease(let id)) where liveSession(SessionID(id)) != nil:
      options.lifetime = .unbounded
    default: break
    }
    return options
  }

  /// Does once more what a transaction did before it failed.
  private mutating func redo(_ command: Command, by caller: Caller) {
    guard case .operation(.transaction(let transaction)) = command else { return }
    var execution = ExecutionContext(
      session: caller.session,
      stepsLeft: limits.operations,
      scanBudget: ScanBudget(limits)
    )
    let holds = transaction.compares.allSatisfy {
      (try? self.holds($0, &execution)) ?? false
    }
    var replies: [UInt8] = []
    for operation in holds ? transaction.then : transaction.otherwise {
      guard (try? execute(operation, by: caller, into: &replies)) != nil else { return }
    }
  }

  private mutating func applyInjectedRenewalBug(_ slot: UInt32, from deadline: UInt64) {
    let now = time.rawValue
    _ = sessions.update(slot) { [injectedBug] session in
      switch injectedBug {
      case .forgetsRenewals: session.deadline = deadline
      case .sessionEndsEarly: session.deadline = max(deadline, now + session.ttl / 10 * 3)
      case .sessionOutlivesItsTime: session.deadline = now + session.ttl * 9
      default: break
      }
    }
  }

  // MARK: Reading

  /// Takes a question for a range as a state with the planted bug does.
  func applyInjectedBug(to query: RangeQuery) -> RangeQuery {
    guard injectedBug == .countsShort, query.countOnly else { return query }
    var first: [UInt8]?
    keyspace.map.visit(from: query.range.start.span, to: query.range.end, liveOnly: true) {
      record in
      if !record.isTombstone { first = record.key }
      return first == nil
    }
    guard let first else { return query }
    var short = RangeQuery(KeyRange(from: first + [0], to: query.range.end))
    short.revision = query.revision
    short.countOnly = true
    short.filter = query.filter
    return short
  }
}

extension Session {
  /// Puts a plain "done" in the place of every stored reply.
  fileprivate mutating func overwriteReplies() {
    let done = Reply.done.encoded()
    for sequence in firstIncomplete..<max(firstIncomplete, highest + 1) {
      var stored: [UInt8] = []
      guard replies.append(replyTo: sequence, to: &stored), stored != done else { continue }
      _ = replies.remove(sequence)
      replies.append(done.span, for: sequence)
    }
  }
}

#else

extension ReplicatedState {
  @inline(__always)
  func applyInjectedBugBeforeEntry(at stamp: ClusterTime) -> ClusterTime { stamp }

  @inline(__always)
  func applyInjectedBugAfterEntry(into output: inout AppliedOutput) {}

  @inline(__always)
  mutating func executeWithBugInjection(
    _ command: Command,
    by caller: Caller,
    into output: inout AppliedOutput
  ) throws(Failure) {
    try execute(command, by: caller, into: &output)
  }

  @inline(__always)
  func applyInjectedBug(to query: RangeQuery) -> RangeQuery { query }
}

#endif
