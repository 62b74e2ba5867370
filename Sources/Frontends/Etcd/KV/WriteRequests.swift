import RoostBase
import RoostCodec
import RoostWire

/// The fields of an etcd `PutRequest` message, whose key and value are ranges of the message.
struct PutFields: Sendable {
  var key = 0..<0
  var value = 0..<0
  var lease: UInt64 = 0
  var wantsPrevious = false
  var ignoresValue = false
  var ignoresLease = false
}

extension PutFields {
  init(decoding input: inout Span<UInt8>) throws(WireError) {
    let end = input.count
    while let (fieldNumber, wireType) = try input.readTag() {
      switch fieldNumber {
      case 1: key = try input.readFieldRange(wireType, end: end)
      case 2: value = try input.readFieldRange(wireType, end: end)
      case 3: lease = try input.readUnsigned(wireType)
      case 4: wantsPrevious = try input.readUnsigned(wireType) != 0
      case 5: ignoresValue = try input.readUnsigned(wireType) != 0
      case 6: ignoresLease = try input.readUnsigned(wireType) != 0
      default: try input.skip(wireType)
      }
    }
  }

  /// The options of the equivalent native write, if the request is valid.
  var options: WriteOptions {
    get throws(EtcdError) {
      guard !key.isEmpty else { throw .emptyKey }
      guard !ignoresValue || value.isEmpty else { throw .valueProvided }
      guard !ignoresLease || lease == 0 else { throw .leaseProvided }
      guard key.count <= CommandLimits.keyByteCount, value.count <= CommandLimits.valueByteCount
      else { throw .tooLarge }
      var options = WriteOptions(wantsPrevious: wantsPrevious)
      options.lifetime = ignoresLease ? .keepExisting : lease == 0 ? .unbounded : .lease(lease)
      if ignoresValue || ignoresLease { options.condition = .present }
      return options
    }
  }
}

/// A decoded etcd `PutRequest` message that owns its key and value.
struct PutRequest: Sendable {
  let key: [UInt8]
  private let value: [UInt8]
  let fields: PutFields

  init(key: [UInt8], value: [UInt8], lease: UInt64) {
    self.key = key
    self.value = value
    fields = PutFields(key: key.indices, value: value.indices, lease: lease)
  }

  init(_ fields: PutFields, in message: borrowing Span<UInt8>) {
    key = message.extracting(fields.key).copied()
    value = message.extracting(fields.value).copied()
    self.fields = fields
  }

  var operation: Operation {
    get throws(EtcdError) {
      let options = try fields.options
      // Implement `ignore_value` as an empty append, which keeps the value but updates the lease.
      return fields.ignoresValue
        ? .update(Update(key: key, .append([]), options: options))
        : .put(Put(key: key, value: value, options: options))
    }
  }
}

/// A decoded etcd `DeleteRangeRequest` message.
struct DeleteRangeRequest: Sendable {
  var key: [UInt8] = []
  var end: [UInt8] = []
  var wantsPrevious = false

  init(decoding input: inout Span<UInt8>) throws(WireError) {
    while let (fieldNumber, wireType) = try input.readTag() {
      switch fieldNumber {
      case 1: key = try input.readFieldBytes(wireType)
      case 2: end = try input.readFieldBytes(wireType)
      case 3: wantsPrevious = try input.readUnsigned(wireType) != 0
      default: try input.skip(wireType)
      }
    }
  }

  var keys: EtcdKeys { get throws(EtcdError) { try EtcdKeys(key, end: end) } }

  /// The equivalent native operation.
  var operation: Operation {
    get throws(EtcdError) {
      switch try keys {
      case .single(let key):
        .delete(Delete(key: key, options: WriteOptions(wantsPrevious: wantsPrevious)))
      case .range(let range): .deleteRange(DeleteRange(range, wantsPrevious: wantsPrevious))
      case .none: .deleteRange(DeleteRange(KeyRange(from: key, to: key)))
      }
    }
  }

  /// Appends the `DeleteRangeResponse` fields that follow the header.
  static func encode(_ reply: Reply, into output: inout [UInt8]) {
    guard case .deleted(let deleted) = reply else { return }
    output.append(field: 2, deleted.count)
    for entry in deleted.previous { entry.encodeForEtcd(field: 3, into: &output) }
  }
}

/// The `Put` and `Compact` RPCs.
enum WriteCalls {
  static let put = UnaryCall { (message, scope) throws(EtcdError) in
    let fields = try EtcdError.decoding(message, PutFields.init(decoding:))
    let options = try fields.options
    guard !fields.wantsPrevious || scope.acquire(.write) else { return }
    guard !fields.ignoresValue else {
      return scope.submit(.operation(try PutRequest(fields, in: message).operation))
    }
    let correlationID = scope.correlationID(0)
    let timeout = scope.retryTimeout
    scope.output.appendWrite(correlationID: correlationID, retryTimeout: timeout) { body in
      body.append(CommandKind.put.rawValue)
      let key = message.extracting(fields.key)
      Put.encode(key: key, value: message.extracting(fields.value), options, into: &body)
    }
  } onReply: { (reply, scope) throws(EtcdError) in
    guard case .written(let result) = try Reply(reply) else { throw .unexpectedReply }
    scope.respondWithHeader(at: result.revision) { output in
      result.previous?.encodeForEtcd(field: 2, into: &output)
    }
  }

  static let compact = AppliedWriteCall { (fields) throws(EtcdError) in
    let revision = fields.signed(1)
    guard revision > 0 else { throw .compacted }
    return .compactOnce(Revision(UInt64(revision)))
  }
}

/// Implements the `DeleteRange` RPC.
struct DeleteRangeCall: EtcdCall {
  /// The request, if it asks for `prev_kvs` and therefore runs as a transaction.
  private var request: DeleteRangeRequest?
  private var response: TransactionResponse?

  var heldByteCount: Int { response?.heldByteCount ?? 0 }

  mutating func handle(
    message: borrowing Span<UInt8>,
    _ scope: inout EtcdScope
  ) throws(EtcdError) {
    let request = try EtcdError.decoding(message, DeleteRangeRequest.init(decoding:))
    let operation = try request.operation
    guard request.wantsPrevious else { return scope.submit(.operation(operation)) }
    guard scope.acquire(.write) else { return }
    self.request = request
    var transaction = TransactionOperation(then: [operation])
    transaction.mode = .etcd
    scope.submit(.operation(.transaction(transaction)))
  }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ scope: inout EtcdScope
  ) throws(EtcdError) {
    guard response == nil else {
      try response?.handleReply(reply, to: step, &scope)
      return
    }
    let reply = try Reply(reply)
    if let request = request.take(), case .transaction(let result) = reply {
      response = try TransactionResponse(request, result, &scope)
      return try resume(&scope)
    }
    guard case .deleted(let deleted) = reply else { throw .unexpectedReply }
    scope.respondWithHeader(at: deleted.revision) { DeleteRangeRequest.encode(reply, into: &$0) }
  }

  mutating func resume(_ scope: inout EtcdScope) throws(EtcdError) { try response?.resume(&scope) }
}
