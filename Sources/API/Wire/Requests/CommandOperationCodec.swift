package import RoostBase

extension Operation: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    var budget = TransactionDecodingBudget()
    try self.init(decoding: &input, with: .current, within: &budget)
  }

  /// Decodes an operation, charging any nested transaction steps to `budget`.
  init(
    decoding input: inout Span<UInt8>,
    with features: Features,
    within budget: inout TransactionDecodingBudget
  ) throws(WireError) {
    guard let kind = features.kind(try input.read()) else { throw .invalid("operation kind") }
    try self.init(kind, decoding: &input, with: features, within: &budget)
  }

  /// Decodes an operation whose kind byte has already been consumed.
  init(
    _ kind: CommandKind,
    decoding input: inout Span<UInt8>,
    with features: Features,
    within budget: inout TransactionDecodingBudget
  ) throws(WireError) {
    switch kind {
    case .put: self = .put(try Put(decoding: &input))
    case .delete: self = .delete(try Delete(decoding: &input))
    case .deleteRange: self = .deleteRange(try DeleteRange(decoding: &input))
    case .update: self = .update(try Update(decoding: &input))
    case .get: self = .get(try Get(decoding: &input))
    case .range: self = .range(try RangeQuery(decoding: &input))
    case .transaction:
      self = .transaction(try .init(decoding: &input, with: features, within: &budget))
    case .completeTransaction:
      guard budget.depth == CommandLimits.nestingDepth,
        let mode = TransactionOperation.Mode(rawValue: try input.read()), mode != .paged
      else { throw .invalid("transaction mode") }
      var transaction = try TransactionOperation(decoding: &input, with: features, within: &budget)
      transaction.mode = mode
      self = .transaction(transaction)
    case .enqueue: self = .enqueue(try Enqueue(decoding: &input))
    case .unlock: self = .unlock(try Fence(decoding: &input))
    default: throw .invalid("operation kind")
    }
  }

  package func encode(into output: inout [UInt8]) {
    output.append(kind.rawValue)
    switch self {
    case .put(let put): put.encode(into: &output)
    case .delete(let delete): delete.encode(into: &output)
    case .deleteRange(let delete): delete.encode(into: &output)
    case .update(let update): update.encode(into: &output)
    case .get(let get): get.encode(into: &output)
    case .range(let range): range.encode(into: &output)
    case .transaction(let transaction):
      if transaction.mode != .paged { output.append(transaction.mode.rawValue) }
      transaction.encode(into: &output)
    case .enqueue(let enqueue): enqueue.encode(into: &output)
    case .unlock(let fence): fence.encode(into: &output)
    }
  }

  var kind: CommandKind {
    switch self {
    case .put: .put
    case .delete: .delete
    case .deleteRange: .deleteRange
    case .update: .update
    case .get: .get
    case .range: .range
    case .transaction(let transaction):
      transaction.mode == .paged ? .transaction : .completeTransaction
    case .enqueue: .enqueue
    case .unlock: .unlock
    }
  }

  /// Returns the fences of the `unlock` operations that ran, given the reply to this operation.
  package func unlockedFences(in reply: Reply) -> [Fence] {
    switch (self, reply) {
    case (.unlock(let fence), .released): [fence]
    case (.transaction(let transaction), .transaction(let result)):
      zip(result.succeeded ? transaction.then : transaction.otherwise, result.results)
        .flatMap { $0.unlockedFences(in: $1) }
    default: []
    }
  }
}

