import RoostBase
import RoostWire

/// An operation in a transaction, corresponding to etcd's `RequestOp` message.
indirect enum EtcdOperation: Sendable {
  case range(RangeRequest)
  case put(PutRequest)
  case delete(DeleteRangeRequest)
  case transaction(TxnRequest)

  /// Decodes a `RequestOp`, or returns `nil` if it contains no operation.
  static func decode(_ input: inout Span<UInt8>, depth: Int) throws(WireError) -> EtcdOperation? {
    var operation: EtcdOperation?
    while let (fieldNumber, wireType) = try input.readTag() {
      switch fieldNumber {
      case 1:
        operation = .range(
          try input.readMessage(wireType) { (nested) throws(WireError) in
            try RangeRequest(decoding: &nested)
          }
        )
      case 2:
        operation = .put(
          try input.readMessage(wireType) { (nested) throws(WireError) in
            try PutRequest(decoding: &nested)
          }
        )
      case 3:
        operation = .delete(
          try input.readMessage(wireType) { (nested) throws(WireError) in
            try DeleteRangeRequest(decoding: &nested)
          }
        )
      case 4:
        guard depth < CommandLimits.nestingDepth else {
          throw .tooLarge(field: "nesting", byteCount: UInt64(depth), limit: depth)
        }
        operation = .transaction(
          try input.readMessage(wireType) { (nested) throws(WireError) in
            try TxnRequest(decoding: &nested, depth: depth + 1)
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
  /// The maximum number of comparisons, and of operations in each branch.
  private static let maxOperations = 128

  var compares: [EtcdCompare] = []
  var success: [EtcdOperation] = []
  var failure: [EtcdOperation] = []

  init(decoding input: inout Span<UInt8>, depth: Int = 1) throws(WireError) {
    while let (fieldNumber, wireType) = try input.readTag() {
      switch fieldNumber {
      case 1:
        compares.append(
          try input.readMessage(wireType) { (nested) throws(WireError) in
            try EtcdCompare(decoding: &nested)
          }
        )
      case 2, 3:
        let operation = try input.readMessage(wireType) { (nested) throws(WireError) in
          try EtcdOperation.decode(&nested, depth: depth)
        }
        guard let operation else { throw .invalid("transaction operation") }
        if fieldNumber == 2 { success.append(operation) } else { failure.append(operation) }
      default: try input.skip(wireType)
      }
    }
  }

  /// The equivalent native transaction.
  var transaction: TransactionOperation {
    get throws(EtcdError) {
      guard max(compares.count, success.count, failure.count) <= Self.maxOperations else {
        throw .tooManyOperations
      }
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
        if let query = try RangeReader(request).nextOperation { operations.append(query) }
      case .put(let request): operations.append(try request.operation)
      case .delete(let request):
        if let deletion = try request.operation { operations.append(deletion) }
      case .transaction(let request): operations.append(.transaction(try request.transaction))
      }
    }
    return operations
  }

  /// Returns the keys that the operations put and delete, or throws if a put overlaps another
  /// write.
  @discardableResult
  static func checkForDuplicateKeys(
    _ requests: [EtcdOperation]
  ) throws(EtcdError) -> (puts: Set<[UInt8]>, deletions: [EtcdKeys]) {
    var puts: Set<[UInt8]> = []
    var deletions: [EtcdKeys] = []
    for operation in requests {
      var (newPuts, newDeletions): (Set<[UInt8]>, [EtcdKeys]) = ([], [])
      switch operation {
      case .range: continue
      case .put(let request): newPuts = [request.key]
      case .delete(let request): newDeletions = [try request.keys]
      case .transaction(let request):
        // Only one branch runs, so both may write the same key.
        let (success, failure) = (
          try checkForDuplicateKeys(request.success), try checkForDuplicateKeys(request.failure)
        )
        newPuts = success.puts.union(failure.puts)
        newDeletions = success.deletions + failure.deletions
      }
      let hasOverlap =
        !puts.isDisjoint(with: newPuts)
        || deletions.contains { range in newPuts.contains { range.contains($0) } }
        || newDeletions.contains { range in puts.contains { range.contains($0) } }
      guard !hasOverlap else { throw .duplicateKey }
      puts.formUnion(newPuts)
      deletions += newDeletions
    }
    return (puts, deletions)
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
      case .none: return try compares(forKeysIn: KeyRange(from: [0], to: [0]))
      }
      switch target {
      case .version: return compare(operand) { .version(key: key, $0) }
      case .lease: return compare(lease: operand) { .lease(key: key, $0) }
      case .created: return compare(revision: operand) { .created(key: key, $0) }
      case .modified: return compare(revision: operand) { .modified(key: key, $0) }
      case .value:
        guard value.count <= CommandLimits.valueByteCount else { throw .tooLarge }
        // In etcd, a value comparison always fails if the key doesn't exist.
        return [
          Compare(.exists(key: key, true)), Compare(.value(key: key, value), relation),
        ]
      }
    }
  }

  /// Returns native comparisons that must hold for every key in `range`.
  private func compares(forKeysIn range: KeyRange) throws(EtcdError) -> [Compare] {
    switch target {
    case .version: return compare(operand) { .allKeys(range, .version($0)) }
    case .lease: return compare(lease: operand) { .allKeys(range, .lease($0)) }
    case .created: return compare(revision: operand) { .allKeys(range, .created($0)) }
    case .modified: return compare(revision: operand) { .allKeys(range, .modified($0)) }
    case .value:
      guard value.count <= CommandLimits.valueByteCount else { throw .tooLarge }
      return [Compare(.allKeys(range, .value(value)), relation)]
    }
  }

  /// Translates an integer comparison.
  ///
  /// Stored values are never negative, so a comparison with a negative operand is either always
  /// true or always false.
  private func compare(_ operand: Int64, _ subject: (UInt64) -> Compare.Subject) -> [Compare] {
    guard operand < 0 else { return [Compare(subject(UInt64(operand)), relation)] }
    return relation == .greater || relation == .notEqual
      ? [] : [Compare(subject(0), .less)]
  }

  /// Compares lease IDs, which can be negative and are stored as their bit patterns.
  private func compare(lease: Int64, _ subject: (UInt64) -> Compare.Subject) -> [Compare] {
    guard relation == .equal || relation == .notEqual else { return compare(lease, subject) }
    return [Compare(subject(UInt64(bitPattern: lease)), relation)]
  }

  /// Translates a revision comparison from etcd's numbering.
  ///
  /// Revision 1 is a special case because no key has it: in etcd, missing keys have revision 0, and
  /// existing keys have 2 or higher.
  private func compare(
    revision: Int64,
    _ subject: (UInt64) -> Compare.Subject
  ) -> [Compare] {
    guard revision == 1 else { return compare(revision > 1 ? revision - 1 : revision, subject) }
    return switch relation {
    case .equal: [Compare(subject(0), .less)]
    case .notEqual: []
    case .greater: [Compare(subject(0), .greater)]
    default: [Compare(subject(0), .equal)]
    }
  }
}

/// Implements the `Txn` RPC.
struct TransactionCall: EtcdCall {
  private var request: TxnRequest?
  private var result: TransactionReply?
  /// One reader for each range operation that the transaction executed, in response order.
  ///
  /// The readers fetch any pages that didn't fit in the transaction's reply.
  private var readers: [RangeReader] = []
  private var readerIndex = 0

  var heldByteCount: Int { readers.reduce(0) { $0 + $1.byteCount } }

  mutating func handle(
    message: borrowing Span<UInt8>,
    _ turn: inout EtcdTurn
  ) throws(EtcdError) {
    let request: TxnRequest
    var input = message.extracting(...)
    do throws(WireError) {
      request = try TxnRequest(decoding: &input)
    } catch {
      throw error.isTooLarge ? .tooManyOperations : EtcdError(error)
    }
    let transaction = try request.transaction
    try TxnRequest.checkForDuplicateKeys(request.success)
    try TxnRequest.checkForDuplicateKeys(request.failure)
    self.request = request
    turn.submit(.operation(.transaction(transaction)))
  }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ turn: inout EtcdTurn
  ) throws(EtcdError) {
    let reply = try Reply(reply)
    if case .transaction(let result) = reply, self.result == nil, let request {
      self.result = result
      try createReaders(request, result)
    } else {
      // If a different command already used this request ID, the store returns that command's
      // cached reply. No readers exist in that case.
      guard readerIndex < readers.count else { throw .unexpectedReply }
      try readers[readerIndex].handle(reply)
      guard heldByteCount <= RangeReader.byteLimit else { throw .responseTooLarge }
    }
    while readerIndex < readers.count {
      if readers[readerIndex].requestNextPage(&turn) { return }
      readerIndex += 1
    }
    respond(&turn)
  }

  /// Creates a reader for each executed range operation.
  ///
  /// The operation's result becomes the reader's first page.
  private mutating func createReaders(
    _ request: TxnRequest,
    _ result: TransactionReply
  ) throws(EtcdError) {
    var results = result.results[...]
    for operation in result.succeeded ? request.success : request.failure {
      switch operation {
      case .range(let request):
        var reader = try RangeReader(request)
        if reader.nextOperation != nil, let page = results.popFirst() { try reader.handle(page) }
        readers.append(reader)
      case .transaction(let request):
        guard case .transaction(let result)? = results.popFirst() else { throw .unexpectedReply }
        try createReaders(request, result)
      case .put: _ = results.popFirst()
      case .delete(let request): if try request.operation != nil { _ = results.popFirst() }
      }
    }
  }

  private func respond(_ turn: inout EtcdTurn) {
    guard let request, let result else { return }
    let header = turn.header(result.revision)
    turn.respond { output in
      header.encode(into: &output)
      var readers = readers[...]
      Self.encode(request, result, &readers, into: &output)
    }
  }

  /// Appends the `TxnResponse` fields that follow the header.
  private static func encode(
    _ request: TxnRequest,
    _ result: TransactionReply,
    _ readers: inout ArraySlice<RangeReader>,
    into output: inout [UInt8]
  ) {
    output.append(field: 2, result.succeeded)
    var results = result.results[...]
    for operation in result.succeeded ? request.success : request.failure {
      output.append(message: 3) { output in
        encode(operation, at: result.revision, &results, &readers, into: &output)
      }
    }
  }

  /// Appends a `ResponseOp`, whose header contains only the revision.
  private static func encode(
    _ operation: EtcdOperation,
    at revision: Revision,
    _ results: inout ArraySlice<Reply>,
    _ readers: inout ArraySlice<RangeReader>,
    into output: inout [UInt8]
  ) {
    let header: (inout [UInt8]) -> Void = { nested in
      nested.append(message: 1) { $0.append(field: 3, revision.etcdRevision) }
    }
    switch operation {
    case .range:
      let reader = readers.popFirst()
      let initialReader = reader.flatMap { try? RangeReader($0.request) }
      if initialReader?.nextOperation != nil { _ = results.popFirst() }
      output.append(message: 1) { nested in
        header(&nested)
        reader?.encode(into: &nested)
      }
    case .put:
      let reply = results.popFirst() ?? .done
      output.append(message: 2) { nested in
        header(&nested)
        PutRequest.encode(reply, into: &nested)
      }
    case .delete(let request):
      let reply = (try? request.keys) == EtcdKeys.none ? .done : results.popFirst() ?? .done
      output.append(message: 3) { nested in
        header(&nested)
        DeleteRangeRequest.encode(reply, into: &nested)
      }
    case .transaction(let request):
      guard case .transaction(let result)? = results.popFirst() else { return }
      output.append(message: 4) { nested in
        header(&nested)
        encode(request, result, &readers, into: &nested)
      }
    }
  }
}
