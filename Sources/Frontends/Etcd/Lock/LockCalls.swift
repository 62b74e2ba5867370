import RoostBase
import RoostCodec
import RoostWire

/// The fields of a request of the lock or election service: its first three, as bytes or numbers.
private struct ServiceRequest {
  var name: [UInt8] = []
  var lease: UInt64 = 0
  var value: [UInt8] = []

  init(_ message: borrowing Span<UInt8>) throws(EtcdError) {
    self = try EtcdError.reading(message) { (input) throws(WireError) in
      var request = ServiceRequest()
      while let (number, wire) = try input.readField() {
        switch number {
        case 1: request.name = try input.readFieldBytes(wire)
        case 2 where wire == .varint: request.lease = try input.readVarint()
        case 2, 3: request.value = try input.readFieldBytes(wire)
        default: try input.skip(wire)
        }
      }
      return request
    }
  }

  private init() {}
}

/// `Lock` and `Campaign`: a claim that waits until it holds.
///
/// A client without a lease gets one from the node. The node renews it while the client waits; afterwards it ends by itself, as
/// in etcd.
struct AcquireCall: EtcdCall {
  /// How long such a lease lives, in milliseconds.
  private static let implicitLeaseTTL: UInt64 = 60_000
  private static let renewalInterval = Duration.seconds(20)
  /// The steps before and besides those of the claim.
  private static let grant = 9
  private static let renewal = 10
  private static let revocation = 11

  let isElection: Bool
  private var request: ServiceRequest?
  private var claim: LockContender?
  /// The lease that the node has granted for the call.
  private var implicitLease: UInt64?
  private(set) var wakesAt = Instant.distantFuture

  init(isElection: Bool) { self.isElection = isElection }

  mutating func handle(
    message: borrowing Span<UInt8>,
    _ turn: inout EtcdTurn
  ) throws(EtcdError) {
    let request = try ServiceRequest(message)
    self.request = request
    guard request.lease != 0 else {
      return turn.submit(.grantLease(ttl: Self.implicitLeaseTTL), step: Self.grant)
    }
    try begin(request, &turn)
  }

  private mutating func begin(
    _ request: ServiceRequest,
    _ turn: inout EtcdTurn
  ) throws(EtcdError) {
    let claim = try LockContender(name: request.name, lease: request.lease, value: request.value)
    self.claim = claim
    try claim.begin(&turn)
  }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ turn: inout EtcdTurn
  ) throws(EtcdError) {
    if step == Self.renewal {
      // One that fails for want of a leader is tried again: until there is one, no lease ends.
      if case .renewed([false])? = try? Reply(decodingAll: reply) { throw .sessionExpired }
      return
    }
    let reply = try Reply(reply)
    if step == Self.grant {
      guard case .leaseGranted(let id, _) = reply, var request else { throw .unexpectedReply }
      request.lease = id
      implicitLease = id
      wakesAt = turn.context.now.advanced(by: Self.renewalInterval)
      return try begin(request, &turn)
    }
    guard case .holding(let entry, let revision)? = try claim?.handleReply(reply, to: step, &turn)
    else {
      return
    }
    let header = turn.header(revision)
    turn.respond { [claim, isElection] output in
      header.encode(into: &output)
      guard isElection else { return output.append(field: 2, entry.key) }
      output.append(message: 2) { leader in
        leader.append(field: 1, claim?.name ?? [])
        leader.append(field: 2, entry.key)
        leader.append(field: 3, entry.created.inEtcd)
        leader.append(field: 4, entry.lease)
      }
    }
  }

  mutating func handleEvent(
    _ news: EncodedWatchEvent,
    of watch: UInt32,
    _ turn: inout EtcdTurn
  ) throws(EtcdError) {
    try claim?.handleEvent(news, of: watch, &turn)
  }

  mutating func wake(_ turn: inout EtcdTurn) {
    guard let implicitLease else { return }
    wakesAt = turn.context.now.advanced(by: Self.renewalInterval)
    turn.submit(.renewLeases([implicitLease]), step: Self.renewal)
  }

  func abandon(_ turn: inout EtcdTurn) {
    claim?.abandon(&turn)
    if let implicitLease { turn.submit(.revokeLease(implicitLease), step: Self.revocation) }
  }
}

/// `Leader` and `Observe`: who has the oldest claim.
struct LeaderCall: EtcdCall {
  private static let lookupStep = 1
  private static let watch = 2

  let isStream: Bool
  private var name: [UInt8] = []
  private var reader: RangeReader?
  private var watches = false
  /// Changes came while the leader was looked for.
  private var isOutdated = false
  private var lastSentRevision = Revision.zero

  init(isStream: Bool) { self.isStream = isStream }

  mutating func handle(
    message: borrowing Span<UInt8>,
    _ turn: inout EtcdTurn
  ) throws(EtcdError) {
    name = try ServiceRequest(message).name
    try findLeader(&turn)
  }