/// Finds the fields of an encoded ``Put``, ``Delete``, or ``Update`` without decoding it.
///
///     offset  size  field
///     0       1     kind
///     1       1     flags       see ``WriteOptions``
///     2       2     key length
///     4       n     key
///     4+n     ...   a put's value or an update's change, and then the options
@usableFromInline package enum KeyCommandLayout {
  /// The raw value of ``CommandKind/put``, which other modules couldn't inline.
  @inlinable static var putKind: UInt8 { 1 }
  @inlinable static var flagsOffset: Int { 1 }
  @inlinable static var keyLengthOffset: Int { 2 }
  @inlinable static var keyOffset: Int { 4 }
  /// The first byte of an update's change if it appends.
  fileprivate static let appendTag: UInt8 = 3

  @inlinable package static func isPut(_ command: borrowing Span<UInt8>) -> Bool {
    !command.isEmpty && command[0] == putKind
  }

  /// Returns the command's flags, or 0 if it is truncated.
  @inlinable package static func flags(of command: borrowing Span<UInt8>) -> UInt8 {
    command.count > flagsOffset ? command[flagsOffset] : 0
  }

  /// Returns the position of the key, or `nil` if the command is truncated.
  @inlinable @inline(__always)
  package static func keyRange(in command: borrowing Span<UInt8>) -> Range<Int>? {
    guard command.count >= keyOffset else { return nil }
    let length = Int(command[keyLengthOffset]) | Int(command[keyLengthOffset + 1]) << 8
    return keyOffset + length <= command.count ? keyOffset..<(keyOffset + length) : nil
  }

  /// Returns whether an update appends to its key's value.
  package static func isAppend(_ update: borrowing Span<UInt8>) -> Bool {
    guard let end = keyRange(in: update)?.upperBound else { return false }
    return end < update.count && update[end] == appendTag
  }
}

extension Put: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    let flags = try input.read(UInt8.self)
    key = try input.readKey()
    value = try input.readValue()
    options = try WriteOptions(flags: flags, decoding: &input)
  }

  package func encode(into output: inout [UInt8]) {
    Self.encode(key: key.span, value: value.span, options, into: &output)
  }

  /// Appends a put whose key and value are borrowed.
  package static func encode(
    key: borrowing Span<UInt8>,
    value: borrowing Span<UInt8>,
    _ options: WriteOptions,
    into output: inout [UInt8]
  ) {
    output.append(options.flags)
    output.append(shortCount: key.count)
    output.append(contentsOf: key)
    output.append(littleEndian: UInt32(value.count))
    output.append(contentsOf: value)
    options.encodeFields(into: &output)
  }
}

extension Delete: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    let flags = try input.read(UInt8.self)
    guard flags & 14 == 0 else { throw .invalid("delete flags") }
    key = try input.readKey()
    options = try WriteOptions(flags: flags, decoding: &input)
  }

  package func encode(into output: inout [UInt8]) {
    output.append(options.flags)
    output.append(short: key)
    options.encodeFields(into: &output)
  }
}

extension DeleteRange: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    let flags = try input.read(UInt8.self)
    guard flags & ~0b101_0001 == 0 else { throw .invalid("delete flags") }
    range = try KeyRange(decoding: &input)
    let limit = try input.read(UInt32.self)
    guard flags & 64 != 0 || limit == 0 else { throw .invalid("delete limit") }
    self.limit = flags & 64 == 0 ? nil : limit
    wantsPrevious = flags & 1 != 0
    fence = flags & 16 == 0 ? nil : try Fence(decoding: &input)
  }

  package func encode(into output: inout [UInt8]) {
    let flags: UInt8 =
      (wantsPrevious ? 1 : 0) | (fence == nil ? 0 : 16) | (limit == nil ? 0 : 64)
    output.append(flags)
    range.encode(into: &output)
    output.append(littleEndian: limit ?? 0)
    fence?.encode(into: &output)
  }
}

extension Update: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    let flags = try input.read(UInt8.self)
    key = try input.readKey()
    switch try input.read(UInt8.self) {
    case 0: change = .add(try input.read())
    case 1: change = .min(try input.read())
    case 2: change = .max(try input.read())
    case KeyCommandLayout.appendTag: change = .append(try input.readValue())
    case 4:
      let cost = try input.read(Int64.self)
      let limit = try input.read(Int64.self)
      guard cost >= 0, limit >= 0 else { throw .invalid("reservation") }
      change = .reserve(cost: cost, limit: limit)
    default: throw .invalid("change")
    }
    options = try WriteOptions(flags: flags, decoding: &input)
  }

  package func encode(into output: inout [UInt8]) {
    output.append(options.flags)
    output.append(short: key)
    switch change {
    case .add(let operand): output.append(0, littleEndian: operand)
    case .min(let operand): output.append(1, littleEndian: operand)
    case .max(let operand): output.append(2, littleEndian: operand)
    case .append(let bytes):
      output.append(KeyCommandLayout.appendTag)
      output.append(prefixed: bytes)
    case .reserve(let cost, let limit):
      output.append(4)
      output.append(littleEndian: cost)
      output.append(littleEndian: limit)
    }
    options.encodeFields(into: &output)
  }
}

