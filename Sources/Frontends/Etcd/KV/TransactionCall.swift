import RoostBase
import RoostWire

/// One operation of a transaction, as a `RequestOp` has it.
indirect enum EtcdOperation: Sendable {
  case range(RangeRequest)
  case put(PutRequest)
  case delete(DeleteRangeRequest)
  case transaction(TxnRequest)

  /// Nil if the message names none.
  static func decode(_ input: inout Span<UInt8>, depth: Int) throws(WireError) -> EtcdOperation? {
    var operation: EtcdOperation?
    while let (number, wire) = try input.readField() {
      switch number {
      case 1:
        operation = .range(
          try input.readMessage(wire) { (part) throws(WireError) in
            try RangeRequest(decoding: &part)
          }
        )
      case 2:
        operation = .put(
          try input.readMessage(wire) { (part) throws(WireError) in
            try PutRequest(decoding: &part)
          }
        )
      case 3:
        operation = .delete(
          try input.readMessage(wire) { (part) throws(WireError) in
            try DeleteRangeRequest(decoding: &part)
          }
        )
      case 4:
        guard depth < CommandLimits.nestingDepth else {
          throw .tooLarge(what: "nesting", byteCount: UInt64(depth), limit: depth)
        }
        operation = .transaction(
          try input.readMessage(wire) { (part) throws(WireError) in
            try TxnRequest(decoding: &part, depth: depth + 1)
          }
        )
      default: try input.skip(wire)
      }
    }
    return operation
  }
}

/// A `TxnRequest`.
struct TxnRequest: Sendable {
  /// What a list may hold.
  private static let listLimit = 128

  var compares: [EtcdCompare] = []
  var success: [EtcdOperation] = []
  var failure: [EtcdOperation] = []

  init(decoding input: inout Span<UInt8>, depth: Int = 1) throws(WireError) {
    while let (number, wire) = try input.readField() {
      switch number {
      case 1:
        compares.append(
          try input.readMessage(wire) { (part) throws(WireError) in
            try EtcdCompare(decoding: &part)
          }
        )
      case 2, 3:
        let operation = try input.readMessage(wire) { (part) throws(WireError) in
          try EtcdOperation.decode(&part, depth: depth)
        }
        guard let operation else { throw .invalid("operation of a transaction") }
        if number == 2 { success.append(operation) } else { failure.append(operation) }
      default: try input.skip(wire)
      }
    }
  }

  /// The same as one command.
  var transaction: TransactionOperation {
    get throws(EtcdError) {
      guard max(compares.count, success.count, failure.count) <= Self.listLimit else {
        throw .tooManyOperations
      }
      var questions: [Compare] = []
      for compare in compares { questions += try compare.compares }
      return TransactionOperation(
        compares: questions,
        then: try Self.operations(success),
        otherwise: try Self.operations(failure)
      )
    }
  }

  private static func operations(_ list: [EtcdOperation]) throws(EtcdError) -> [Operation] {
    var operations: [Operation] = []
    for operation in list {
      switch operation {
      case .range(let request):
        if let question = try RangeReader(request).nextOperation { operations.append(question) }
      case .put(let request): operations.append(try request.operation)
      case .delete(let request):
        if let deletion = try request.operation { operations.append(deletion) }
      case .transaction(let request): operations.append(.transaction(try request.transaction))
      }
    }
    return operations
  }

  /// Refuses what writes one key twice: the keys that are put, and those that are deleted.
  @discardableResult
  static func check(
    _ list: [EtcdOperation]
  ) throws(EtcdError) -> (puts: Set<[UInt8]>, deletions: [EtcdKeys]) {
    var puts: Set<[UInt8]> = []
    var deletions: [EtcdKeys] = []
    for operation in list {
      var (newPuts, newDeletions): (Set<[UInt8]>, [EtcdKeys]) = ([], [])
      switch operation {
      case .range: continue
      case .put(let request): newPuts = [request.key]
      case .delete(let request): newDeletions = [try request.keys]
      case .transaction(let request):
        // One of the branches runs, so both may write the same.
        let (success, failure) = (try check(request.success), try check(request.failure))
        newPuts = success.puts.union(failure.puts)
        newDeletions = success.deletions + failure.deletions
      }
      let isTwice =
        !puts.isDisjoint(with: newPuts)
        || deletions.contains { range in newPuts.contains { range.contains($0) } }
        || newDeletions.contains { range in puts.contains { range.contains($0) } }
      guard !isTwice else { throw .duplicateKey }
      puts.formUnion(newPuts)
      deletions += newDeletions
    }
    return (puts, deletions)
  }
}

/// A `Compare`.
struct EtcdCompare: Sendable {
  private enum Target: UInt64 { case version, created, modified, value, lease }
  private static let relations: [Compare.Relation] = [.equal, .greater, .less, .notEqual]

  private var relation = Compare.Relation.equal
  private var target = Target.version
  private var key: [UInt8] = []
  private var end: [UInt8] = []
  private var number: Int64 = 0
  private var value: [UInt8] = []

