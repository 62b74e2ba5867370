import RoostBase
import RoostCodec
import RoostWire

/// The number of comparisons and operations decoded in all branches of a transaction.
struct TransactionStepCounter {
  private(set) var count = 0

  mutating func increment() throws(WireError) {
    count += 1
    guard count <= TransactionSize.maxStepCount else { throw .transactionTooLarge }
  }
}

/// An operation in a transaction, corresponding to etcd's `RequestOp` message.
indirect enum EtcdOperation: Sendable {
  case range(RangeRequest)
  case put(PutRequest)
  case delete(DeleteRangeRequest)
  case transaction(TxnRequest)

  /// The field of `ResponseOp` that holds the operation's response.
  var responseField: Int {
    switch self {
    case .range: 1
    case .put: 2
    case .delete: 3
    case .transaction: 4
    }
  }

  /// Decodes a `RequestOp`, or returns `nil` if it contains no operation.
  static func decode(
    _ input: inout Span<UInt8>,
    depth: Int,
    _ steps: inout TransactionStepCounter
  ) throws(WireError) -> EtcdOperation? {
    var operation: EtcdOperation?
    while let (fieldNumber, wireType) = try input.readTag() {
      try steps.increment()
      switch fieldNumber {
      case 1:
        operation = .range(try input.readMessage(wireType, RangeRequest.init(decoding:)))
      case 2:
        operation = .put(
          try input.readMessage(wireType) { (nested) throws(WireError) in
            var fields = nested.extracting(...)
            return PutRequest(try PutFields(decoding: &fields), in: nested)
          }
        )
      case 3:
        operation = .delete(try input.readMessage(wireType, DeleteRangeRequest.init(decoding:)))
      case 4:
        guard depth < CommandLimits.nestingDepth else {
          throw .tooLarge(field: "nesting", byteCount: UInt64(depth), limit: depth)
        }
        operation = .transaction(
          try input.readMessage(wireType, maxFieldCount: nil) { (nested) throws(WireError) in
            try TxnRequest(decoding: &nested, depth: depth + 1, &steps)
          }
        )
      default: try input.skip(wireType)
      }
    }
    return operation
  }
}

/// A decoded etcd `TxnRequest` message.
struct TxnRequest: Sendable {
  var compares: [EtcdCompare] = []
  var success: [EtcdOperation] = []
  var failure: [EtcdOperation] = []
  private var hasEmptyOperation = false

  init(
    decoding input: inout Span<UInt8>,
    depth: Int,
    _ steps: inout TransactionStepCounter
  ) throws(WireError) {
    while let (fieldNumber, wireType) = try input.readTag() {
      switch fieldNumber {
      case 1:
        try steps.increment()
        compares.append(try input.readMessage(wireType, EtcdCompare.init(decoding:)))
      case 2, 3:
        let operation = try input.readMessage(wireType) { (nested) throws(WireError) in
          try EtcdOperation.decode(&nested, depth: depth, &steps)
        }
        guard let operation else {
          hasEmptyOperation = true
          try steps.increment()
          continue
        }
        if fieldNumber == 2 { success.append(operation) } else { failure.append(operation) }
      default:
        try steps.increment()
        try input.skip(wireType)
      }
    }
  }

  /// The equivalent native transaction.
  var transaction: TransactionOperation {
    get throws(EtcdError) {
      // This is the error that etcd returns for an operation with no request.
      guard !hasEmptyOperation else { throw .keyNotFound }
      var nativeCompares: [Compare] = []
      for compare in compares { nativeCompares += try compare.compares }
      return TransactionOperation(
        compares: nativeCompares,
        then: try Self.operations(success),
        otherwise: try Self.operations(failure)
      )
    }
  }

  private static func operations(_ requests: [EtcdOperation]) throws(EtcdError) -> [Operation] {
    var operations: [Operation] = []
    for operation in requests {
      switch operation {
      case .range(let request):
        guard let read = try RangeReader(request).nextOperation else {
          preconditionFailure("a new range reader has no first read")
        }
        operations.append(read)
      case .put(let request): operations.append(try request.operation)
      case .delete(let request): operations.append(try request.operation)
      case .transaction(let request): operations.append(.transaction(try request.transaction))
      }
    }
    return operations
  }

  /// Whether the transaction consists of ranges that all ask for a serializable read.
  ///
  /// Unlike in etcd, a transaction with only comparisons is linearizable.
  var isSerializable: Bool {
    let operations = success + failure
    return !operations.isEmpty
      && operations.allSatisfy {
        if case .range(let range) = $0 { range.isSerializable } else { false }
      }
  }

  /// Whether the reply can contain stored keys or values.
  var returnsEntries: Bool {
    (success + failure).contains { operation in
      switch operation {
      case .range(let request): !request.countOnly
      case .put(let request): request.fields.wantsPrevious
      case .delete(let request): request.wantsPrevious
      case .transaction(let request): request.returnsEntries
      }
    }
  }
}

/// A decoded etcd `Compare` message.
struct EtcdCompare: Sendable {
  private enum Target: UInt64 { case version, created, modified, value, lease }
  private static let relations: [Compare.Relation] = [.equal, .greater, .less, .notEqual]

  private var relation = Compare.Relation.equal
  private var target = Target.version
  private var key: [UInt8] = []
  private var end: [UInt8] = []
  private var operand: Int64 = 0
  private var value: [UInt8] = []

