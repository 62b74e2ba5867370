import RoostBase
import RoostClientCore
import RoostWire

/// Drives an etcd client that makes one call at a time and runs watches on the same connection.
///
/// The client never retries a call, because etcd's protocol has no request IDs. After an error that
/// isn't the call's result, it sends the next call to another endpoint.
final class EtcdClientDriver: TextClientDriver {
  private enum LeaseMethod: String {
    case grant = "Lease/LeaseGrant"
    case revoke = "Lease/LeaseRevoke"
    case keepAlive = "Lease/LeaseKeepAlive"
    case timeToLive = "Lease/LeaseTimeToLive"
  }

  private enum Kind {
    /// A KV call with its indexes in `calls` and, for a register, in the cluster's history.
    case keyValue(index: Int, historyIndex: Int?)
    case lease(LeaseMethod)
    case snapshot
    case compaction
  }

  private struct PendingCall {
    let kind: Kind
    let stream: UInt32
    let startedAt: UInt64
    /// Whether the cluster had recovered from all faults when the call started.
    let mustSucceed: Bool
    var response: ProtobufMessage?
    /// The parts of a snapshot that have arrived.
    var file: [UInt8] = []
  }

  /// The response timeout, which exceeds the ten seconds that a node spends retrying a call.
  static let responseTimeout = 12 * SimulationPlan.second
  /// The gRPC codes that don't rule out that a write was executed: `UNKNOWN` and `UNAVAILABLE`.
  private static let indefiniteCodes = [2, 14]

  unowned let cluster: SimulatedCluster
  let client: SimulatedHTTPClient
  /// The KV calls, which ``EtcdModel`` checks at the end of the run.
  private(set) var calls: [RecordedEtcdCall] = []
  private var channel: SimulatedGRPCChannel?
  private var pendingCall: PendingCall?
  private var lease: SimulatedEtcdLease?
  private var watches: [SimulatedEtcdWatch] = []
  private var watchStream: UInt32?
  private var lastRevision = Revision.zero

  init(_ client: SimulatedHTTPClient, cluster: SimulatedCluster) {
    self.client = client
    self.cluster = cluster
  }

  var isBusy: Bool { pendingCall != nil }

  func begin() {
    if channel == nil {
      // A window of a few values makes the server split responses and wait for the client.
      let smallWindow = 8 * (Int(cluster.plan.workload.maxPadding) + 100)
      channel = SimulatedGRPCChannel(
        streamWindow: client.random.chance(1, in: 2) ? smallWindow : 65_535,
        token: cluster.plan.hasUsers ? adminToken : nil
      )
    }
    maintainWatches()
    if cluster.isWorkloadRunning {
      makeCall()
      schedule(.timeout, after: Self.responseTimeout)
    } else {
      scheduleNextOperation()
    }
    flush()
  }

  // MARK: Requests

  private func makeCall() {
    let workload = cluster.plan.workload
    // The time makes the value unique, even among the values of a restored cluster.
    let value = WorkloadPlan.value(
      cluster.now * 100 + UInt64(client.index),
      padding: client.random.below(workload.maxPadding / 8 + 1)
    )
    let key = Array("k\(client.random.below(workload.keyCount))".utf8)
    switch client.random.below(12) {
    // The liveness check expects the calls in the shared history to be retried until they succeed.
    case 0 where !cluster.hasSettled:
      let put = Put(key: key, value: value, options: WriteOptions(wantsPrevious: true))
      start(.put(key: key, value: value, lease: 0), value, as: .command(.operation(.put(put))))
    case 1 where !cluster.hasSettled:
      let read = EtcdKVRequest.Read(keys: EtcdKVRequest.Keys(key: key))
      start(.range(read), value, as: .query(.linearizable, .get(Get(key: key))))
    case 2...4:
      var read = EtcdKVRequest.randomRead(&client.random)
      if client.random.chance(1, in: 4) {
        read.revision = recentRevision()
      } else {
        read.isSerializable = client.random.chance(1, in: 4)
      }
      start(.range(read), value)
    case 5...7: makeLeaseCall(value)
    // The operator's backups, which follow the faults, must not have to wait for this one.
    case 8 where !cluster.faults.isHealed && client.random.chance(1, in: 10):
      start(.snapshot, "Maintenance/Snapshot", ProtobufMessage())
    case 9 where !cluster.faults.isHealed && client.random.chance(1, in: 4):
      var request = ProtobufMessage()
      request.add(1, revision: recentRevision())
      start(.compaction, "KV/Compact", request)
    default: start(.randomWrite(value, &client.random), value)
    }
  }