  private mutating func findLeader(_ turn: inout EtcdTurn) throws(EtcdError) {
    var request = RangeRequest()
    request.key = LockContender.prefix(of: name)
    request.end = KeyRange(prefix: request.key).end ?? [0]
    request.target = .created
    let reader = try RangeReader(request)
    self.reader = reader
    _ = reader.requestNextPage(&turn, step: Self.lookupStep)
  }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ turn: inout EtcdTurn
  ) throws(EtcdError) {
    let reply = try Reply(reply)
    guard step == Self.lookupStep, var reader = reader.take() else { return }
    try reader.handle(reply)
    self.reader = reader
    guard !reader.requestNextPage(&turn, step: Self.lookupStep) else { return }
    self.reader = nil
    let leader = reader.entries.min { $0.created < $1.created }
    guard leader != nil || isStream else { throw EtcdError(.unknown, "election: no leader") }
    if let leader { sendLeader(leader, at: reader.revision, &turn) }
    guard isStream else { return }
    if !watches {
      watches = true
      let start = Revision(reader.revision.rawValue + 1)
      let range = KeyRange(prefix: LockContender.prefix(of: name))
      turn.watch(1, range, from: start, step: Self.watch)
    }
    if isOutdated {
      isOutdated = false
      try findLeader(&turn)
    }
  }

  private mutating func sendLeader(
    _ leader: KeyValue,
    at revision: Revision,
    _ turn: inout EtcdTurn
  ) {
    guard leader.modified != lastSentRevision else { return }
    lastSentRevision = leader.modified
    let header = turn.header(revision)
    let body: (inout [UInt8]) -> Void = { output in
      header.encode(into: &output)
      output.append(message: 2) { leader.encodeForEtcd(into: &$0) }
    }
    if isStream { turn.send(body) } else { turn.respond(body) }
  }

  mutating func handleEvent(
    _ news: EncodedWatchEvent,
    of watch: UInt32,
    _ turn: inout EtcdTurn
  ) throws(EtcdError) {
    if news.event.compactedBelow != nil { watches = false }
    if reader == nil { try findLeader(&turn) } else { isOutdated = true }
  }

  func abandon(_ turn: inout EtcdTurn) { if watches { turn.cancelWatch(1) } }
}

/// `Unlock`, `Proclaim` and `Resign`.
enum LockCalls {
  static let unlock = UnaryCall { (message, turn) throws(EtcdError) in
    let key = try ServiceRequest(message).name
    guard case .one(let key) = try EtcdKeys(key, end: []) else { throw .noKey }
    turn.submit(.operation(.delete(Delete(key: key))))
  } answer: { (reply, turn) throws(EtcdError) in
    guard case .deleted(let result) = try Reply(reply) else { throw .unexpectedReply }
    turn.respondWithHeader(at: result.revision)
  }

  /// A leader tells another value.
  static let proclaim = UnaryCall { (message, turn) throws(EtcdError) in
    let (leader, value) = try leader(message)
    let put = try PutRequest(key: leader.key, value: value, lease: leader.lease).operation
    submit(leader, to: put, &turn)
  } answer: { (reply, turn) throws(EtcdError) in
    guard case .transaction(let result) = try Reply(reply) else { throw .unexpectedReply }
    guard result.succeeded else { throw EtcdError(.unknown, "election: not leader") }
    turn.respondWithHeader(at: result.revision)
  }

  /// A leader goes; one that has gone already is no failure.
  static let resign = UnaryCall { (message, turn) throws(EtcdError) in
    let (leader, _) = try leader(message)
    submit(leader, to: .delete(Delete(key: leader.key)), &turn)
  } answer: { (reply, turn) throws(EtcdError) in
    guard case .transaction(let result) = try Reply(reply) else { throw .unexpectedReply }
    turn.respondWithHeader(at: result.revision)
  }

  private struct Leader {
    var key: [UInt8] = []
    var created: Int64 = 0
    var lease: UInt64 = 0
  }

  private static func submit(_ leader: Leader, to operation: Operation, _ turn: inout EtcdTurn) {
    let created = Revision(inEtcd: leader.created).rawValue
    let transaction = TransactionOperation(
      compares: [
        Compare(.exists(key: leader.key, true)), Compare(.created(key: leader.key, created)),
      ],
      then: [operation]
    )
    turn.submit(.operation(.transaction(transaction)))
  }

  private static func leader(
    _ message: borrowing Span<UInt8>
  ) throws(EtcdError) -> (Leader, value: [UInt8]) {
    let request = try EtcdError.reading(message) { (input) throws(WireError) in
      var (leader, value): (Leader, [UInt8]) = (Leader(), [])
      while let (number, wire) = try input.readField() {
        switch number {
        case 1:
          leader = try input.readMessage(wire) { (part) throws(WireError) in try read(&part) }
        case 2: value = try input.readFieldBytes(wire)
        default: try input.skip(wire)
        }
      }
      return (leader, value)
    }
    guard case .one = try EtcdKeys(request.0.key, end: []) else { throw .noKey }
    return request
  }

  private static func read(_ input: inout Span<UInt8>) throws(WireError) -> Leader {
    var leader = Leader()
    while let (number, wire) = try input.readField() {
      switch number {
      case 2: leader.key = try input.readFieldBytes(wire)
      case 3: leader.created = try input.readSigned(wire)
      case 4: leader.lease = try input.readNumber(wire)
      default: try input.skip(wire)
      }
    }
    return leader
  }
}