  init(decoding input: inout Span<UInt8>) throws(WireError) {
    while let (field, wire) = try input.readField() {
      switch field {
      case 1:
        let result = try input.readNumber(wire)
        guard result < 4 else { throw .invalid("relation of a compare") }
        relation = Self.relations[Int(result)]
      case 2:
        guard let target = Target(rawValue: try input.readNumber(wire)) else {
          throw .invalid("target of a compare")
        }
        self.target = target
      case 3: key = try input.readFieldBytes(wire)
      case 4, 5, 6, 8: number = try input.readSigned(wire)
      case 7: value = try input.readFieldBytes(wire)
      case 64: end = try input.readFieldBytes(wire)
      default: try input.skip(wire)
      }
    }
  }

  /// The compares that together ask the same.
  var compares: [Compare] {
    get throws(EtcdError) {
      let key: [UInt8]
      switch try EtcdKeys(self.key, end: end) {
      case .one(let one): key = one
      case .range(let range): return try compares(ofAll: range)
      // A range without keys counts as one that is not there.
      case .none: return try compares(ofAll: KeyRange(from: [0], to: [0]))
      }
      switch target {
      case .version: return compare(number) { .version(key: key, $0) }
      case .lease: return compare(lease: number) { .lease(key: key, $0) }
      case .created: return compare(revision: number) { .created(key: key, $0) }
      case .modified: return compare(revision: number) { .modified(key: key, $0) }
      case .value:
        guard value.count <= CommandLimits.valueByteCount else { throw .tooLarge }
        // An absent key has no value, whatever it is compared with.
        return [
          Compare(.exists(key: key, true)), Compare(.value(key: key, value), relation),
        ]
      }
    }
  }

  /// The same of every key in a range.
  private func compares(ofAll range: KeyRange) throws(EtcdError) -> [Compare] {
    switch target {
    case .version: return compare(number) { .every(range, .version($0)) }
    case .lease: return compare(lease: number) { .every(range, .lease($0)) }
    case .created: return compare(revision: number) { .every(range, .created($0)) }
    case .modified: return compare(revision: number) { .every(range, .modified($0)) }
    case .value:
      guard value.count <= CommandLimits.valueByteCount else { throw .tooLarge }
      return [Compare(.every(range, .value(value)), relation)]
    }
  }

  /// Numbers are never below 0, so what is compared with less is known.
  private func compare(_ number: Int64, _ subject: (UInt64) -> Compare.Subject) -> [Compare] {
    guard number < 0 else { return [Compare(subject(UInt64(number)), relation)] }
    return relation == .greater || relation == .notEqual
      ? [] : [Compare(subject(0), .less)]
  }

  /// Compares lease IDs, which can be negative and are stored as their bit patterns.
  private func compare(lease: Int64, _ subject: (UInt64) -> Compare.Subject) -> [Compare] {
    guard relation == .equal || relation == .notEqual else { return compare(lease, subject) }
    return [Compare(subject(UInt64(bitPattern: lease)), relation)]
  }

  /// No key has etcd's revision 1, and an absent one has 0.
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

/// `Txn`.
struct TransactionCall: EtcdCall {
  private var request: TxnRequest?
  private var result: TransactionReply?
  /// The ranges of the answer, in their order; some are longer than one page.
  private var readers: [RangeReader] = []
  private var unfinished = 0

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
    try TxnRequest.check(request.success)
    try TxnRequest.check(request.failure)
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
      try collect(request, result)
    } else {
      // The cached reply to a different command arrives here before there are any readers.
      guard unfinished < readers.count else { throw .unexpectedReply }
      try readers[unfinished].handle(reply)
      guard heldByteCount <= RangeReader.byteLimit else { throw .responseTooLarge }
    }
    while unfinished < readers.count {
      if readers[unfinished].requestNextPage(&turn) { return }
      unfinished += 1
    }
    respond(&turn)
  }

  /// Takes the first page of each range from the result.
  private mutating func collect(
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
        try collect(request, result)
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

  /// Appends the fields of a `TxnResponse` behind its header.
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

  /// Appends a `ResponseOp`; headers within a transaction have nothing but the revision.
  private static func encode(
    _ operation: EtcdOperation,
    at revision: Revision,
    _ results: inout ArraySlice<Reply>,
    _ readers: inout ArraySlice<RangeReader>,
    into output: inout [UInt8]
  ) {
    let header: (inout [UInt8]) -> Void = { part in
      part.append(message: 1) { $0.append(field: 3, revision.inEtcd) }
    }
    switch operation {
    case .range:
      let reader = readers.popFirst()
      let beginning = reader.flatMap { try? RangeReader($0.request) }
      if beginning?.nextOperation != nil { _ = results.popFirst() }
      output.append(message: 1) { part in
        header(&part)
        reader?.encode(into: &part)
      }
    case .put:
      let reply = results.popFirst() ?? .done
      output.append(message: 2) { part in
        header(&part)
        PutRequest.encode(reply, into: &part)
      }
    case .delete(let request):
      let reply = (try? request.keys) == EtcdKeys.none ? .done : results.popFirst() ?? .done
      output.append(message: 3) { part in
        header(&part)
        DeleteRangeRequest.encode(reply, into: &part)
      }
    case .transaction(let request):
      guard case .transaction(let result)? = results.popFirst() else { return }
      output.append(message: 4) { part in
        header(&part)
        encode(request, result, &readers, into: &part)
      }
    }
  }
}