  private func recentRevision() -> Revision {
    Revision(lastRevision.rawValue - min(lastRevision.rawValue, client.random.below(20)))
  }

  private func makeLeaseCall(_ value: [UInt8]) {
    var request = ProtobufMessage()
    // Keep using an ended lease for a while, to check that it doesn't come back.
    guard let current = lease, !current.hasEnded || client.random.chance(1, in: 3) else {
      request.add(1, integer: client.random.draw(from: 2...4))
      return start(.lease(.grant), LeaseMethod.grant.rawValue, request)
    }
    let methods: [LeaseMethod] = [.keepAlive, .keepAlive, .timeToLive, .revoke]
    let choice = Int(client.random.below(7))
    guard choice < methods.count else {
      // The lease model expects that no client deletes these keys.
      let key = Array("e\(client.random.below(4))".utf8)
      return start(.put(key: key, value: value, lease: current.id), value)
    }
    if methods[choice] == .revoke { lease?.willRevoke() }
    request.add(1, integer: current.id)
    start(.lease(methods[choice]), methods[choice].rawValue, request)
  }

  /// Starts a KV call, and adds it to the shared history if `nativeCall` isn't `nil`.
  private func start(_ request: EtcdKVRequest, _ value: [UInt8], as nativeCall: CallKind? = nil) {
    let kind = Kind.keyValue(
      index: calls.count,
      historyIndex: nativeCall == nil ? nil : cluster.history.count
    )
    calls.append(
      RecordedEtcdCall(
        client: client.index,
        request: request,
        value: value,
        knownRevision: cluster.highestObservedRevision
      )
    )
    if let nativeCall {
      cluster.history.append(
        RecordedCall(client: client.index, kind: nativeCall, startedAt: cluster.now)
      )
      cluster.report.callCount += 1
    }
    start(kind, request.method.name, request.message)
  }

  private func start(_ kind: Kind, _ method: String, _ request: ProtobufMessage) {
    guard let stream = channel?.open(method) else { preconditionFailure("channel must be open") }
    channel?.send(request, on: stream, isLast: true)
    cluster.trace("client \(client.index + 1)", "called \(method) on node \(client.node + 1)")
    pendingCall = PendingCall(
      kind: kind,
      stream: stream,
      startedAt: cluster.now,
      mustSucceed: cluster.hasSettled
    )
  }

  // MARK: Responses

  func processInput() {
    let bytes = client.receiveBuffer
    client.receiveBuffer = []
    do throws(WireError) {
      for event in try channel?.receive(bytes) ?? [] where channel != nil { try handle(event) }
    } catch {
      report("received a malformed response: \(error)")
    }
    flush()
  }

  private func handle(_ event: SimulatedGRPCChannel.Event) throws(WireError) {
    switch event {
    case .message(let stream, let message):
      if stream == watchStream { return try handleWatchResponse(message) }
      guard stream == pendingCall?.stream else { return }
      if case .snapshot? = pendingCall?.kind {
        pendingCall?.file += message.bytes(3)
        return
      }
      guard pendingCall?.response == nil else { throw .invalid("number of response messages") }
      pendingCall?.response = message
    case .end(let stream, let code, let text):
      if stream == watchStream { watchStream = nil }
      guard let call = pendingCall, stream == call.stream else { return }
      cluster.trace("client \(client.index + 1)", "received gRPC status \(code) \(text)")
      if Self.indefiniteCodes.contains(code) {
        if call.mustSucceed { report("received '\(text)' from a healthy cluster") }
        return failConnection(text)
      }
      pendingCall = nil
      scheduleNextOperation()
      guard code == 0 else { return handleRejection(text, of: call) }
      recordProgress(of: call, isComplete: true)
      switch (call.kind, call.response) {
      case (.snapshot, _): checkSnapshot(call.file)
      case (_, nil): throw .invalid("number of response messages")
      case (.compaction, _): cluster.hit(.etcdCompacted)
      case (.lease(let method), let response?):
        handleLeaseResponse(response, to: method, sentAt: call.startedAt)
      case (.keyValue(let index, let historyIndex), let response?):
        try handleResponse(response, toCallAt: index, historyIndex)
      }
    case .goAway: failConnection("received GOAWAY")
    }
  }

