import RoostBase
import RoostCodec
import RoostWire

/// A server-side implementation of the lock and election recipe in etcd's client library.
///
/// Each contender creates the key `NAME/LEASE`, with the lease ID in hexadecimal. The contender
/// with the oldest key under `NAME/` holds the lock. The client library uses the same keys, so
/// mutual exclusion also holds between its users and callers of this service.
struct LockContender: Sendable {
  /// A tag that identifies the native request a reply belongs to.
  private enum Step: Int {
    case createKey = 1
    case listPredecessors
    case watch
    case confirm
    case cancelWatch
    case release
    case proclaim
  }

  enum Progress: Sendable {
    case waiting
    /// The contender holds the lock, and its key is attached to the lease.
    case acquired(lease: UInt64, at: Revision)
  }

  let name: [UInt8]
  let lease: UInt64
  private(set) var createRevision = Revision.zero
  /// The store's revision after this call created or found the key.
  private(set) var joinRevision = Revision.zero
  /// A candidate's value until its key has that value, or `nil` for a lock.
  private(set) var pendingValue: [UInt8]?
  private var scan: RangeScan?
  /// The newest key that the scan has found so far.
  private var predecessor: KeyValue?
  private var currentWatchID: UInt32 = 0

  init(name: [UInt8], lease: UInt64) throws(EtcdError) {
    guard name.count + 17 <= CommandLimits.keyByteCount else { throw .tooLarge }
    self.name = name
    self.lease = lease
  }

  static func prefix(of name: [UInt8]) -> [UInt8] { name + [UInt8(ascii: "/")] }

  var key: [UInt8] {
    Self.prefix(of: name) + Array(String(Int64(bitPattern: lease), radix: 16).utf8)
  }

  /// Creates the contender's key, or reads it if one already exists for this lease.
  ///
  /// The outer transaction succeeds if there is no other contender, which acquires the lock.
  mutating func begin(value: [UInt8]?, _ scope: inout EtcdScope) throws(EtcdError) {
    pendingValue = value
    let put = try PutRequest(key: key, value: value ?? [], lease: lease).operation
    let join = TransactionOperation(
      compares: [Compare(.exists(key: key, false))],
      then: [put],
      otherwise: [.get(Get(key: key))]
    )
    let transaction = TransactionOperation(
      compares: [Compare(.count(KeyRange(prefix: Self.prefix(of: name)), 0))],
      then: [put],
      otherwise: [.transaction(join)]
    )
    scope.submit(.operation(.transaction(transaction)), step: Step.createKey.rawValue)
  }

  /// Handles a native reply and returns whether the lock has been acquired.
  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ scope: inout EtcdScope
  ) throws(EtcdError) -> Progress {
    guard step != Step.listPredecessors.rawValue else {
      try handlePredecessors(reply, &scope)
      return .waiting
    }
    switch (Step(rawValue: step), try Reply(reply)) {
    case (.createKey, .transaction(let result)):
      createRevision = result.revision
      joinRevision = result.revision
      if result.succeeded { return .acquired(lease: lease, at: result.revision) }
      guard case .transaction(let join)? = result.results.first else { throw .unexpectedReply }
      let value = pendingValue.take()
      if case .value(_, let entry?)? = join.results.first {
        createRevision = entry.created
        // A repeated campaign keeps its place in the queue, but replaces its value.
        if let value, value != entry.value {
          let put = try PutRequest(key: key, value: value, lease: lease).operation
          let isSameKey = Compare(.created(key: key, createRevision.rawValue))
          let update = TransactionOperation(compares: [isSameKey], then: [put])
          scope.submit(.operation(.transaction(update)), step: Step.proclaim.rawValue)
          break
        }
      }
      try findPredecessors(&scope)
    case (.proclaim, .transaction): try findPredecessors(&scope)
    case (.confirm, .value(let revision, let entry)):
      // The lease may have expired during the wait, which deletes the key.
      guard let entry, entry.created == createRevision else {
        throw .sessionExpired
      }
      return .acquired(lease: entry.lease, at: revision)
    case (.watch, _), (.cancelWatch, _), (.release, _): break
    default: throw .unexpectedReply
    }
    return .waiting
  }

  /// Starts a query for contender keys that were created before this one.
  private mutating func findPredecessors(_ scope: inout EtcdScope) throws(EtcdError) {
    var request = RangeRequest()
    request.key = Self.prefix(of: name)
    request.end = KeyRange(prefix: request.key).end ?? [0]
    request.keysOnly = true
    request.revisionBounds[3] = Int64(clamping: createRevision.rawValue) - 1
    scan = try RangeScan(request)
    scan?.requestNextPage(&scope, step: Step.listPredecessors.rawValue)
  }

  private mutating func handlePredecessors(
    _ reply: borrowing Span<UInt8>,
    _ scope: inout EtcdScope
  ) throws(EtcdError) {
    guard var scan = scan.take() else { throw .unexpectedReply }
    let entries = try scan.handle(reply, &scope.context.budget).map { $0.copied(from: reply) }
    predecessor = (entries + [predecessor].compactMap(\.self)).max { $0.created < $1.created }
    if scan.requestNextPage(&scope, step: Step.listPredecessors.rawValue) {
      self.scan = scan
    } else if let predecessor = predecessor.take() {
      watchForDeletion(of: predecessor.key, after: scan.revision, &scope)
    } else {
      scope.submit(.get(Get(key: key)), step: Step.confirm.rawValue)
    }
  }

  /// Starts a watch for the deletion of the predecessor's key.
  private mutating func watchForDeletion(
    of key: [UInt8],
    after revision: Revision,
    _ scope: inout EtcdScope
  ) {
    currentWatchID += 1
    let range = KeyRange(from: key, to: key + [0])
    let start = Revision(revision.rawValue + 1)
    scope.watch(currentWatchID, range, from: start, step: Step.watch.rawValue) {
      $0.excludesPuts = true
    }
  }

  /// Rechecks the queue after the predecessor's key is deleted or the watched revision is
  /// compacted.
  mutating func handleEvent(
    _ encodedEvent: EncodedWatchEvent,
    for watch: UInt32,
    _ scope: inout EtcdScope
  ) throws(EtcdError) {
    guard watch == currentWatchID,
      !encodedEvent.changes.isEmpty || encodedEvent.compactedBelow != nil
    else { return }
    currentWatchID += 1
    scope.cancelWatch(watch, step: Step.cancelWatch.rawValue)
    try findPredecessors(&scope)
  }

  /// Leaves the queue by canceling the watch and deleting the contender's key.
  ///
  /// The key stays unless an older one exists. The deletion can be delayed, and by then a retry
  /// with the same lease, which shares the key, may have acquired the lock.
  func cancel(_ scope: inout EtcdScope) {
    scope.cancelWatch(currentWatchID, step: Step.cancelWatch.rawValue)
    // A client that is sent away retries on another node, and must keep its place in the queue.
    let state = scope.context.node.service
    let isSentAway = EtcdCalls.mustLeave(state) && scope.context.now >= state.streamDeadline()
    guard createRevision != .zero, !isSentAway else { return }
    let queue = KeyRange(prefix: Self.prefix(of: name))
    let leave = TransactionOperation(
      compares: [Compare(.allKeys(queue, .created(createRevision.rawValue)), .greaterOrEqual)],
      then: [],
      otherwise: [.delete(Delete(key: key))]
    )
    scope.submit(.operation(.transaction(leave)), step: Step.release.rawValue)
  }
}
