import RoostBase
import RoostWire

/// The progress of one key-value command, which advances in steps of bounded cost.
struct Execution: Sendable {
  enum Phase: Sendable {
    case running
    /// The command succeeded. Its changes from `position` on have yet to be checked for leases that
    /// are no longer needed, such as the lease of a key whose TTL was replaced.
    case committing(position: UInt64)
    case rollingBack
    /// The command has been committed or rolled back. It created a lease for each write with a TTL,
    /// and a rollback or a later write to the same key leaves that lease without a key. The leases
    /// in ``ExecutionContext/createdLeases`` from `index` on have yet to be checked and removed if
    /// so.
    case removingLeases(index: Int)
  }

  enum Action: Sendable {
    case operation(Operation)
    /// A transaction whose last step is a command for the application's state machine.
    indirect case machineTransaction(Operation, MachineCommand)
    case revokeLease(id: LeaseNumber)
  }

  var action: Action
  var context: ExecutionContext
  var phase = Phase.running
  /// The reason that the command is rolled back, if any.
  var failure: Failure?
  var replyStart = 0
  /// The position of the command's first change in the change log.
  let firstChange: UInt64
  /// The keys' footprint before the command.
  let footprint: UInt64
  /// The storage usage before the command.
  let usage: UInt64
  /// The size of the history before the command.
  let historyBytes: UInt64
}

/// The execution of key-value commands.
///
/// A small command runs all of its steps immediately. A large one becomes the state's
/// ``pendingOperation``, and its entry pauses between steps. The results are the same either way.
extension ReplicatedState {
  /// The estimated cost of seeking to a range, in steps.
  private static let rangeSteps = 32

  /// Executes an operation and appends its reply, or leaves it pending if it is large.
  ///
  /// - Returns: The fences whose grants the caller must now release.
  mutating func execute(
    _ operation: Operation,
    then command: MachineCommand? = nil,
    by caller: Caller,
    into output: inout [UInt8]
  ) throws(Failure) -> [Fence] {
    var execution = begin(operation, by: caller)
    if let command { execution.action = .machineTransaction(operation, command) }
    if case .deleteRange(let delete) = operation, isUnbounded(delete) {
      let count = keyspace.tree.liveCount(from: delete.range.start.span, to: delete.range.end)
      let canPause = count >= keysPerStep
      pendingOperation = PendingOperation(
        execution: execution,
        range: delete.range,
        canPause: canPause
      )
      return []
    }
    guard estimatedSteps(of: operation) <= limits.pageKeys else {
      pendingOperation = PendingOperation(execution: execution, range: nil, canPause: true)
      return []
    }
    execution.replyStart = output.count
    while !advance(&execution, into: &output) {}
    commandWork.charge(bytes: execution.context.work.spent)
    // The caller discards the partial reply.
    if let failure = execution.failure { throw failure }
    return execution.context.unlocks
  }

  /// Begins a revision and returns an execution that is ready for its first step.
  mutating func begin(_ operation: Operation, by caller: Caller) -> Execution {
    keyspace.begin(at: time)
    var maxKeys = limits.transactionKeys
    if case .deleteRange(let delete) = operation, isUnbounded(delete) { maxKeys = .max / 16 }
    var context = ExecutionContext(caller: caller, maxKeys: maxKeys)
    if case .transaction(let transaction) = operation, transaction.mode != .paged {
      // Allow a comparison and a deletion of every key.
      maxKeys += 2 * keyspace.tree.liveCount
      context = ExecutionContext(caller: caller, maxKeys: maxKeys)
      let byteLimit = caller.needsSmallReply ? 0 : limits.inlineResultBytes
      context.results = CompleteResults(inlineByteLimit: byteLimit)
      if transaction.mode == .etcd { context.etcd = EtcdTransactionState(transaction) }
    }
    return makeExecution(of: .operation(operation), in: context)
  }

  func makeExecution(of action: Execution.Action, in context: ExecutionContext) -> Execution {
    Execution(
      action: action,
      context: context,
      firstChange: keyspace.changes.nextPosition,
      footprint: keyspace.footprint,
      usage: storageUsage,
      historyBytes: keyspace.historyBytes
    )
  }