  private func handleResponse(
    _ response: ProtobufMessage,
    toCallAt index: Int,
    _ historyIndex: Int?
  ) throws(WireError) {
    let request = calls[index].request
    let result = try EtcdKVResult(response, field: request.method.field)
    let revision = try response.message(1).revision(3)
    calls[index].outcome = .replied(result, at: revision)
    lastRevision = revision
    cluster.highestObservedRevision = max(cluster.highestObservedRevision, revision)
    cluster.updateFingerprint(revision.rawValue)
    if case .transaction = request { cluster.hit(.etcdTransactionCompleted) }
    if case .put(_, _, let id) = request, id != 0 { observeLease(exists: true) }
    guard let historyIndex else { return }
    let reply: Reply
    switch result {
    case .range(let entries, _, _): reply = .value(revision: revision, entries.first)
    case .put(let previous):
      let version = (previous?.version ?? 0) + 1
      reply = .written(WriteReply(revision: revision, version: version, previous: previous))
    case .delete, .transaction: preconditionFailure("only gets and puts are in the shared history")
    }
    cluster.record(.replied(reply.encoded()), at: historyIndex)
  }

  private func handleLeaseResponse(
    _ response: ProtobufMessage,
    to method: LeaseMethod,
    sentAt time: UInt64
  ) {
    let id = response.integer(2)
    let ttl = response.integer(3)
    switch method {
    case .grant: lease = SimulatedEtcdLease(id: id, ttl: ttl, requestedAt: time)
    case .revoke:
      observeLease(exists: true)
      observeLease(exists: false)
    case .timeToLive:
      // A missing lease has a TTL of -1.
      observeLease(exists: ttl != .max)
    case .keepAlive:
      observeLease(exists: ttl > 0)
      guard ttl > 0 else { return }
      if ttl != lease?.ttl { report("renewed lease \(id) with the wrong TTL of \(ttl) s") }
      lease?.didRenew(requestedAt: time)
      cluster.hit(.etcdLeaseRenewed)
    }
  }

  /// Checks a snapshot against the SHA-256 digest that it ends with.
  private func checkSnapshot(_ file: [UInt8]) {
    guard SHA256.hash(file.dropLast(32)).elementsEqual(file.suffix(32)) else {
      return report("received a snapshot of \(file.count) bytes with the wrong digest")
    }
    cluster.hit(.etcdSnapshotDownloaded)
  }

  /// Handles an error that implies that the call had no effect.
  private func handleRejection(_ text: String, of call: PendingCall) {
    var readsRange = false
    var usesLease = false
    if case .lease = call.kind { usesLease = true }
    if case .keyValue(let index, let historyIndex) = call.kind {
      calls[index].outcome = .rejected(text)
      recordFailure(at: historyIndex, mayHaveExecuted: false)
      if case .put(_, _, let id) = calls[index].request { usesLease = id != 0 }
      readsRange = calls[index].request.containsRange
    }
    if usesLease, text.hasSuffix("lease not found") { return observeLease(exists: false) }
    // History is short in most runs, so it can even be compacted between the pages of a range.
    // If the range is part of a transaction, `EtcdModel` looks for its puts and deletions.
    if readsRange, text.hasSuffix("has been compacted") { return }
    if case .compaction = call.kind, text.hasSuffix("has been compacted") { return }
    // A disk can be full until the faults end, and the quota model checks the other rejections.
    let mayBeFull = !call.mustSucceed || cluster.checker.quotas.rejectionCount > 0
    // With small limits, the deduplication table can fill up at any time.
    if text.hasSuffix("too many requests") || mayBeFull && text.hasSuffix("space exceeded") {
      let isAtCapacity = cluster.checker.lastCapacityErrorTime > call.startedAt
      recordProgress(of: call, isComplete: isAtCapacity)
      // A full cluster is no reason to leave a healthy node.
      if !isAtCapacity { failConnection(text) }
      return
    }
    report("received unexpected error '\(text)'")
  }

  private func recordProgress(of call: PendingCall, isComplete: Bool) {
    var callClass = RecoveryChecker.CallClass.write
    switch call.kind {
    case .snapshot, .compaction: return
    case .lease(let method): if method == .timeToLive { callClass = .read }
    case .keyValue(let index, _):
      guard case .range(let read) = calls[index].request else { break }
      if read.isSerializable { return }
      callClass = .read
    }
    let start = call.startedAt
    cluster.recordProgress(of: client.index, callClass, startedAt: start, isComplete: isComplete)
  }

