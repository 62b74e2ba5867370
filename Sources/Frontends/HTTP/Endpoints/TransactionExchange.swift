import RoostBase
import RoostCodec
import RoostReports
import RoostWire

/// Runs a transaction and sends its results, reading deferred ones as the client receives them.
struct TransactionExchange: HTTPExchange {
  private static let pageByteLimit: UInt32 = 256 << 10

  private enum Step: Int { case command, query, page }

  private let transaction: TransactionOperation
  private let stepCount: Int
  /// The reply whose results are being streamed.
  private var reply: TransactionReply?
  private var nextResult = 0
  /// The reader of the result before ``nextResult``, if that result is deferred and unfinished.
  private var reader: DeferredReader?
  /// Whether the list that ``reader`` is reading has any entries so far.
  private var hasListedEntry = false
  private var isAwaitingPage = false
  private(set) var heldByteCount = 0

  init(_ transaction: TransactionOperation, stepCount: Int) {
    self.transaction = transaction
    self.stepCount = stepCount
  }

  var hasPendingWork: Bool { reply != nil && !isAwaitingPage }

  func begin(_ scope: inout HTTPScope) throws(HTTPError) {
    scope.context.budget.charge(keys: stepCount)
    // Only the log can return the original response to a retry.
    guard transaction.isReadOnly, scope.head.idempotencyKey == nil else {
      return try submitCommand(&scope)
    }
    scope.submit(.transaction(transaction), .linearizable, step: Step.query.rawValue)
  }

  private func submitCommand(_ scope: inout HTTPScope) throws(HTTPError) {
    let command = Command.operation(.transaction(transaction))
    scope.submit(command, as: try scope.identity(), step: Step.command.rawValue)
  }

  mutating func handleReply(
    _ bytes: borrowing Span<UInt8>,
    to step: Int,
    _ scope: inout HTTPScope
  ) throws(HTTPError) {
    guard step != Step.page.rawValue else {
      // The status has been sent, so a truncated response is the only way to report an error.
      guard case .page(let page)? = try? Reply(decodingAll: bytes) else { return scope.abort() }
      send(page, &scope)
      return try resume(&scope)
    }
    if step == Step.query.rawValue, (try? Failure(decodingAll: bytes))?.code == .tooManyOperations {
      return try submitCommand(&scope)
    }
    let decoded = try Reply(bytes)
    guard case .transaction(let result) = decoded else { throw .unexpectedReply }
    guard decoded.hasDeferredResults else {
      return scope.respond(HTTPResponse(json: TransactionEndpoint.json(result)))
    }
    // Small entries take several times their encoding.
    reply = result
    heldByteCount = 3 * bytes.count
    scope.timerDeadline = .distantFuture
    scope.beginJSONStream()
    send(#"{"succeeded":\#(result.succeeded),"revision":\#(result.revision),"results":["#, &scope)
    try resume(&scope)
  }

  mutating func resume(_ scope: inout HTTPScope) throws(HTTPError) {
    while let reply, !isAwaitingPage, scope.canProduce {
      scope.context.budget.charge(requests: 1)
      if var query = reader?.nextQuery {
        query.byteLimit = Self.pageByteLimit
        // A follower can receive the reply before it has applied the transaction.
        let level: ReadLevel =
          scope.context.node.revision < reply.revision ? .linearizable : .serializable
        scope.submit(.range(query), level, step: Step.page.rawValue)
        isAwaitingPage = true
      } else if nextResult < reply.results.count {
        beginNextResult(of: reply, &scope)
      } else {
        self.reply = nil
        scope.send(encodedJSON: Array("]}\n".utf8))
        scope.endJSONStream()
      }
    }
  }

  private mutating func beginNextResult(of reply: TransactionReply, _ scope: inout HTTPScope) {
    let index = nextResult
    let separator = nextResult == 0 ? "" : ","
    nextResult += 1
    guard case .deferred(let deferred) = reply.results[index] else {
      let json = TransactionEndpoint.json(reply.results[index])
      scope.context.budget.charge(jsonBytes: reply.results[index].encoded().count)
      return scope.send(json: HTTPBody(prefix: separator, json, suffix: ""))
    }
    let operation = (reply.succeeded ? transaction.then : transaction.otherwise)[index]
    scope.context.budget.charge(keys: reply.superseded.count)
    reader = DeferredReader(operation, deferred, superseded: reply.superseded)
    hasListedEntry = false
    send(separator + (isListing ? #"{"keys":["# : "{"), &scope)
  }

  /// Whether the current result is a list instead of a single entry.
  private var isListing: Bool {
    if case .page? = reply?.results[nextResult - 1].summary { true } else { false }
  }

  private mutating func send(_ page: Page, _ scope: inout HTTPScope) {
    isAwaitingPage = false
    for entry in reader?.advance(past: page) ?? [] {
      scope.context.budget.charge(requests: 2)
      let prefix = !isListing ? #""entry":"# : hasListedEntry ? "," : ""
      scope.send(json: HTTPBody(prefix: prefix, entry.json, suffix: ""))
      hasListedEntry = true
    }
    if reader?.nextQuery == nil { send(isListing ? "]}" : "}", &scope) }
  }

  private func send(_ text: String, _ scope: inout HTTPScope) {
    scope.send(json: HTTPBody(Array(text.utf8)))
  }
}
