import RoostBase
import RoostWire

/// A `PutRequest`.
struct PutRequest: Sendable {
  var key: [UInt8] = []
  var value: [UInt8] = []
  var lease: UInt64 = 0
  var wantsPrevious = false
  var keepsValue = false
  var keepsLease = false

  init(key: [UInt8], value: [UInt8], lease: UInt64) {
    self.key = key
    self.value = value
    self.lease = lease
  }

  init(decoding input: inout Span<UInt8>) throws(WireError) {
    while let (number, wire) = try input.readField() {
      switch number {
      case 1: key = try input.readFieldBytes(wire)
      case 2: value = try input.readFieldBytes(wire)
      case 3: lease = try input.readNumber(wire)
      case 4: wantsPrevious = try input.readNumber(wire) != 0
      case 5: keepsValue = try input.readNumber(wire) != 0
      case 6: keepsLease = try input.readNumber(wire) != 0
      default: try input.skip(wire)
      }
    }
  }

  var operation: Operation {
    get throws(EtcdError) {
      guard !key.isEmpty else { throw .noKey }
      guard !keepsValue || value.isEmpty else { throw .valueProvided }
      guard !keepsLease || lease == 0 else { throw .leaseProvided }
      guard key.count <= CommandLimits.keyByteCount, value.count <= CommandLimits.valueByteCount
      else { throw .tooLarge }
      var options = WriteOptions(wantsPrevious: wantsPrevious)
      options.lifetime = keepsLease ? .kept : lease == 0 ? .unbounded : .lease(lease)
      if keepsValue || keepsLease { options.condition = .present }
      // A value to which nothing is appended stays, and the key gets its new lease.
      return keepsValue
        ? .update(Update(key: key, .append([]), options: options))
        : .put(Put(key: key, value: value, options: options))
    }
  }

  /// Appends the fields of a `PutResponse` behind its header; answers the revision.
  static func encode(_ reply: Reply, into output: inout [UInt8]) {
    guard case .written(let written) = reply, let previous = written.previous else { return }
    output.append(message: 2) { previous.encodeForEtcd(into: &$0) }
  }
}

/// A `DeleteRangeRequest`.
struct DeleteRangeRequest: Sendable {
  var key: [UInt8] = []
  var end: [UInt8] = []
  var wantsPrevious = false

  init(decoding input: inout Span<UInt8>) throws(WireError) {
    while let (number, wire) = try input.readField() {
      switch number {
      case 1: key = try input.readFieldBytes(wire)
      case 2: end = try input.readFieldBytes(wire)
      case 3: wantsPrevious = try input.readNumber(wire) != 0
      default: try input.skip(wire)
      }
    }
  }

  var keys: EtcdKeys { get throws(EtcdError) { try EtcdKeys(key, end: end) } }

  /// Nil if there is nothing that could be removed.
  var operation: Operation? {
    get throws(EtcdError) {
      switch try keys {
      case .one(let key):
        .delete(Delete(key: key, options: WriteOptions(wantsPrevious: wantsPrevious)))
      case .range(let range): .deleteRange(DeleteRange(range, wantsPrevious: wantsPrevious))
      case .none: nil
      }
    }
  }

  /// Appends the fields of a `DeleteRangeResponse` behind its header.
  static func encode(_ reply: Reply, into output: inout [UInt8]) {
    guard case .deleted(let deleted) = reply else { return }
    output.append(field: 2, deleted.count)
    for entry in deleted.previous {
      output.append(message: 3) { entry.encodeForEtcd(into: &$0) }
    }
  }
}

/// `Put` and `Compact`.
enum WriteCalls {
  static let put = UnaryCall { (message, turn) throws(EtcdError) in
    let request = try EtcdError.reading(message) { (input) throws(WireError) in
      try PutRequest(decoding: &input)
    }
    turn.submit(.operation(try request.operation))
  } answer: { (reply, turn) throws(EtcdError) in
    let reply = try Reply(reply)
    guard case .written(let written) = reply else { throw .unexpectedReply }
    let header = turn.header(written.revision)
    turn.respond { output in
      header.encode(into: &output)
      PutRequest.encode(reply, into: &output)
    }
  }

  static let compact = UnaryCall { (message, turn) throws(EtcdError) in
    let revision = try EtcdError.reading(message) { (input) throws(WireError) in
      var revision: Int64 = 0
      while let (number, wire) = try input.readField() {
        if number == 1 { revision = try input.readSigned(wire) } else { try input.skip(wire) }
      }
      return revision
    }
    guard revision > 0 else { throw .compacted }
    turn.submit(.compactOnce(Revision(inEtcd: revision)))
  } answer: { (reply, turn) throws(EtcdError) in
    guard case .done = try Reply(reply) else { throw .unexpectedReply }
    turn.respondWithHeader()
  }
}

/// `DeleteRange`.
struct DeleteRangeCall: EtcdCall {
  private var request: DeleteRangeRequest?
  private var deleted: Deleted?
  /// Reads what was there before, where that is more than the deletion itself can tell.
  private var reader: RangeReader?

  var heldByteCount: Int { reader?.byteCount ?? 0 }

  mutating func handle(
    message: borrowing Span<UInt8>,
    _ turn: inout EtcdTurn
  ) throws(EtcdError) {
    var request = try EtcdError.reading(message) { (input) throws(WireError) in
      try DeleteRangeRequest(decoding: &input)
    }
    if case .range = try request.keys, request.wantsPrevious {
      // The revision before the deletion still shows them, however many they are.
      self.request = request
      request.wantsPrevious = false
    }
    guard let operation = try request.operation else { return turn.respondWithHeader() }
    turn.submit(.operation(operation))
  }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ turn: inout EtcdTurn
  ) throws(EtcdError) {
    let reply = try Reply(reply)
    if case .deleted(let deleted) = reply {
      self.deleted = deleted
      if let request, deleted.count > 0 {
        var range = RangeRequest()
        (range.key, range.end) = (request.key, request.end)
        range.revision = Int64(clamping: deleted.revision.inEtcd - 1)
        reader = try RangeReader(range)
      }
    } else {
      guard reader != nil else { throw .unexpectedReply }
      try reader?.handle(reply)
    }
    guard let deleted, reader?.requestNextPage(&turn) != true else { return }
    let header = turn.header(deleted.revision)
    let whole = Deleted(
      revision: deleted.revision,
      count: deleted.count,
      previous: reader?.entries ?? deleted.previous
    )
    turn.respond { output in
      header.encode(into: &output)
      DeleteRangeRequest.encode(.deleted(whole), into: &output)
    }
  }
}
