import RoostBase
import RoostCodec
import RoostWire

/// The fields shared by requests to the lock and election services.
private struct ServiceRequest {
  let name: [UInt8]
  var lease: UInt64
  let value: [UInt8]

  init(_ message: borrowing Span<UInt8>) throws(EtcdError) {
    let fields = try ProtobufFields(message)
    name = fields.bytes[1]
    lease = fields.integers[2]
    value = fields.bytes[3]
  }
}

/// Implements the `Lock` and `Campaign` RPCs, which block until the client acquires the lock.
///
/// If the client doesn't supply a lease, the node grants one and renews it while the client waits.
/// Renewal stops once the lock is acquired, so the lease eventually expires, as in etcd.
struct AcquireCall: EtcdCall {
  /// The TTL of an implicitly granted lease, in milliseconds.
  private static let implicitLeaseTTL: UInt64 = 60_000
  private static let renewalInterval = Duration.seconds(20)
  /// The step number that tags the request to grant a lease.
  ///
  /// This number and the two below must differ from the step numbers that `LockContender` uses.
  private static let grantStep = 9
  private static let renewStep = 10
  private static let revokeStep = 11

  let isElection: Bool
  private var request: ServiceRequest?
  private var contender: LockContender?
  /// The lease that the node granted because the request didn't specify one.
  private var implicitLease: UInt64?
  private(set) var timerDeadline = Instant.distantFuture

  init(isElection: Bool) { self.isElection = isElection }

  var heldByteCount: Int {
    request.map { $0.name.count + $0.value.count } ?? contender?.pendingValue?.count ?? 0
  }
  var retainedByteCount: Int { 3 * (contender?.name.count ?? 0) }

  mutating func handle(
    message: borrowing Span<UInt8>,
    _ scope: inout EtcdScope
  ) throws(EtcdError) {
    let request = try ServiceRequest(message)
    guard request.lease != 0 else {
      self.request = request
      return scope.submit(.grantLease(ttl: Self.implicitLeaseTTL), step: Self.grantStep)
    }
    try begin(request, &scope)
  }

  private mutating func begin(
    _ request: ServiceRequest,
    _ scope: inout EtcdScope
  ) throws(EtcdError) {
    var contender = try LockContender(name: request.name, lease: request.lease)
    try contender.begin(value: isElection ? request.value : nil, &scope)
    self.contender = contender
  }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ scope: inout EtcdScope
  ) throws(EtcdError) {
    if step == Self.renewStep {
      // A failed renewal is retried at the next interval. Leases don't expire while there is no
      // leader.
      if case .renewed([false])? = try? Reply(decodingAll: reply) { throw .sessionExpired }
      return
    }
    // A client that resent the call would wait behind the key of its own first attempt.
    if implicitLease != nil, case .failure(let failure)? = try? Reply(decodingAll: reply),
      failure.code == .shuttingDown
    {
      throw .connectionClosing
    }
    if step == Self.grantStep {
      guard case .leaseGranted(let id, _) = try Reply(reply), var request = request.take() else {
        throw .unexpectedReply
      }
      request.lease = id
      implicitLease = id
      timerDeadline = scope.context.now.advanced(by: Self.renewalInterval)
      return try begin(request, &scope)
    }
    guard
      case .acquired(let lease, let current)? = try contender?.handleReply(reply, to: step, &scope),
      let contender
    else {
      return
    }
    var header = scope.header(current)
    if isElection { header.revision = contender.joinRevision.rawValue }
    scope.respond { [isElection] output in
      header.encode(into: &output)
      guard isElection else { return output.append(field: 2, contender.key) }
      output.append(message: 2) { leader in
        leader.append(field: 1, contender.name)
        leader.append(field: 2, contender.key)
        leader.append(field: 3, contender.createRevision.rawValue)
        leader.append(field: 4, lease)
      }
    }
  }

  mutating func handleEvent(
    _ encodedEvent: EncodedWatchEvent,
    for watch: UInt32,
    _ scope: inout EtcdScope
  ) throws(EtcdError) {
    try contender?.handleEvent(encodedEvent, for: watch, &scope)
  }

  mutating func handleTimer(_ scope: inout EtcdScope) {
    guard let implicitLease else { return }
    timerDeadline = scope.context.now.advanced(by: Self.renewalInterval)
    scope.submit(.renewLeases([implicitLease]), step: Self.renewStep)
  }

  func cancel(_ scope: inout EtcdScope) {
    contender?.cancel(&scope)
    if let implicitLease { scope.submit(.revokeLease(implicitLease), step: Self.revokeStep) }
  }
}

/// Implements the `Leader` and `Observe` RPCs, which report the candidate with the oldest key.
struct LeaderCall: EtcdCall {
  private static let lookupStep = 1
  private static let watchStep = 2

  let isStreaming: Bool
  private var name: [UInt8] = []
  private var scan: RangeScan?
  /// The oldest candidate that the scan has found so far.
  private var oldest: KeyValue?
  private var isWatching = false
  /// Whether a watch event arrived during the current leader lookup.
  private var needsRefresh = false
  private var lastSentRevision = Revision.zero

  init(isStreaming: Bool) { self.isStreaming = isStreaming }

  var heldByteCount: Int { oldest.map { $0.key.count + $0.value.count } ?? 0 }
  var retainedByteCount: Int { 3 * name.count }

  mutating func handle(
    message: borrowing Span<UInt8>,
    _ scope: inout EtcdScope
  ) throws(EtcdError) {
    let name = try ServiceRequest(message).name
    guard name.count < CommandLimits.keyByteCount else { throw .tooLarge }
    self.name = name
    try resume(&scope)
  }