  private func recordFailure(at historyIndex: Int?, mayHaveExecuted: Bool) {
    guard let historyIndex else { return }
    let failure = CallFailure(
      reason: .timedOut,
      mayHaveExecuted: mayHaveExecuted && cluster.history[historyIndex].isCommand
    )
    cluster.record(.failed(failure), at: historyIndex)
  }

  private func observeLease(exists: Bool) {
    let checksTime = cluster.checker.checksTime
    guard let problem = lease?.observe(exists: exists, at: cluster.now, checksTime: checksTime)
    else { return }
    report("found that \(problem)")
  }

  private func report(_ problem: String) { report("etcd", problem) }

  // MARK: Watches

  /// Starts the watches if they aren't running, and sometimes requests their progress.
  private func maintainWatches() {
    if watches.isEmpty {
      for _ in 0..<client.random.draw(from: 1...2) {
        watches.append(SimulatedEtcdWatch(for: client, from: .zero, in: cluster))
      }
    }
    var requests: [ProtobufMessage] = []
    if watchStream == nil {
      watchStream = channel?.open("Watch/Watch")
      for index in watches.indices {
        requests.append(watches[index].makeCreateRequest(in: cluster))
      }
    }
    if client.random.chance(1, in: 3) {
      let count = Int(client.random.draw(from: 1...3))
      requests += repeatElement(ProtobufMessage().wrapped(inField: 3), count: count)
    }
    guard let watchStream else { preconditionFailure("channel must be open") }
    for request in requests { channel?.send(request, on: watchStream, isLast: false) }
  }

  private func handleWatchResponse(_ response: ProtobufMessage) throws(WireError) {
    let id = response.integer(2)
    // The answer to a progress request has the ID -1, and applies to every confirmed watch.
    let isBroadcast = id == .max && !response.flag(4)
    let recipients = watches.indices.filter {
      isBroadcast ? watches[$0].isCreated : watches[$0].id == id
    }
    guard isBroadcast || !recipients.isEmpty else { throw .invalid("watch ID") }
    for index in recipients {
      if response.flag(4) { return replaceWatch(at: index, canceledBy: response) }
      guard let problem = try watches[index].handle(response, in: cluster) else { continue }
      cluster.reportViolation("watch", "client \(client.index + 1)'s etcd watch \(problem)")
    }
  }

  private func replaceWatch(at index: Int, canceledBy response: ProtobufMessage) {
    let current = watches[index]
    let compactRevision = response.revision(5)
    guard compactRevision > current.nextRevision else {
      return report("lost its watch at \(current.nextRevision), compacted to \(compactRevision)")
    }
    cluster.hit(.watchCompacted)
    cluster.watches[current.index].isFinished = true
    watches[index] = SimulatedEtcdWatch(for: client, from: compactRevision, in: cluster)
    guard let stream = watchStream else { return }
    // If the stream were replaced every time, a short history would starve its other watches.
    guard !cluster.faults.isHealed, client.random.chance(1, in: 2) else {
      channel?.send(watches[index].makeCreateRequest(in: cluster), on: stream, isLast: false)
      return
    }
    watchStream = nil
    channel?.cancel(stream)
  }

  // MARK: Connections

  private func flush() {
    guard let bytes = channel?.takeOutput(), !bytes.isEmpty else { return }
    send(Array(client.sendBuffer) + bytes)
  }

  /// Returns `request` unchanged, because the channel adds the token to each call's headers.
  func authenticated(_ request: [UInt8]) -> [UInt8] { request }

  func didDisconnect() {
    channel = nil
    watchStream = nil
    if case .keyValue(_, let historyIndex)? = pendingCall?.kind {
      recordFailure(at: historyIndex, mayHaveExecuted: true)
    }
    if let call = pendingCall.take() { recordProgress(of: call, isComplete: false) }
    selectNextNode()
    scheduleNextOperation()
  }
}

extension SimulatedCluster {
  /// The KV calls of all etcd clients.
  var etcdCalls: [RecordedEtcdCall] {
    textDrivers.flatMap { ($0 as? EtcdClientDriver)?.calls ?? [] }
  }
}
