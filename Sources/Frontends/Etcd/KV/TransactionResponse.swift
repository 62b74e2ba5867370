import RoostBase
import RoostCodec
import RoostWire

/// Sends a transaction's response, reading deferred results as the client receives them.
///
/// ``DuplicateKeyCheck`` ensures that no key changes twice, so no version is ever superseded.
struct TransactionResponse: Sendable {
  private var writer = ResponseWriter()
  /// The revision that the transaction created, or `nil` if it changed nothing.
  private let writtenRevision: Revision?
  /// The store's revision as of the last operation that was appended.
  private var stepRevision: Revision

  var heldByteCount: Int { writer.heldByteCount }

  private init(_ result: TransactionReply, _ scope: inout EtcdScope) {
    let hasChanges = Reply.transaction(result).hasEffect
    writtenRevision = hasChanges ? result.revision : nil
    stepRevision = Revision(result.revision.rawValue - (hasChanges ? 1 : 0))
    writer.append(scope.header(result.revision).encode)
  }

  /// Creates a `TxnResponse`.
  init(
    _ request: TxnRequest,
    _ result: TransactionReply,
    _ scope: inout EtcdScope
  ) throws(EtcdError) {
    self.init(result, &scope)
    try append(request, result, &scope)
  }

  /// Creates the `DeleteRangeResponse` for a transaction that consists of one deletion.
  init(
    _ request: DeleteRangeRequest,
    _ result: TransactionReply,
    _ scope: inout EtcdScope
  ) throws(EtcdError) {
    guard let reply = result.results.first else { throw .unexpectedReply }
    self.init(result, &scope)
    try append(.delete(request), reply, &scope)
  }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ scope: inout EtcdScope
  ) throws(EtcdError) {
    do throws(EtcdError) {
      try writer.handleReply(reply, to: step, &scope)
    } catch {
      throw writtenRevision.map { error.afterWrite(at: $0) } ?? error
    }
  }

  mutating func resume(_ scope: inout EtcdScope) throws(EtcdError) {
    do throws(EtcdError) {
      try writer.resume(&scope)
    } catch {
      throw writtenRevision.map { error.afterWrite(at: $0) } ?? error
    }
  }

  /// Appends the `TxnResponse` fields that follow the header.
  private mutating func append(
    _ request: TxnRequest,
    _ result: TransactionReply,
    _ scope: inout EtcdScope
  ) throws(EtcdError) {
    writer.append { $0.append(field: 2, result.succeeded) }
    let operations = result.succeeded ? request.success : request.failure
    guard operations.count == result.results.count else { throw .unexpectedReply }
    for (operation, reply) in zip(operations, result.results) {
      scope.context.budget.charge(keys: 2)
      writer.beginMessage(field: 3)
      writer.beginMessage(field: operation.responseField)
      // As in etcd, the header has only the revision, and is empty for a nested transaction.
      let isNested = if case .transaction = operation { true } else { false }
      if !isNested, let writtenRevision, reply.hasEffect { stepRevision = writtenRevision }
      let revision = isNested ? 0 : stepRevision.rawValue
      writer.append { output in output.append(message: 1) { $0.append(field: 3, revision) } }
      try append(operation, reply, &scope)
      writer.endMessage()
      writer.endMessage()
    }
  }

  /// Appends the fields of an operation's response that follow the header.
  private mutating func append(
    _ operation: EtcdOperation,
    _ reply: Reply,
    _ scope: inout EtcdScope
  ) throws(EtcdError) {
    var previous = RangeRequest()
    var field = 0
    switch operation {
    case .range(let request):
      var reader = try RangeReader(request)
      try reader.handle(result: reply, &scope)
      return writer.append(reader)
    case .transaction(let request):
      guard case .transaction(let result) = reply else { throw .unexpectedReply }
      return try append(request, result, &scope)
    case .put(let request):
      if case .written(let result) = reply.summary, let entry = result.previous {
        writer.append { entry.encodeForEtcd(field: 2, into: &$0) }
      }
      previous.key = request.key
      field = 2
    case .delete(let request):
      writer.append { DeleteRangeRequest.encode(reply.summary, into: &$0) }
      previous.key = request.key
      previous.end = request.end
      field = 3
    }
    guard case .deferred = reply else { return }
    var reader = try RangeReader(previous, field: field, includesSummary: false)
    try reader.handle(result: reply, &scope)
    writer.append(reader)
  }
}