  /// Returns whether a range deletion outside a transaction is exempt from the key limit.
  ///
  /// The limit applies if the deletion could fail, because it returns previous values or needs
  /// per-key fencing checks.
  private func isUnbounded(_ delete: DeleteRange) -> Bool {
    delete.limit == nil && !delete.wantsPrevious && delete.fence == nil
      && locks.bindings.count == 0
  }

  /// Estimates the cost of an operation, stopping once it is known to exceed a page of keys.
  private func estimatedSteps(of operation: Operation) -> Int {
    switch operation {
    case .range: return 2 * Self.rangeSteps
    case .deleteRange(let delete):
      let count = keyspace.tree.liveCount(from: delete.range.start.span, to: delete.range.end)
      return Self.rangeSteps + min(count, delete.limit.map(Int.init) ?? .max)
    case .transaction(let transaction):
      var steps = 1 + transaction.compares.count
      for compare in transaction.compares where steps <= limits.pageKeys {
        guard case .allKeys(let range, _) = compare.subject else { continue }
        steps += Self.rangeSteps + keyspace.tree.liveCount(from: range.start.span, to: range.end)
      }
      for operation in transaction.then where steps <= limits.pageKeys {
        steps += estimatedSteps(of: operation)
      }
      for operation in transaction.otherwise where steps <= limits.pageKeys {
        steps += estimatedSteps(of: operation)
      }
      return steps
    case .unlock: return CommandLimits.maxLocksPerAcquire
    case .put, .delete, .update, .get, .enqueue: return 1
    }
  }

  /// Takes one step and returns whether the command has been committed or rolled back.
  mutating func advance(_ execution: inout Execution, into output: inout [UInt8]) -> Bool {
    switch execution.phase {
    case .running:
      switch execution.action {
      case .operation(let operation), .machineTransaction(let operation, _):
        runStep(of: operation, &execution, into: &output)
      case .revokeLease(let id): continueRevoking(id, &execution, into: &output)
      }
    case .committing(let position):
      let changesEnd = keyspace.transactionChanges.upperBound
      let end = min(position + UInt64(keysPerStep), changesEnd)
      removeOrphanedLeases(of: position..<end)
      execution.context.work.charge(steps: Int(end - position))
      if end == changesEnd { commit(execution) }
      execution.phase = end == changesEnd ? .removingLeases(index: 0) : .committing(position: end)
    case .rollingBack:
      let count = min(keyspace.transactionChanges.count, keysPerStep)
      keyspace.rollBack(count)
      execution.context.work.charge(keys: 4 * count)
      if !keyspace.hasChanges { execution.phase = .removingLeases(index: 0) }
    case .removingLeases(let index):
      let end = min(index + keysPerStep, execution.context.createdLeases.count)
      guard index < end else { return true }
      removeUnusedLeases(Array(execution.context.createdLeases[index..<end]))
      execution.context.work.charge(keys: 4 * (end - index))
      execution.phase = .removingLeases(index: end)
    }
    return false
  }

  /// Commits a command's changes, and holds the history that deferred results and watchers need.
  private mutating func commit(_ execution: Execution) {
    keyspace.commit()
    let revision = execution.context.results?.oldestRevision ?? HistoryHolds.noRevision
    let byteCount = keyspace.historyBytes - min(keyspace.historyBytes, execution.historyBytes)
    let isLarge = byteCount >= limits.largeRevisionBytes
    guard revision != HistoryHolds.noRevision || isLarge else { return }
    keyspace.holds.removeExpired(now: time)
    keyspace.holds.add(
      revision: revision,
      byteCount: byteCount,
      isLarge: isLarge,
      now: time
    )
  }