extension Get: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    key = try input.readKey()
    revision = try Revision(decoding: &input)
  }

  package func encode(into output: inout [UInt8]) {
    output.append(short: key)
    revision.encode(into: &output)
  }
}

extension RangeQuery: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    let flags = try input.read(UInt8.self)
    guard flags < (flags & 2 == 0 ? 32 : 64) else { throw .invalid("range flags") }
    range = try KeyRange(decoding: &input)
    revision = try Revision(decoding: &input)
    limit = try input.read()
    byteLimit = try input.read()
    isReverse = flags & 1 != 0
    keysOnly = flags & 2 != 0
    includesValueSizes = flags & 32 != 0
    countOnly = flags & 4 != 0
    filter = flags & 8 == 0 ? nil : try Filter(decoding: &input)
    changeCount = flags & 16 == 0 ? nil : try input.read(UInt64.self)
  }

  package func encode(into output: inout [UInt8]) {
    let flags: UInt8 =
      (isReverse ? 1 : 0) | (keysOnly ? 2 : 0) | (countOnly ? 4 : 0) | (filter == nil ? 0 : 8)
    output.append(flags | (changeCount == nil ? 0 : 16) | (includesValueSizes ? 32 : 0))
    range.encode(into: &output)
    revision.encode(into: &output)
    output.append(littleEndian: limit)
    output.append(littleEndian: byteLimit)
    filter?.encode(into: &output)
    if let changeCount { output.append(littleEndian: changeCount) }
  }
}

extension RangeQuery.Filter: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    let lowestModified = try Revision(decoding: &input)
    let highestModified = try Revision(decoding: &input)
    let lowestCreated = try Revision(decoding: &input)
    let highestCreated = try Revision(decoding: &input)
    guard lowestModified <= highestModified, lowestCreated <= highestCreated else {
      throw .invalid("filter")
    }
    modified = lowestModified...highestModified
    created = lowestCreated...highestCreated
  }

  package func encode(into output: inout [UInt8]) {
    modified.lowerBound.encode(into: &output)
    modified.upperBound.encode(into: &output)
    created.lowerBound.encode(into: &output)
    created.upperBound.encode(into: &output)
  }
}

/// The remaining nesting depth and step count allowed while decoding a transaction.
///
/// Without these limits, a small request could be expensive for every node to decode.
struct TransactionDecodingBudget {
  /// The number of additional nesting levels allowed.
  var depth = CommandLimits.nestingDepth
  private var remainingSteps = TransactionSize.maxStepCount

  /// Charges one comparison or operation to the budget shared by all branches.
  mutating func consumeStep() throws(WireError) {
    guard remainingSteps > 0 else { throw .transactionTooLarge }
    remainingSteps -= 1
  }
}

extension WireError {
  /// The error for a transaction that exceeds ``CommandLimits/maxTransactionSize``.
  package static var transactionTooLarge: WireError {
    let limit = CommandLimits.maxTransactionSize
    return .tooLarge(field: "transaction", byteCount: UInt64(limit) + 1, limit: limit)
  }
}

extension TransactionOperation {
  init(
    decoding input: inout Span<UInt8>,
    with features: Features,
    within budget: inout TransactionDecodingBudget
  ) throws(WireError) {
    guard budget.depth > 0 else { throw .invalid("nesting depth") }
    budget.depth -= 1
    // The count is untrusted, so grow the array as elements are decoded instead of reserving
    // capacity.
    var compares: [Compare] = []
    for _ in 0..<(try input.read(UInt16.self)) {
      try budget.consumeStep()
      compares.append(try Compare(decoding: &input))
    }
    self.compares = compares
    then = try Self.operations(decoding: &input, with: features, within: &budget)
    otherwise = try Self.operations(decoding: &input, with: features, within: &budget)
    budget.depth += 1
    if budget.depth == CommandLimits.nestingDepth, TransactionSize(self).violation != nil {
      throw .transactionTooLarge
    }
  }

