package import RoostBase

extension Reply: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    try self.init(decoding: &input, depth: CommandLimits.nestingDepth + 2)
  }

  init(decoding input: inout Span<UInt8>, depth: Int) throws(WireError) {
    guard depth >= 0 else { throw .invalid("nesting depth") }
    var lookahead = input.extracting(...)
    guard try lookahead.read(UInt16.self) == 0 else {
      self = .failure(try Failure(decoding: &input))
      return
    }
    input = lookahead
    let kind = try input.read(UInt8.self)
    switch ReplyKind(rawValue: kind) {
    case .done: self = .done
    case .written: self = .written(try WriteReply(decoding: &input))
    case .deleted: self = .deleted(try DeleteReply(decoding: &input))
    case .value:
      let revision = try Revision(decoding: &input)
      let isPresent = try input.readFlag("presence")
      self = .value(revision: revision, isPresent ? try KeyValue(decoding: &input) : nil)
    case .page: self = .page(try Page(decoding: &input))
    case .transaction: self = .transaction(try TransactionReply(decoding: &input, depth: depth - 1))
    case .sessionOpened: self = .sessionOpened(try OpenSessionReply(decoding: &input))
    case .leaseGranted: self = .leaseGranted(id: try input.read(), ttl: try input.read())
    case .renewed:
      var results: [Bool] = []
      for _ in 0..<(try input.read(UInt32.self)) { results.append(try input.readFlag("renewal")) }
      self = .renewed(results)
    case .lock: self = .lock(try LockState(decoding: &input))
    case .released: self = .released
    case .outcome: self = .outcome(try OutcomeReply(decoding: &input, depth: depth - 1))
    case .watching: self = .watching(from: try Revision(decoding: &input))
    case .boundedRead:
      self = .boundedRead(age: try input.read(), try Reply(decoding: &input, depth: depth - 1))
    case .machine: self = .machine(try MachineReply(decoding: &input))
    case .deferred: self = .deferred(try DeferredReply(decoding: &input, depth: depth - 1))
    case .grants:
      var statuses: [GrantStatus] = []
      for _ in 0..<(try input.read(UInt32.self)) { statuses.append(try input.readCase("grant")) }
      self = .grants(statuses)
    case nil where kind >= ReplyKind.firstInspection:
      self = .inspection(try Inspection(kind: kind, decoding: &input))
    case nil: throw .invalid("reply kind")
    }
  }

  package func encode(into output: inout [UInt8]) {
    if case .failure(let failure) = self { return failure.encode(into: &output) }
    output.append(littleEndian: UInt16(0))
    output.append(kind)
    switch self {
    case .failure, .done, .released: break
    case .written(let result): result.encode(into: &output)
    case .deleted(let result): result.encode(into: &output)
    case .value(let revision, let value):
      revision.encode(into: &output)
      output.append(value == nil ? 0 : 1)
      value?.encode(into: &output)
    case .page(let page): page.encode(into: &output)
    case .transaction(let transaction): transaction.encode(into: &output)
    case .sessionOpened(let result): result.encode(into: &output)
    case .leaseGranted(let id, let ttl):
      output.append(littleEndian: id)
      output.append(littleEndian: ttl)
    case .renewed(let results):
      output.append(littleEndian: UInt32(results.count))
      for isRenewed in results { output.append(isRenewed ? 1 : 0) }
    case .grants(let statuses):
      output.append(littleEndian: UInt32(statuses.count))
      for status in statuses { output.append(status.rawValue) }
    case .lock(let state): state.encode(into: &output)
    case .outcome(let outcome): outcome.encode(into: &output)
    case .watching(let start): start.encode(into: &output)
    case .boundedRead(let age, let reply):
      output.append(littleEndian: age)
      reply.encode(into: &output)
    case .machine(let reply): reply.encode(into: &output)
    case .deferred(let reply): reply.encode(into: &output)
    case .inspection(let inspection): inspection.encodeBody(into: &output)
    }
  }

  private var kind: UInt8 {
    switch self {
    case .failure, .done: ReplyKind.done.rawValue
    case .written: ReplyKind.written.rawValue
    case .deleted: ReplyKind.deleted.rawValue
    case .value: ReplyKind.value.rawValue
    case .page: ReplyKind.page.rawValue
    case .transaction: ReplyKind.transaction.rawValue
    case .sessionOpened: ReplyKind.sessionOpened.rawValue
    case .leaseGranted: ReplyKind.leaseGranted.rawValue
    case .renewed: ReplyKind.renewed.rawValue
    case .lock: ReplyKind.lock.rawValue
    case .released: ReplyKind.released.rawValue
    case .outcome: ReplyKind.outcome.rawValue
    case .watching: ReplyKind.watching.rawValue
    case .boundedRead: ReplyKind.boundedRead.rawValue
    case .machine: ReplyKind.machine.rawValue
    case .deferred: ReplyKind.deferred.rawValue
    case .grants: ReplyKind.grants.rawValue
    case .inspection(let inspection): inspection.kind
    }
  }
}

