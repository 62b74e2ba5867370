import RoostBase
import RoostWire

/// The bookkeeping for a *complete* transaction, which returns its results in full at any size
/// instead of one page per range.
///
/// Entries are included in the reply while they fit. After that, a result is *deferred*: it only
/// names its `ReadPoint`, and the client reads the entries from the history. This keeps the reply
/// small enough to cache and forward, and bounds the work of applying the transaction.
///
/// The history keeps only the transaction's last write to each key. If a deferred result may
/// include an earlier write, the reply carries that one as a `SupersededVersion`.
struct CompleteResults: Sendable {
  /// The size up to which the reply may include entries.
  var inlineByteLimit: Int
  /// The oldest revision that a deferred result needs, or `nil` if there is no such result.
  fileprivate(set) var oldestRevision: Revision?
  /// The number of changes that the transaction had made when it last deferred a read of its own
  /// current state.
  ///
  /// Deferred reads of a past revision don't update this.
  fileprivate var changeCount: UInt64 = 0
  /// The indices of the changes for which a version was saved since that result.
  fileprivate var savedChanges: Set<UInt64> = []
  /// The number of the store's replaced records that have been examined.
  fileprivate var replacedCount = 0
  fileprivate var supersededCount: UInt32 = 0
  fileprivate var supersededBytes: [UInt8] = []

  init(inlineByteLimit: Int) { self.inlineByteLimit = inlineByteLimit }

  /// Appends the superseded versions to the reply that starts at `start`.
  func finishReply(at start: Int, in output: inout [UInt8]) {
    guard supersededCount > 0 else { return }
    ReplyWriter.beginSuperseded(supersededCount, at: start, in: &output)
    output += supersededBytes
  }
}

extension ExecutionContext {
  /// Returns the space left for entries in the reply, or `Int.max` if results are never deferred.
  func inlineCapacity(of output: [UInt8]) -> Int {
    guard let limit = results?.inlineByteLimit else { return .max }
    return limit - (output.count - frames[0].replyStart)
  }
}

/// Reads in transactions, which see the state at their own step.
extension ReplicatedState {
  /// Runs a read-only transaction as a query.
  func read(
    _ transaction: TransactionOperation,
    _ work: inout WorkBudget,
    into output: inout [UInt8]
  ) throws(Failure) {
    // The copy shares all storage with this state, because nothing is written or committed.
    var copy = self
    var execution = copy.begin(.transaction(transaction), by: Caller())
    execution.context.allowance = Allowance(keys: limits.queryKeys)
    execution.replyStart = output.count
    while case .running = execution.phase { _ = copy.advance(&execution, into: &output) }
    // The caller charges for the reply.
    work.charge(bytes: execution.context.work.spent - (output.count - execution.replyStart))
    if let failure = execution.failure { throw failure }
  }

  func run(
    _ get: Get,
    _ context: inout ExecutionContext,
    into output: inout [UInt8]
  ) throws(Failure) {
    let (revision, record) = try find(get, &context.work)
    let point = get.revision == .zero ? nil : ReadPoint(revision: get.revision)
    let entry = inlineEntry(record, at: point, &context, &output)
    appendValue(entry, at: revision, to: &output)
  }

  func run(
    _ requested: RangeQuery,
    _ context: inout ExecutionContext,
    into output: inout [UInt8]
  ) throws(Failure) {
    guard context.results != nil || context.allowance.canScan else {
      throw Failure(.tooManyOperations)
    }
    let view = try view(of: requested)
    guard context.results != nil, !view.needsNoScan(for: requested) else {
      read(requested, view, &context.allowance, &context.work, into: &output)
      return
    }
    let start = output.count
    if appendCompletePage(requested, view, &context, to: &output) { return }
    output.removeSubrange(start...)
    // Don't read more pages only to discard them.
    context.results?.inlineByteLimit = 0
    let revision = view.revision
    let point = view.isLatest ? nil : ReadPoint(revision: revision, changeCount: view.changeCount)
    beginDeferredReply(at: point, &context, &output)
    Reply.page(Page(revision: revision, count: 0, next: nil, entries: [])).encode(into: &output)
  }

