import RoostBase
import RoostCodec
import RoostWire

/// Submits a batch's queries a few at a time and collects their results.
struct QueryScheduler: Sendable {
  /// The queries that one attempt needs.
  struct Round: Sendable {
    /// The queries that haven't been submitted yet.
    var queries: ArraySlice<RedisQuery> = []
    /// The revision at which to read keys, or 0 for the latest.
    var revision = Revision.zero
    var retryTimeout = Duration.zero
    /// The limit on the total size of the batch's results.
    var maxResultBytes = 0
  }

  /// Whether queries read this node's state, so that only a commit shows their results are current.
  var isSpeculative = false
  private(set) var results: [RedisQuery: RedisQueryResult] = [:]
  private(set) var failure: RedisError?
  /// Whether a result is stale, which requires restarting the batch.
  private(set) var isStale = false
  /// The highest revision at which a key or range was read, or 0 if none was.
  private(set) var newestRevision = Revision.zero
  private(set) var nextCorrelationID: UInt64
  /// The results of the subscriptions, which outlive a restart because their watches are running.
  private var subscriptions: [(query: RedisQuery, watchID: UInt64)] = []
  private var round = Round()
  /// The queries awaiting a reply from the node, keyed by correlation ID.
  private var inFlightQueries: [UInt64: PendingRedisQuery] = [:]
  /// The total weight of the queries that have been submitted but haven't completed.
  private var activeWeight = 0
  /// The listing whose latest page is being filtered.
  private var filteringQuery: PendingRedisQuery?
  private var resultByteCount = 0
  /// The size of the names that the active listing has collected.
  private var listingByteCount = 0
  /// The number of names in the results of listings.
  private var nameCount = 0

  init(firstCorrelationID: UInt64) { nextCorrelationID = firstCorrelationID }

  var isIdle: Bool { activeWeight == 0 }
  var hasPageToFilter: Bool { filteringQuery != nil }
  var heldByteCount: Int {
    resultByteCount + listingByteCount + 192 * results.count + 32 * nameCount
      + (filteringQuery?.pageByteCount ?? 0)
  }
  var startedWatches: [UInt64] { subscriptions.map(\.watchID) }

  mutating func allocateCorrelationID() -> UInt64 {
    defer { nextCorrelationID += 1 }
    return nextCorrelationID
  }

  mutating func discardReads() {
    results = [:]
    for (query, watchID) in subscriptions { results[query] = .watchID(watchID) }
    resultByteCount = 0
    nameCount = 0
    failure = nil
    isStale = false
    isSpeculative = false
    newestRevision = .zero
  }

  mutating func submit(_ round: Round, _ budget: inout WorkBudget, _ output: inout CodecOutput) {
    self.round = round
    submitQueuedQueries(&budget, &output)
  }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to correlationID: UInt64,
    _ budget: inout WorkBudget,
    _ output: inout CodecOutput
  ) {
    guard var pending = inFlightQueries.removeValue(forKey: correlationID) else { return }
    let progress = pending.handleReply(reply, to: correlationID, &budget)
    handle(progress, of: pending, &budget, &output)
  }

  /// Filters the latest page of a listing until it is done or the budget is exhausted.
  mutating func filterPage(_ budget: inout WorkBudget, _ output: inout CodecOutput) {
    guard var pending = filteringQuery.take() else { return }
    let progress = pending.filterPage(&budget)
    listingByteCount = pending.heldByteCount
    handle(progress, of: pending, &budget, &output)
  }

  private mutating func handle(
    _ progress: PendingRedisQuery.Progress,
    of pending: PendingRedisQuery,
    _ budget: inout WorkBudget,
    _ output: inout CodecOutput
  ) {
    switch progress {
    case .needsFiltering:
      filteringQuery = pending
      return
    case .needsNextPage: return send(pending, &budget, &output)
    case .completed(let result): store(result, of: pending.query, &budget, &output)
    case .stale: isStale = true
    case .failed(let error): failure = error
    }
    listingByteCount = 0
    activeWeight -= pending.query.weight
    // Even an empty slice keeps its array allocated.
    if failure != nil || round.queries.isEmpty { round.queries = [] }
    submitQueuedQueries(&budget, &output)
  }

  private mutating func store(
    _ result: RedisQueryResult,
    of query: RedisQuery,
    _ budget: inout WorkBudget,
    _ output: inout CodecOutput
  ) {
    if case .watchID(let watchID) = result { subscriptions.append((query, watchID)) }
    guard failure == nil else { return }
    if case .key(let revision, _) = result { newestRevision = max(newestRevision, revision) }
    let previous = results.updateValue(result, forKey: query)
    resultByteCount += result.byteCount - (previous?.byteCount ?? -query.byteCount)
    guard resultByteCount <= round.maxResultBytes else {
      failure = .readLimitExceeded
      return
    }
    // Check the TTL of a fetched key so that clients never see an expired key. Expired keys are
    // deleted through the Raft log, and the batch retries its reads until that has happened.
    switch result {
    case .key(_, let entry?)
    where entry.lease != 0 && results[.remainingTTL(lease: entry.lease)] == nil:
      start(.remainingTTL(lease: entry.lease), &budget, &output)
    case .milliseconds(0): isStale = true
    case .range(let read):
      newestRevision = max(newestRevision, read.revision)
      if case .aggregate(_, let names, _) = read.names { nameCount += names.count }
    default: break
    }
  }

  private mutating func submitQueuedQueries(
    _ budget: inout WorkBudget,
    _ output: inout CodecOutput
  ) {
    while let query = round.queries.first, activeWeight + query.weight <= RedisQuery.maxWeight {
      round.queries.removeFirst()
      start(query, &budget, &output)
    }
  }

  private mutating func start(
    _ query: RedisQuery,
    _ budget: inout WorkBudget,
    _ output: inout CodecOutput
  ) {
    activeWeight += query.weight
    send(PendingRedisQuery(query, at: round.revision, isLocal: isSpeculative), &budget, &output)
  }

  private mutating func send(
    _ pending: PendingRedisQuery,
    _ budget: inout WorkBudget,
    _ output: inout CodecOutput
  ) {
    let correlationID = allocateCorrelationID()
    budget.charge(requests: 1)
    budget.charge(bytes: pending.query.byteCount)
    pending.submit(as: correlationID, retryTimeout: round.retryTimeout, &output)
    inFlightQueries[correlationID] = pending
  }
}