extension Reply {
  private static let boundedReadHeaderSize = 11

  /// Appends the header of a bounded read reply.
  ///
  /// The caller must then append the query's reply and call ``endBoundedRead(at:in:)``.
  package static func beginBoundedRead(age: UInt64, in output: inout [UInt8]) {
    output.append(littleEndian: UInt16(0))
    output.append(ReplyKind.boundedRead.rawValue)
    output.append(littleEndian: age)
  }

  /// Removes the bounded read header at `start` if the query failed, leaving only the failure.
  package static func endBoundedRead(at start: Int, in output: inout [UInt8]) {
    let replyOffset = start + boundedReadHeaderSize
    guard output.count >= replyOffset + 2, output[replyOffset] != 0 || output[replyOffset + 1] != 0
    else { return }
    output.removeSubrange(start..<replyOffset)
  }

  /// Returns the store revision in an encoded reply, or `nil` if the reply doesn't contain one.
  ///
  /// This avoids decoding the entire reply.
  package static func revision(in bytes: [UInt8]) -> Revision? {
    var input = bytes.span
    return try? revision(in: &input)
  }

  package static func revision(in input: inout Span<UInt8>) throws(WireError) -> Revision? {
    guard try input.read(UInt16.self) == 0 else { return nil }
    switch ReplyKind(rawValue: try input.read()) {
    case .written:
      _ = try input.read(UInt8.self)
      return try Revision(decoding: &input)
    case .deleted, .value, .page, .transaction: return try Revision(decoding: &input)
    case .boundedRead:
      _ = try input.read(UInt64.self)
      return try revision(in: &input)
    default: return nil
    }
  }
}

extension KeyValue: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    key = try input.readKey()
    value = try input.readValue()
    created = try Revision(decoding: &input)
    modified = try Revision(decoding: &input)
    version = try input.read()
    lease = try input.read()
  }

  package func encode(into output: inout [UInt8]) {
    output.append(short: key)
    output.append(prefixed: value)
    created.encode(into: &output)
    modified.encode(into: &output)
    output.append(littleEndian: version)
    output.append(littleEndian: lease)
  }
}

extension WriteReply: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    let flags = try input.read(UInt8.self)
    guard flags < 4 else { throw .invalid("write reply flags") }
    revision = try Revision(decoding: &input)
    version = try input.read()
    number = flags & 2 == 0 ? nil : try input.read()
    previous = flags & 1 == 0 ? nil : try KeyValue(decoding: &input)
  }

  package func encode(into output: inout [UInt8]) {
    output.append((previous == nil ? 0 : 1) | (number == nil ? 0 : 2))
    revision.encode(into: &output)
    output.append(littleEndian: version)
    if let number { output.append(littleEndian: number) }
    previous?.encode(into: &output)
  }
}

extension Span<UInt8> {
  /// Reads the cursor of a ``Page``, which is `nil` on the last page.
  mutating func readPageCursor() throws(WireError) -> [UInt8]? {
    let hasMore = try readFlag("more")
    // The successor of a maximum-length key exceeds the key size limit by one byte.
    let next = try readShortBytes("key", limit: CommandLimits.keyByteCount + 1)
    guard hasMore || next.isEmpty else { throw .invalid("next key") }
    return hasMore ? next : nil
  }
}