  /// Appends a range's first page, and returns whether it fits and holds the entire result.
  private func appendCompletePage(
    _ requested: RangeQuery,
    _ view: KeyspaceView,
    _ context: inout ExecutionContext,
    to output: inout [UInt8]
  ) -> Bool {
    let start = output.count
    let capacity = context.inlineCapacity(of: output)
    guard capacity > 0, context.allowance.canScan else { return false }
    var query = requested
    query.byteLimit = UInt32(clamping: capacity)
    let page = read(query, view, &context.allowance, &context.work, into: &output)
    let isAtLimit = !query.countOnly && query.limit > 0 && page.count == query.limit
    guard page.isLast || isAtLimit, output.count - start <= capacity else { return false }
    guard context.etcd != nil, !page.isLast || query.filter != nil else { return true }
    guard view.isLatest else { return false }
    let totalCount = keyspace.tree.liveCount(from: query.range.start.span, to: query.range.end)
    ReplyWriter.setCount(totalCount, ofPageAt: start, in: &output)
    return true
  }

  /// Returns `record` if it fits in the reply, and otherwise begins a deferred reply.
  func inlineEntry(
    _ record: KeyRecord?,
    at point: ReadPoint? = nil,
    _ context: inout ExecutionContext,
    _ output: inout [UInt8]
  ) -> KeyRecord? {
    guard let record else { return nil }
    guard record.encodedByteCount(withValue: true) > context.inlineCapacity(of: output) else {
      return record
    }
    beginDeferredReply(at: point, &context, &output)
    return nil
  }

  /// Begins a reply that refers to `point`, or to the current step if it is `nil`.
  ///
  /// The caller must then append the operation's reply without any entries.
  func beginDeferredReply(
    at point: ReadPoint?,
    _ context: inout ExecutionContext,
    _ output: inout [UInt8]
  ) {
    guard var results = context.results.take() else {
      preconditionFailure("only a complete transaction defers results")
    }
    defer { context.results = results }
    // No superseded version applies to a point in the history.
    var firstSuperseded = UInt32.max
    if point == nil {
      results.changeCount = UInt64(keyspace.transactionChanges.count)
      results.replacedCount = keyspace.replacedRecords.count
      results.savedChanges = []
      firstSuperseded = results.supersededCount
    }
    let target = point ?? ReadPoint(revision: revision, changeCount: results.changeCount)
    results.oldestRevision = min(results.oldestRevision ?? target.revision, target.revision)
    DeferredReply.begin(at: target, firstSuperseded: firstSuperseded, in: &output)
  }

  /// Saves the versions that the last step replaced and that a deferred result may include.
  func saveSupersededVersions(_ context: inout ExecutionContext) {
    guard context.results?.changeCount ?? 0 > 0, var results = context.results.take() else {
      return
    }
    defer { context.results = results }
    for record in keyspace.replacedRecords[results.replacedCount...] {
      let index = record.position - keyspace.transactionChanges.lowerBound
      let key = record.key
      guard index < results.changeCount, results.savedChanges.insert(index).inserted,
        permits(.read(KeyRange(from: key, to: key + [0])), context.caller.principal)
      else { continue }
      let entry = KeyValue(
        key: key,
        value: record.isTombstone ? [] : record.value,
        revisions: (record.created, record.modified),
        version: record.isTombstone ? 0 : record.version,
        lease: record.lease.rawValue
      )
      SupersededVersion(changeIndex: index, entry: entry).encode(into: &results.supersededBytes)
      results.supersededCount += 1
      context.work.charge(bytes: 4 * WorkBudget.keyCost + record.byteCount)
    }
    results.replacedCount = keyspace.replacedRecords.count
  }
}
