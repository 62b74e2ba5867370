import RoostBase
import RoostWire

/// A place in a queue of keys: what etcd's client library does for its locks and elections, done here.
///
/// A claim is a key `NAME/LEASE`, with the lease's id in hexadecimal digits. It holds once no key under `NAME/` is older. Since it
/// is made of the same keys, a lock that is taken here excludes those who take it by the library.
struct LockContender: Sendable {
  /// What has to be done next, each with the reply to the step before.
  private enum Step: Int {
    case claim = 1
    case look
    case watch
    case confirm
    case over
    case release
  }

  enum Progress: Sendable {
    case waiting
    /// It holds; the entry of the claim as it is now.
    case holding(KeyValue, at: Revision)
  }

  let name: [UInt8]
  let lease: UInt64
  let value: [UInt8]
  private(set) var created = Revision.zero
  private var reader: RangeReader?
  private var watchCount: UInt32 = 0

  init(name: [UInt8], lease: UInt64, value: [UInt8] = []) throws(EtcdError) {
    guard name.count + 17 <= CommandLimits.keyByteCount,
      value.count <= CommandLimits.valueByteCount
    else { throw .tooLarge }
    self.name = name
    self.lease = lease
    self.value = value
  }

  static func prefix(of name: [UInt8]) -> [UInt8] { name + [UInt8(ascii: "/")] }

  var key: [UInt8] { Self.prefix(of: name) + Array(String(lease, radix: 16).utf8) }

  /// Makes the claim, unless the lease has one already.
  func begin(_ turn: inout EtcdTurn) throws(EtcdError) {
    let put = try PutRequest(key: key, value: value, lease: lease).operation
    let transaction = TransactionOperation(
      compares: [Compare(.exists(key: key, false))],
      then: [put],
      otherwise: [.get(Get(key: key))]
    )
    turn.submit(.operation(.transaction(transaction)), step: Step.claim.rawValue)
  }

  /// Takes the reply to a step that it has asked for.
  mutating func handleReply(
    _ reply: Reply,
    to step: Int,
    _ turn: inout EtcdTurn
  ) throws(EtcdError) -> Progress {
    switch (Step(rawValue: step), reply) {
    case (.claim, .transaction(let result)):
      created = result.revision
      if case .value(_, let entry?)? = result.results.first { created = entry.created }
      try findPredecessors(&turn)
    case (.look, _):
      guard var reader = reader.take() else { throw .unexpectedReply }
      try reader.handle(reply)
      self.reader = reader
      if reader.requestNextPage(&turn, step: Step.look.rawValue) { return .waiting }
      if let before = reader.entries.max(by: { $0.created < $1.created }) {
        waitForEnd(of: before.key, after: reader.revision, &turn)
      } else {
        turn.submit(.get(Get(key: key)), step: Step.confirm.rawValue)
      }
    case (.confirm, .value(let revision, let entry)):
      // Its lease may have ended while it waited.
      guard let entry, entry.created == created else {
        throw .sessionExpired
      }
      return .holding(entry, at: revision)
    case (.watch, _), (.over, _), (.release, _): break
    default: throw .unexpectedReply
    }
    return .waiting
  }

  /// Looks for the claims that are older.
  private mutating func findPredecessors(_ turn: inout EtcdTurn) throws(EtcdError) {
    var request = RangeRequest()
    request.key = Self.prefix(of: name)
    request.end = KeyRange(prefix: request.key).end ?? [0]
    request.keysOnly = true
    request.target = .created
    request.bounds[3] = Int64(clamping: created.inEtcd - 1)
    let reader = try RangeReader(request)
    self.reader = reader
    _ = reader.requestNextPage(&turn, step: Step.look.rawValue)
  }

  /// Waits for the end of the claim before this one.
  private mutating func waitForEnd(
    of key: [UInt8],
    after revision: Revision,
    _ turn: inout EtcdTurn
  ) {
    watchCount += 1
    let range = KeyRange(from: key, to: key + [0])
    let start = Revision(revision.rawValue + 1)
    turn.watch(watchCount, range, from: start, step: Step.watch.rawValue) { $0.withoutPuts = true }
  }

  /// The claim before this one has ended, or history that would tell it is gone.
  mutating func handleEvent(
    _ news: EncodedWatchEvent,
    of watch: UInt32,
    _ turn: inout EtcdTurn
  ) throws(EtcdError) {
    guard watch == watchCount, !news.event.changes.isEmpty || news.event.compactedBelow != nil
    else { return }
    watchCount += 1
    turn.cancelWatch(watch, step: Step.over.rawValue)
    try findPredecessors(&turn)
  }

  /// Gives the claim up.
  func abandon(_ turn: inout EtcdTurn) {
    turn.cancelWatch(watchCount, step: Step.over.rawValue)
    turn.submit(.operation(.delete(Delete(key: key))), step: Step.release.rawValue)
  }
}