  private static func operations(
    decoding input: inout Span<UInt8>,
    with features: Features,
    within budget: inout TransactionDecodingBudget
  ) throws(WireError) -> [Operation] {
    var operations: [Operation] = []
    for _ in 0..<(try input.read(UInt16.self)) {
      try budget.consumeStep()
      operations.append(try Operation(decoding: &input, with: features, within: &budget))
    }
    return operations
  }

  package func encode(into output: inout [UInt8]) {
    output.append(shortList: compares)
    output.append(shortList: then)
    output.append(shortList: otherwise)
  }
}

extension Compare: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    let subject = try input.read(UInt8.self)
    guard let relation = Relation(rawValue: try input.read()) else { throw .invalid("relation") }
    self.relation = relation
    switch subject {
    case 1: self.subject = .created(key: try input.readKey(), try input.read())
    case 2: self.subject = .modified(key: try input.readKey(), try input.read())
    case 3: self.subject = .version(key: try input.readKey(), try input.read())
    case 4: self.subject = .lease(key: try input.readKey(), try input.read())
    case 5: self.subject = .value(key: try input.readKey(), try input.readValue())
    case 6:
      let key = try input.readKey()
      switch try input.read(UInt64.self) {
      case 0: self.subject = .exists(key: key, false)
      case 1: self.subject = .exists(key: key, true)
      default: throw .invalid("existence")
      }
    case 7: self.subject = .count(try KeyRange(decoding: &input), try input.read())
    case 8: self.subject = .lockHeld(try Fence(decoding: &input))
    case 9:
      let range = try KeyRange(decoding: &input)
      self.subject = .allKeys(range, try Attribute(decoding: &input))
    case 10: self.subject = .changed(key: try input.readKey(), try input.read())
    default: throw .invalid("compare subject")
    }
  }

  package func encode(into output: inout [UInt8]) {
    output.append(subject.kind)
    output.append(relation.rawValue)
    switch subject {
    case .created(let key, let operand), .modified(let key, let operand),
      .version(let key, let operand), .lease(let key, let operand), .changed(let key, let operand):
      output.append(short: key)
      output.append(littleEndian: operand)
    case .value(let key, let value):
      output.append(short: key)
      output.append(prefixed: value)
    case .exists(let key, let exists):
      output.append(short: key)
      output.append(littleEndian: UInt64(exists ? 1 : 0))
    case .count(let range, let operand):
      range.encode(into: &output)
      output.append(littleEndian: operand)
    case .lockHeld(let fence): fence.encode(into: &output)
    case .allKeys(let range, let attribute):
      range.encode(into: &output)
      attribute.encode(into: &output)
    }
  }
}

extension Compare.Attribute: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    switch try input.read(UInt8.self) {
    case 1: self = .created(try input.read())
    case 2: self = .modified(try input.read())
    case 3: self = .version(try input.read())
    case 4: self = .lease(try input.read())
    case 5: self = .value(try input.readValue())
    default: throw .invalid("compare subject")
    }
  }

  package func encode(into output: inout [UInt8]) {
    switch self {
    case .created(let operand): output.append(1, littleEndian: operand)
    case .modified(let operand): output.append(2, littleEndian: operand)
    case .version(let operand): output.append(3, littleEndian: operand)
    case .lease(let operand): output.append(4, littleEndian: operand)
    case .value(let value):
      output.append(5)
      output.append(prefixed: value)
    }
  }
}

extension [UInt8] {
  fileprivate mutating func append(_ kind: UInt8, littleEndian operand: some FixedWidthInteger) {
    append(kind)
    append(littleEndian: operand)
  }
}

extension Compare.Subject {
  var kind: UInt8 {
    switch self {
    case .created: 1
    case .modified: 2
    case .version: 3
    case .lease: 4
    case .value: 5
    case .exists: 6
    case .count: 7
    case .lockHeld: 8
    case .allKeys: 9
    case .changed: 10
    }
  }
}