extension DeleteReply: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    revision = try Revision(decoding: &input)
    count = try input.read()
    hasMore = try input.readFlag("more")
    previous = try input.readList()
  }

  package func encode(into output: inout [UInt8]) {
    revision.encode(into: &output)
    output.append(littleEndian: count)
    output.append(hasMore ? 1 : 0)
    output.append(list: previous)
  }
}

extension Page: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    revision = try Revision(decoding: &input)
    count = try input.read()
    next = try input.readPageCursor()
    entries = try input.readList()
  }

  package func encode(into output: inout [UInt8]) {
    revision.encode(into: &output)
    output.append(littleEndian: count)
    output.append(next == nil ? 0 : 1)
    output.append(short: next ?? [])
    output.append(list: entries)
  }
}

extension TransactionReply {
  init(decoding input: inout Span<UInt8>, depth: Int) throws(WireError) {
    revision = try Revision(decoding: &input)
    let flags = try input.read(UInt8.self)
    guard flags < 4 else { throw .invalid("transaction reply flags") }
    succeeded = flags & 1 != 0
    var results: [Reply] = []
    for _ in 0..<(try input.read(UInt16.self)) {
      results.append(try Reply(decodingPrefixed: &input, depth: depth))
    }
    self.results = results
    superseded = flags & 2 == 0 ? [] : try input.readList()
    guard flags & 2 == 0 || !superseded.isEmpty else { throw .invalid("superseded version count") }
  }

  package func encode(into output: inout [UInt8]) {
    revision.encode(into: &output)
    output.append((succeeded ? 1 : 0) | (superseded.isEmpty ? 0 : 2))
    output.append(littleEndian: UInt16(results.count))
    for result in results { result.encodePrefixed(into: &output) }
    if !superseded.isEmpty { output.append(list: superseded) }
  }
}

extension Reply {
  /// Decodes a reply that has a 32-bit length prefix.
  init(decodingPrefixed input: inout Span<UInt8>, depth: Int) throws(WireError) {
    let count = Int(try input.read(UInt32.self))
    guard count <= input.count else { throw .truncated(needed: count, available: input.count) }
    var body = input.extracting(first: count)
    try self.init(decoding: &body, depth: depth)
    try body.expectEnd()
    input = input.extracting(droppingFirst: count)
  }

  /// Appends the reply with a 32-bit length prefix.
  func encodePrefixed(into output: inout [UInt8]) {
    let start = output.count
    output.append(littleEndian: UInt32(0))
    encode(into: &output)
    output.overwrite(at: start, littleEndian: UInt32(output.count - start - 4))
  }
}

extension OpenSessionReply: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    session = try SessionID(decoding: &input)
    ttl = try input.read()
    time = try ClusterTime(decoding: &input)
  }

  package func encode(into output: inout [UInt8]) {
    session.encode(into: &output)
    output.append(littleEndian: ttl)
    time.encode(into: &output)
  }
}

extension LockState: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    switch try input.read(UInt8.self) {
    case 0: self = .waiting(ahead: try input.read())
    case 1: self = .granted(token: try input.read())
    case 2: self = .claimed(token: try input.read(), key: try input.readLockName())
    default: throw .invalid("lock state")
    }
  }

  package func encode(into output: inout [UInt8]) {
    switch self {
    case .waiting(let queuePosition):
      output.append(0)
      output.append(littleEndian: queuePosition)
    case .granted(let token):
      output.append(1)
      output.append(littleEndian: token)
    case .claimed(let token, let key):
      output.append(2)
      output.append(littleEndian: token)
      output.append(short: key)
    }
  }
}

extension OutcomeReply {
  init(decoding input: inout Span<UInt8>, depth: Int) throws(WireError) {
    switch try input.read(UInt8.self) {
    case 0: self = .executed(try Reply(decodingPrefixed: &input, depth: depth))
    case 1: self = .aborted
    case 2: self = .discarded
    case 3: self = .waiting
    default: throw .invalid("outcome")
    }
  }

  package func encode(into output: inout [UInt8]) {
    switch self {
    case .executed(let reply):
      output.append(0)
      reply.encodePrefixed(into: &output)
    case .aborted: output.append(1)
    case .discarded: output.append(2)
    case .waiting: output.append(3)
    }
  }
}