  /// Starts looking for the leader.
  mutating func resume(_ scope: inout EtcdScope) throws(EtcdError) {
    guard scan == nil, scope.acquire(.scan) else { return }
    var request = RangeRequest()
    request.key = LockContender.prefix(of: name)
    request.end = KeyRange(prefix: request.key).end ?? [0]
    scan = try RangeScan(request)
    scan?.requestNextPage(&scope, step: Self.lookupStep)
  }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ scope: inout EtcdScope
  ) throws(EtcdError) {
    guard step == Self.lookupStep, var scan = scan.take() else {
      _ = try Reply(reply)
      return
    }
    let entries = try scan.handle(reply, &scope.context.budget).map { $0.copied(from: reply) }
    oldest = ([oldest].compactMap(\.self) + entries).min { $0.created < $1.created }
    guard !scan.requestNextPage(&scope, step: Self.lookupStep) else {
      self.scan = scan
      return
    }
    scope.release(.scan)
    let leader = oldest.take()
    guard leader != nil || isStreaming else { throw EtcdError(.unknown, "election: no leader") }
    if let leader { sendLeader(leader, at: scan.revision, &scope) }
    guard isStreaming else { return }
    if !isWatching {
      isWatching = true
      let start = Revision(scan.revision.rawValue + 1)
      let range = KeyRange(prefix: LockContender.prefix(of: name))
      scope.watch(1, range, from: start, step: Self.watchStep)
    }
    if needsRefresh {
      needsRefresh = false
      scope.yield()
    }
  }

  private mutating func sendLeader(
    _ leader: KeyValue,
    at revision: Revision,
    _ scope: inout EtcdScope
  ) {
    guard leader.modified != lastSentRevision else { return }
    lastSentRevision = leader.modified
    let header = scope.header(revision)
    let body: (inout [UInt8]) -> Void = { output in
      header.encode(into: &output)
      leader.encodeForEtcd(field: 2, into: &output)
    }
    if isStreaming { scope.send(body) } else { scope.respond(body) }
  }

  mutating func handleEvent(
    _ encodedEvent: EncodedWatchEvent,
    for watch: UInt32,
    _ scope: inout EtcdScope
  ) throws(EtcdError) {
    if encodedEvent.compactedBelow != nil { isWatching = false }
    if scan == nil { scope.yield() } else { needsRefresh = true }
  }

  func cancel(_ scope: inout EtcdScope) { if isWatching { scope.cancelWatch(1) } }
}

/// The `Unlock`, `Proclaim`, and `Resign` RPCs.
enum LockCalls {
  static let unlock = UnaryCall { (message, scope) throws(EtcdError) in
    let key = try ServiceRequest(message).name
    guard case .single(let key) = try EtcdKeys(key, end: []) else { throw .emptyKey }
    scope.submit(.operation(.delete(Delete(key: key))))
  } onReply: { (reply, scope) throws(EtcdError) in
    guard case .deleted(let result) = try Reply(reply) else { throw .unexpectedReply }
    scope.respondWithHeader(at: result.revision)
  }

  /// Updates the election leader's value without starting a new election.
  static let proclaim = UnaryCall { (message, scope) throws(EtcdError) in
    let leader = try LeaderRequest(message)
    let put = try PutRequest(key: leader.key, value: leader.value, lease: leader.lease).operation
    submitIfLeader(leader, operation: put, &scope)
  } onReply: { (reply, scope) throws(EtcdError) in
    guard case .transaction(let result) = try Reply(reply) else { throw .unexpectedReply }
    guard result.succeeded else { throw EtcdError(.unknown, "election: not leader") }
    scope.respondWithHeader(at: result.revision)
  }

  /// Resigns leadership, succeeding even if the caller is no longer the leader.
  static let resign = UnaryCall { (message, scope) throws(EtcdError) in
    let leader = try LeaderRequest(message)
    submitIfLeader(leader, operation: .delete(Delete(key: leader.key)), &scope)
  } onReply: { (reply, scope) throws(EtcdError) in
    guard case .transaction(let result) = try Reply(reply) else { throw .unexpectedReply }
    scope.respondWithHeader(at: result.revision)
  }

  /// A `ProclaimRequest` or `ResignRequest` message, with the fields of its `LeaderKey`.
  private struct LeaderRequest {
    let key: [UInt8]
    let createRevision: Int64
    let lease: UInt64
    let value: [UInt8]

    init(_ message: borrowing Span<UInt8>) throws(EtcdError) {
      let fields = try ProtobufFields(message)
      let leaderKey = fields.bytes[1]
      guard !leaderKey.isEmpty else {
        throw EtcdError(.unknown, #""leader" field must be provided"#)
      }
      let leader = try ProtobufFields(leaderKey.span)
      key = leader.bytes[2]
      createRevision = leader.signed(3)
      lease = leader.integers[4]
      value = fields.bytes[2]
      guard case .single = try EtcdKeys(key, end: []) else { throw .emptyKey }
    }
  }

  private static func submitIfLeader(
    _ leader: LeaderRequest,
    operation: Operation,
    _ scope: inout EtcdScope
  ) {
    let createRevision = UInt64(clamping: leader.createRevision)
    let transaction = TransactionOperation(
      compares: [
        Compare(.exists(key: leader.key, true)), Compare(.created(key: leader.key, createRevision)),
      ],
      then: [operation]
    )
    scope.submit(.operation(.transaction(transaction)))
  }
}