  private mutating func runStep(
    of operation: Operation,
    _ execution: inout Execution,
    into output: inout [UInt8]
  ) {
    let writtenBytes = keyspace.totalWrittenBytes
    let replyEnd = output.count
    defer {
      execution.context.work.charge(bytes: Int(keyspace.totalWrittenBytes &- writtenBytes))
      execution.context.work.charge(bytes: max(output.count - replyEnd, 0))
    }
    do throws(Failure) {
      if execution.context.frames.isEmpty {
        try run(operation, &execution.context, into: &output)
      } else {
        try resumeTransaction(&execution.context, into: &output)
      }
      if execution.context.results != nil { saveSupersededVersions(&execution.context) }
      guard execution.context.frames.isEmpty, execution.context.cursor == nil else { return }
      if let failure = execution.context.etcd?.readFailure { throw failure }
      let results = execution.replyStart..<output.count
      execution.context.results?.finishReply(at: execution.replyStart, in: &output)
      try requireOwnership(of: execution.context.unlocks, by: execution.context.caller)
      try requireNoGrowth(by: execution)
      let replyByteCount = output.count - execution.replyStart
      guard replyByteCount <= limits.replyBytes else {
        throw Failure(.replyTooLarge, detail: UInt64(limits.replyBytes))
      }
      if execution.context.caller.needsSmallReply, replyByteCount > StateLimits.smallReplyBytes {
        throw Failure(.overloaded)
      }
      execution.phase = .committing(position: execution.firstChange)
      // The state machine can't be rolled back, so nothing may fail after its command has run.
      if case .machineTransaction(_, let command) = execution.action {
        try finish(&execution, with: command, after: results, in: &output)
      }
    } catch {
      execution.failure = error
      execution.phase = .rollingBack
    }
  }

  /// Evaluates the innermost transaction's next comparison, runs its next operation, or ends it.
  private mutating func resumeTransaction(
    _ context: inout ExecutionContext,
    into output: inout [UInt8]
  ) throws(Failure) {
    let level = context.frames.count - 1
    let frame = context.frames[level]
    if frame.succeeded, frame.nextCompare < frame.transaction.compares.count {
      if context.cursor == nil { try context.charge() }
      let succeeded = try evaluate(frame.transaction.compares[frame.nextCompare], &context)
      context.frames[level].succeeded = succeeded
      if context.cursor == nil { context.frames[level].nextCompare += 1 }
      return
    }
    let operations = frame.succeeded ? frame.transaction.then : frame.transaction.otherwise
    if context.etcd?.isSelectingBranches == true {
      return selectBranches(in: operations, &context, into: &output)
    }
    let index = frame.nextOperation
    guard index < operations.count else {
      ReplyWriter.finishTransaction(
        at: frame.replyStart,
        revision: visibleRevision,
        succeeded: frame.succeeded,
        resultCount: operations.count,
        in: &output
      )
      context.frames.removeLast()
      if level > 0 { try endOperation(of: &context.frames[level - 1], in: &output) }
      return
    }
    if context.cursor == nil {
      if index % RecordTree.prefetchWidth == 0 { prefetch(in: operations[index...]) }
      context.frames[level].resultStart = output.count
      output.append(littleEndian: UInt32(0))
    }
    try run(operations[index], &context, into: &output)
    guard context.cursor == nil, context.frames.count == level + 1 else { return }
    try endOperation(of: &context.frames[level], in: &output)
  }

  /// Moves on to the next nested transaction, or starts the second pass if there are no more.
  private func selectBranches(
    in operations: [Operation],
    _ context: inout ExecutionContext,
    into output: inout [UInt8]
  ) {
    let level = context.frames.count - 1
    let frame = context.frames[level]
    if frame.nextOperation == 0 { context.etcd?.record(outcome: frame.succeeded) }
    for index in frame.nextOperation..<operations.count {
      guard case .transaction(let nested) = operations[index] else { continue }
      context.frames[level].nextOperation = index + 1
      return context.begin(nested, replyingTo: &output)
    }
    context.frames.removeLast()
    output.removeSubrange(frame.replyStart...)
    guard level == 0 else { return }
    context.etcd?.finishSelectingBranches()
    context.begin(frame.transaction, replyingTo: &output)
  }

  /// Fills in the length of the current operation's result and moves on to the next operation.
  private mutating func endOperation(
    of frame: inout TransactionFrame,
    in output: inout [UInt8]
  ) throws(Failure) {
    let byteCount = output.count - frame.resultStart - 4
    output.overwrite(at: frame.resultStart, littleEndian: UInt32(byteCount))
    frame.nextOperation += 1
    guard output.count - frame.replyStart <= limits.replyBytes else {
      throw Failure(.replyTooLarge, detail: UInt64(limits.replyBytes))
    }
  }
}