  init(decoding input: inout Span<UInt8>) throws(WireError) {
    while let (field, wireType) = try input.readTag() {
      switch field {
      case 1:
        let result = try input.readUnsigned(wireType)
        guard result < 4 else { throw .invalid("comparison operator") }
        relation = Self.relations[Int(result)]
      case 2:
        guard let target = Target(rawValue: try input.readUnsigned(wireType)) else {
          throw .invalid("comparison target")
        }
        self.target = target
      case 3: key = try input.readFieldBytes(wireType)
      case 4, 5, 6, 8: operand = try input.readSigned(wireType)
      case 7: value = try input.readFieldBytes(wireType)
      case 64: end = try input.readFieldBytes(wireType)
      default: try input.skip(wireType)
      }
    }
  }

  /// The equivalent native comparisons, all of which must hold.
  var compares: [Compare] {
    get throws(EtcdError) {
      let key: [UInt8]
      switch try EtcdKeys(self.key, end: end) {
      case .single(let singleKey): key = singleKey
      case .range(let range): return try compares(forKeysIn: range)
      // An empty range compares like a missing key.
      case .none: return try compares(forKeysIn: KeyRange(from: self.key, to: self.key))
      }
      switch target {
      case .version: return compare(operand) { .version(key: key, $0) }
      case .lease: return compare(lease: operand) { .lease(key: key, $0) }
      case .created: return compare(operand) { .created(key: key, $0) }
      case .modified: return compare(operand) { .modified(key: key, $0) }
      case .value:
        guard value.count <= CommandLimits.valueByteCount else { throw .tooLarge }
        // In etcd, a value comparison always fails if the key doesn't exist. A native comparison
        // treats a missing key as empty, so use a range where that would make a difference.
        guard relation == .greater || relation == .equal && !value.isEmpty else {
          return try compares(forKeysIn: KeyRange(from: key, to: key + [0]))
        }
        return [Compare(.value(key: key, value), relation)]
      }
    }
  }

  /// Returns native comparisons that must hold for every key in `range`.
  private func compares(forKeysIn range: KeyRange) throws(EtcdError) -> [Compare] {
    switch target {
    case .version: return compare(operand) { .allKeys(range, .version($0)) }
    case .lease: return compare(lease: operand) { .allKeys(range, .lease($0)) }
    case .created: return compare(operand) { .allKeys(range, .created($0)) }
    case .modified: return compare(operand) { .allKeys(range, .modified($0)) }
    case .value:
      guard value.count <= CommandLimits.valueByteCount else { throw .tooLarge }
      return [Compare(.allKeys(range, .value(value)), relation)]
    }
  }

  /// Translates an integer comparison.
  ///
  /// Stored values are never negative, so a comparison with a negative operand is either always
  /// true or always false. It is still sent to the store, which checks the caller's permission.
  private func compare(_ operand: Int64, _ subject: (UInt64) -> Compare.Subject) -> [Compare] {
    guard operand < 0 else { return [Compare(subject(UInt64(operand)), relation)] }
    let holds = relation == .greater || relation == .notEqual
    return [Compare(subject(0), holds ? .greaterOrEqual : .less)]
  }

  /// Compares lease IDs, which can be negative and are stored as their bit patterns.
  private func compare(lease: Int64, _ subject: (UInt64) -> Compare.Subject) -> [Compare] {
    guard relation == .equal || relation == .notEqual else { return compare(lease, subject) }
    return [Compare(subject(UInt64(bitPattern: lease)), relation)]
  }
}

/// Implements the `Txn` RPC.
struct TransactionCall: EtcdCall {
  private var request: TxnRequest?
  /// The native transaction while it is running as a query.
  private var query: TransactionOperation?
  private var response: TransactionResponse?
  private var requestByteCount = 0

  var heldByteCount: Int { response?.heldByteCount ?? requestByteCount }

  mutating func handle(
    message: borrowing Span<UInt8>,
    _ scope: inout EtcdScope
  ) throws(EtcdError) {
    let request: TxnRequest
    var input = message.extracting(...)
    var steps = TransactionStepCounter()
    defer { scope.context.budget.charge(keys: steps.count + 4) }
    do throws(WireError) {
      request = try TxnRequest(decoding: &input, depth: 1, &steps)
    } catch {
      throw error.isTooLarge ? .tooManyOperations : EtcdError(error)
    }
    // A response keeps a reader and bounds for each range, so a long one needs a scarcer slot.
    let keyByteCount = min(message.count, 2 * CommandLimits.keyByteCount * steps.count)
    let slot: CallSlot = 1024 * steps.count + keyByteCount > 512 << 10 ? .collect : .write
    guard !request.returnsEntries || scope.acquire(slot) else { return }
    var transaction = try request.transaction
    transaction.mode = .etcd
    guard TransactionSize(transaction).violation == nil else { throw .tooManyOperations }
    try DuplicateKeyCheck.run(on: request)
    self.request = request
    requestByteCount = message.count + 256 * steps.count
    guard transaction.isReadOnly else {
      if let error = EtcdCalls.refusal(of: .put, needsLeader: false, scope.context) { throw error }
      return scope.submit(.operation(.transaction(transaction)))
    }
    query = transaction
    let level = request.isSerializable ? scope.localReadLevel : .linearizable
    scope.submit(.transaction(transaction), level)
  }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ scope: inout EtcdScope
  ) throws(EtcdError) {
    if let query = query.take(), (try? Failure(decodingAll: reply))?.code == .tooManyOperations {
      // A command can visit more keys, because it runs over several turns.
      return scope.submit(.operation(.transaction(query)))
    }
    guard let request = request.take() else {
      try response?.handleReply(reply, to: step, &scope)
      return
    }
    guard case .transaction(let result) = try Reply(reply) else { throw .unexpectedReply }
    response = try TransactionResponse(request, result, &scope)
    try resume(&scope)
  }

  mutating func resume(_ scope: inout EtcdScope) throws(EtcdError) { try response?.resume(&scope) }
}
