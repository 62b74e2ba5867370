import RoostBase
import RoostCodec
import RoostWire

/// The fields of a request of the lock or election service: its first three, as bytes or numbers.
private struct ServiceRequest {
  var name: [UInt8] = []
  var lease: UInt64 = 0
  var value: [UInt8] = []

  init(_ message: borrowing Span<UInt8>) throws(EtcdFailure) {
    self = try EtcdFailure.reading(message) { (input) throws(WireError) in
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
struct ClaimCall: EtcdCall {
  /// How long such a lease lives, in milliseconds.
  private static let ownTime: UInt64 = 60_000
  private static let renewalInterval = Duration.seconds(20)
  /// The steps before and besides those of the claim.
  private static let grant = 9
  private static let renewal = 10
  private static let revocation = 11

  let isElection: Bool
  private var request: ServiceRequest?
  private var claim: QueueClaim?
  /// The lease that the node has granted for the call.
  private var ownLease: UInt64?
  private(set) var wakesAt = Instant.distantFuture

  init(isElection: Bool) { self.isElection = isElection }

  mutating func take(
    message: borrowing Span<UInt8>,
    _ turn: inout EtcdTurn
  ) throws(EtcdFailure) {
    let request = try ServiceRequest(message)
    self.request = request
    guard request.lease != 0 else {
      return turn.ask(.grantLease(ttl: Self.ownTime), step: Self.grant)
    }
    try begin(request, &turn)
  }

  private mutating func begin(
    _ request: ServiceRequest,
    _ turn: inout EtcdTurn
  ) throws(EtcdFailure) {
    let claim = try QueueClaim(name: request.name, lease: request.lease, value: request.value)
    self.claim = claim
    try claim.begin(&turn)
  }

  mutating func take(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ turn: inout EtcdTurn
  ) throws(EtcdFailure) {
    if step == Self.renewal {
      // One that fails for want of a leader is tried again: until there is one, no lease ends.
      if case .renewed([false])? = try? Reply(decodingAll: reply) { throw .sessionExpired }
      return
    }
    let reply = try Reply(reply)
    if step == Self.grant {
      guard case .leaseGranted(let id, _) = reply, var request else { throw .unexpectedReply }
      request.lease = id
      ownLease = id
      wakesAt = turn.context.now.advanced(by: Self.renewalInterval)
      return try begin(request, &turn)
    }
    guard case .holding(let entry, let revision)? = try claim?.take(reply, to: step, &turn) else {
      return
    }
    let header = turn.header(revision)
    turn.answer { [claim, isElection] output in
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

  mutating func take(
    _ news: WatchNews,
    of watch: UInt32,
    _ turn: inout EtcdTurn
  ) throws(EtcdFailure) {
    try claim?.take(news, of: watch, &turn)
  }

  mutating func wake(_ turn: inout EtcdTurn) {
    guard let ownLease else { return }
    wakesAt = turn.context.now.advanced(by: Self.renewalInterval)
    turn.ask(.renewLeases([ownLease]), step: Self.renewal)
  }

  func abandon(_ turn: inout EtcdTurn) {
    claim?.abandon(&turn)
    if let ownLease { turn.ask(.revokeLease(ownLease), step: Self.revocation) }
  }
}

/// `Leader` and `Observe`: who has the oldest claim.
struct LeaderCall: EtcdCall {
  private static let look = 1
  private static let watch = 2

  let isStream: Bool
  private var name: [UInt8] = []
  private var reader: RangeReader?
  private var watches = false
  /// Changes came while the leader was looked for.
  private var isOutdated = false
  private var told = Revision.zero

  init(isStream: Bool) { self.isStream = isStream }

  mutating func take(
    message: borrowing Span<UInt8>,
    _ turn: inout EtcdTurn
  ) throws(EtcdFailure) {
    name = try ServiceRequest(message).name
    try look(&turn)
  }

  private mutating func look(_ turn: inout EtcdTurn) throws(EtcdFailure) {
    var request = RangeRequest()
    request.key = QueueClaim.prefix(of: name)
    request.end = KeyRange(prefix: request.key).end ?? [0]
    request.target = .created
    let reader = try RangeReader(request)
    self.reader = reader
    _ = reader.ask(&turn, step: Self.look)
  }

  mutating func take(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ turn: inout EtcdTurn
  ) throws(EtcdFailure) {
    let reply = try Reply(reply)
    guard step == Self.look, var reader = reader.take() else { return }
    try reader.take(reply)
    self.reader = reader
    guard !reader.ask(&turn, step: Self.look) else { return }
    self.reader = nil
    let leader = reader.entries.min { $0.created < $1.created }
    guard leader != nil || isStream else { throw EtcdFailure(.unknown, "election: no leader") }
    if let leader { tell(leader, at: reader.revision, &turn) }
    guard isStream else { return }
    if !watches {
      watches = true
      let start = Revision(reader.revision.rawValue + 1)
      let range = KeyRange(prefix: QueueClaim.prefix(of: name))
      turn.watch(1, range, from: start, step: Self.watch)
    }
    if isOutdated {
      isOutdated = false
      try look(&turn)
    }
  }

  private mutating func tell(
    _ leader: KeyValue,
    at revision: Revision,
    _ turn: inout EtcdTurn
  ) {
    guard leader.modified != told else { return }
    told = leader.modified
    let header = turn.header(revision)
    let body: (inout [UInt8]) -> Void = { output in
      header.encode(into: &output)
      output.append(message: 2) { leader.encodeForEtcd(into: &$0) }
    }
    if isStream { turn.send(body) } else { turn.answer(body) }
  }

  mutating func take(
    _ news: WatchNews,
    of watch: UInt32,
    _ turn: inout EtcdTurn
  ) throws(EtcdFailure) {
    if news.event.compactedBelow != nil { watches = false }
    if reader == nil { try look(&turn) } else { isOutdated = true }
  }

  func abandon(_ turn: inout EtcdTurn) { if watches { turn.endWatch(1) } }
}

/// `Unlock`, `Proclaim` and `Resign`.
enum ClaimChanges {
  static let unlock = OneQuestion { (message, turn) throws(EtcdFailure) in
    let key = try ServiceRequest(message).name
    guard case .one(let key) = try EtcdKeys(key, end: []) else { throw .noKey }
    turn.ask(.operation(.delete(Delete(key: key))))
  } answer: { (reply, turn) throws(EtcdFailure) in
    guard case .deleted(let result) = try Reply(reply) else { throw .unexpectedReply }
    turn.answerDone(at: result.revision)
  }

  /// A leader tells another value.
  static let proclaim = OneQuestion { (message, turn) throws(EtcdFailure) in
    let (leader, value) = try leader(message)
    let put = try PutRequest(key: leader.key, value: value, lease: leader.lease).operation
    ask(leader, to: put, &turn)
  } answer: { (reply, turn) throws(EtcdFailure) in
    guard case .transaction(let result) = try Reply(reply) else { throw .unexpectedReply }
    guard result.succeeded else { throw EtcdFailure(.unknown, "election: not leader") }
    turn.answerDone(at: result.revision)
  }

  /// A leader goes; one that has gone already is no failure.
  static let resign = OneQuestion { (message, turn) throws(EtcdFailure) in
    let (leader, _) = try leader(message)
    ask(leader, to: .delete(Delete(key: leader.key)), &turn)
  } answer: { (reply, turn) throws(EtcdFailure) in
    guard case .transaction(let result) = try Reply(reply) else { throw .unexpectedReply }
    turn.answerDone(at: result.revision)
  }

  private struct Leader {
    var key: [UInt8] = []
    var created: Int64 = 0
    var lease: UInt64 = 0
  }

  private static func ask(_ leader: Leader, to operation: Operation, _ turn: inout EtcdTurn) {
    let created = Revision(inEtcd: leader.created).rawValue
    let transaction = Transaction(
      compares: [
        Compare(.exists(key: leader.key, true)), Compare(.created(key: leader.key, created)),
      ],
      then: [operation]
    )
    turn.ask(.operation(.transaction(transaction)))
  }

  private static func leader(
    _ message: borrowing Span<UInt8>
  ) throws(EtcdFailure) -> (Leader, value: [UInt8]) {
    let request = try EtcdFailure.reading(message) { (input) throws(WireError) in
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
