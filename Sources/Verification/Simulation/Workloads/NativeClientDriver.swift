import RoostBase
import RoostClientCore
import RoostStore
import RoostWire

/// Runs the workload on production client state machines, over the native protocol.
final class NativeClientDriver: ClientDriver {
  /// Returns the checker of a native client, which leaves a node that is three seconds behind.
  ///
  /// After a long outage, a client with one address tries a new connection only every five seconds.
  static func recoveryChecker(for route: ClientPlan.Route) -> RecoveryChecker {
    let seconds: UInt64 = route == .name || route == .balancer ? 6 : 3
    return RecoveryChecker(protocolName: "native", attemptTimeout: seconds * SimulationPlan.second)
  }

  private unowned let cluster: SimulatedCluster
  private(set) var clients: [SimulatedClient] = []
  private var workloadRandom: SplitMix64

  private var now: UInt64 { cluster.now }
  private var plan: SimulationPlan { cluster.plan }

  init(cluster: SimulatedCluster, workloadSeed: SplitMix64) {
    self.cluster = cluster
    workloadRandom = workloadSeed
  }

  func addClient(_ index: Int, _ random: SplitMix64) {
    var random = random
    let clock = VirtualClock(start: random.below(1_000_000_000_000), drift: 0, globalTime: 0)
    let client = SimulatedClient(
      index: index,
      plan: plan,
      endpoints: endpoints(of: index),
      clock: clock,
      random: random
    )
    clients.append(client)
    cluster.logIn(client)
    startLanes(of: client)
    startWatches(of: client)
  }

  /// Takes over an idle client of the cluster that this one replaces, whose connections are reset.
  func adopt(_ client: SimulatedClient) {
    cluster.hit(.clientSurvivedRestore)
    clients.append(client)
    client.formerSession = client.machine.openSession
    client.nextTick = .max
    for id in client.watches.keys.sorted() {
      client.watches[id] = cluster.watches.count
      let request = WatchRequest(watch: 0, range: .all)
      cluster.watches.append(
        RecordedWatch(
          client: client.index,
          generation: client.generation,
          request: request,
          knownRevision: client.highestRevision,
          predatesRestore: true
        )
      )
    }
    let links = client.connections.keys.sorted()
    client.connections = [:]
    for link in links { client.didDisconnect(link, reason: "connection reset", at: now) }
    performEffects(client)
    startLanes(of: client)
  }

  /// Returns a client's endpoint addresses, which are node indexes formatted as strings.
  private func endpoints(of client: Int, startingAt node: Int? = nil) -> [String] {
    let addresses = (0..<plan.nodeCount).map { "\(($0 + (node ?? client)) % plan.nodeCount)" }
    return plan.clients[client].route == .list ? addresses : [addresses[0]]
  }

  private func hostIndex(of client: Int) -> Int { plan.nodeCount + client }

  // MARK: Calls

  private func startLanes(of client: SimulatedClient) {
    for lane in 0..<client.plan.concurrency { scheduleLane(client, lane) }
  }

  private func scheduleLane(_ client: SimulatedClient, _ lane: Int) {
    var delay = client.random.draw(from: client.plan.thinkTime)
    // Once faults are healed, a low request rate is enough to check liveness.
    if cluster.faults.isHealed { delay += client.random.draw(from: 100_000_000...500_000_000) }
    let event = SimulatedCluster.SimulationEvent.lane(
      client: client.index,
      generation: client.generation,
      lane: lane
    )
    cluster.queue.add(event, at: now + delay)
  }

  func makeCall(_ client: SimulatedClient, _ generation: Int, _ lane: Int) {
    guard client.generation == generation, cluster.isWorkloadRunning else { return }
    guard cluster.isAuthSetupComplete || client.index == 0 && lane == 0 else {
      return scheduleLane(client, lane)
    }
    retryRejectedWatches(of: client)
    let kind =
      cluster.operatorCall(client) ?? client.takeFollowUpCall(lane: lane)
      ?? randomCall(for: client)
    start(kind, on: client, lane: lane, timeout: client.plan.timeout)
  }

  /// Starts a call that belongs to no lane, so that its end starts no other.
  func startLoadCall(_ kind: CallKind, on client: SimulatedClient) {
    start(kind, on: client, lane: nil, timeout: LoadPlan.callTimeout)
  }

  private func start(_ kind: CallKind, on client: SimulatedClient, lane: Int?, timeout: UInt64) {
    var call = RecordedCall(client: client.index, kind: kind, startedAt: now)
    call.knownRevision = client.highestRevision
    call.isAbandoned =
      plan.workload.hasCarelessClients && !cluster.faults.isHealed && client.random.chance(1, in: 5)
    cluster.history.append(call)
    cluster.report.callCount += 1
    cluster.trace("client \(client.index + 1)", "requested \(kind.traceDescription)")
    let timesOut = call.isAbandoned && client.random.chance(1, in: 2)
    let timeout = timesOut ? client.random.draw(from: 1...30_000_000) : timeout
    let historyIndex = cluster.history.count - 1
    let id = client.call(kind, lane: lane, historyIndex: historyIndex, timeout: timeout, at: now)
    if call.isAbandoned, !timesOut {
      client.cancellations.append((id, client.random.below(1 << client.random.below(5))))
    }
    performEffects(client)
  }

  private func randomCall(for client: SimulatedClient) -> CallKind {
    func draw() -> CallKind {
      plan.workload.randomCall(&workloadRandom, uniqueID: cluster.nextValueID, for: client)
    }
    // A workload may have no operations at all.
    for _ in 0..<(client.plan.isSteadyWriter ? 50 : 0) {
      if case .command(.operation(let operation)) = draw() {
        return .command(.operation(operation))
      }
    }
    return draw()
  }

  func tick(_ client: SimulatedClient) {
    guard client.nextTick <= now else { return }
    client.nextTick = .max
    client.tick(at: now)
    performEffects(client)
  }

  /// Executes the client state machine's effects, mirroring `ClientEngine`.
  private func performEffects(_ client: SimulatedClient) {
    client.cancelDueCalls(at: now)
    while !client.effects.isEmpty {
      let effects = client.effects
      client.effects = ClientEffects()
      for link in effects.closes { close(link.rawValue, of: client) }
      for connect in effects.connects { dial(client, connect.link.rawValue, connect.endpoint) }
      for send in effects.sends { self.send(send.bytes, on: send.link.rawValue, of: client) }
      for completion in effects.results { finish(completion.call, completion.result, of: client) }
      for notice in effects.notices { handle(notice, client) }
    }
    let deadline = client.clock.globalTime(at: client.machine.nextDeadline)
    guard deadline < client.nextTick else { return }
    client.nextTick = max(deadline, now + 1000)
    cluster.queue.add(.client(client.index), at: client.nextTick)
  }

  private func finish(_ id: CallID, _ result: CallResult, of client: SimulatedClient) {
    guard let call = client.calls.removeValue(forKey: id) else {
      return cluster.reportViolation(
        "unexpected response",
        "client \(client.index + 1) received a response for unknown call \(id)"
      )
    }
    cluster.record(result, at: call.historyIndex)
    cluster.recordProgress(of: cluster.history[call.historyIndex])
    // A client with a load has no lanes, so nothing takes the follow-up call.
    let lane = call.lane ?? 0
    client.didComplete(cluster.history[call.historyIndex], lane: lane, plan.workload, at: now)
    if call.lane != nil { scheduleLane(client, lane) }
  }

  /// Kills a client process and starts a replacement.
  func restart(client index: Int, on node: Int? = nil) {
    let client = clients[index]
    cluster.trace("client \(client.index + 1)", "crashed")
    if !client.calls.isEmpty { cluster.hit(.clientDied) }
    for link in client.connections.keys.sorted() { close(link, of: client) }
    client.restart(endpoints: endpoints(of: client.index, startingAt: node))
    cluster.logIn(client)
    startLanes(of: client)
    startWatches(of: client)
  }

  // MARK: Connections

  private func dial(_ client: SimulatedClient, _ link: UInt64, _ endpoint: Int) {
    let node = nextNode(of: client) ?? Int(client.machine.endpoints[endpoint].address) ?? 0
    client.lastDialedNode = node
    let end = SimulatedConnection.End(
      host: hostIndex(of: client.index),
      generation: UInt64(client.generation),
      token: link
    )
    client.connections[link] = cluster.open(from: end, to: node)
  }

  /// Returns the node that a new connection reaches, or `nil` if the endpoint determines it.
  private func nextNode(of client: SimulatedClient) -> Int? {
    guard let last = client.lastDialedNode else { return nil }
    let order = (1...plan.nodeCount).map { (last + $0) % plan.nodeCount }
    switch client.plan.route {
    case .list, .oneNode: return nil
    case .name: return order.first
    case .balancer: return order.first(where: cluster.healthyMajority.contains) ?? order.first
    }
  }

  /// Returns the client that opened `connection`, or `nil` if that client has closed it.
  private func owner(of connection: SimulatedConnection) -> SimulatedClient? {
    let client = clients[connection.initiator.host - plan.nodeCount]
    return client.connections[connection.initiator.token] === connection ? client : nil
  }

  func didConnect(_ connection: SimulatedConnection) {
    if let externalClient = connection.externalClient { return externalClient.didConnect() }
    guard let client = owner(of: connection) else { return }
    client.didConnect(connection.initiator.token, at: now)
    performEffects(client)
  }

  private func send(_ bytes: [UInt8], on link: UInt64, of client: SimulatedClient) {
    let bytes = RequestForgery.applyInjectedBug(plan.bug, to: bytes) {
      [history = cluster.history] correlationID in
      client.calls[CallID(correlationID)].map { history[$0.historyIndex].identity != nil } ?? false
    }
    recordIdentities(in: bytes, of: client)
    guard let connection = client.connections[link] else { return }
    let host = hostIndex(of: client.index)
    // Clients have unbounded send buffers.
    connection.upstream.isUnbounded = true
    _ = cluster.write(bytes, from: 0, on: connection, at: host) { header, body in
      let isConfirmed =
        header.kind == .query && body.first == ReadLevel.linearizable.rawValue
      if header.kind == .watch,
        (try? WatchRequest(decodingAll: Array(body)))?.isResumed == true
      {
        cluster.hit(.watchResumed)
      }
      let isForged = plan.bug == .driver(.readsNotConfirmed) && header.kind == .query
      var frame: [UInt8] = []
      frame.appendFrame(header.kind, correlationID: header.correlationID) {
        $0 += isForged ? RequestForgery.downgradingReadLevel(body)[...] : body
      }
      let annotation = Flow.Annotation.request(
        correlationID: header.correlationID,
        kind: header.kind,
        isConfirmedRead: isConfirmed
      )
      return [Flow.Chunk(bytes: frame, annotation: annotation)]
    }
  }

  /// Records the identity of each outgoing request so that checkers can find it in the log.
  private func recordIdentities(in bytes: [UInt8], of client: SimulatedClient) {
    var input = bytes.span
    while let header = try? FrameHeader.next(in: &input, bodyLimit: FrameHeader.bodyLimit) {
      let body = input.extracting(first: header.bodyByteCount)
      input = input.extracting(droppingFirst: header.bodyByteCount)
      guard header.kind == .request, let call = client.calls[CallID(header.correlationID)] else {
        continue
      }
      var remaining = body.extracting(...)
      guard let identity = try? RequestIdentity(decoding: &remaining) else { continue }
      // A retry may use a new request ID. Keep the previous ID only if that attempt was executed.
      let shouldReplace =
        cluster.history[call.historyIndex].identity.map { cluster.checker.execution(of: $0) == nil }
        ?? true
      if shouldReplace { cluster.history[call.historyIndex].identity = identity }
    }
  }

  /// Delivers all received bytes to the client immediately.
  func receive(on connection: SimulatedConnection) {
    if let externalClient = connection.externalClient {
      return cluster.receive(on: connection, for: externalClient)
    }
    let flow = connection.downstream
    guard let client = owner(of: connection) else { return }
    while flow.readableByteCount > 0 {
      let (bytes, _) = flow.read(cluster.network.readLength(available: flow.readableByteCount))
      client.didReceive(bytes, on: connection.initiator.token, at: now)
      performEffects(client)
      guard owner(of: connection) != nil else { return }
    }
    if flow.hasReceivedEOF { connectionDidClose(connection) }
  }

  /// Closes a connection from the client side.
  private func close(_ link: UInt64, of client: SimulatedClient) {
    guard let connection = client.connections.removeValue(forKey: link) else { return }
    cluster.close(connection, at: hostIndex(of: client.index))
  }

  func connectionDidClose(_ connection: SimulatedConnection) {
    if let externalClient = connection.externalClient {
      return cluster.connectionDidClose(connection, of: externalClient)
    }
    guard let client = owner(of: connection) else { return }
    client.connections[connection.initiator.token] = nil
    cluster.close(connection, at: hostIndex(of: client.index))
    client.didDisconnect(connection.initiator.token, reason: "connection reset", at: now)
    performEffects(client)
  }

  // MARK: Watches

  /// The maximum number of identical watches that a client starts together.
  static let maxDuplicateWatches = 3

  private func startWatches(of client: SimulatedClient) {
    for _ in 0..<client.plan.watchCount {
      var random = client.random.split()
      let request = randomWatchRequest(from: nil, &random)
      // Start duplicate watches to exercise event sharing on a connection.
      let watchCount =
        random.chance(1, in: 2) ? 1 + random.below(UInt64(Self.maxDuplicateWatches)) : 1
      for _ in 0..<watchCount { startWatch(request, client) }
    }
  }

  private func retryRejectedWatches(of client: SimulatedClient) {
    while client.rejectedWatchCount > 0 {
      client.rejectedWatchCount -= 1
      startWatch(client, from: .zero)
    }
  }

  private func startWatch(_ client: SimulatedClient, from start: Revision) {
    var random = client.random.split()
    startWatch(randomWatchRequest(from: start, &random), client)
  }

  /// Returns a watch request for a random prefix, starting at the current or an earlier revision.
  private func randomWatchRequest(from start: Revision?, _ random: inout SplitMix64) -> WatchRequest
  {
    let prefix = random.choose(from: plan.workload.watchPrefixes)
    var startRevision = start ?? .zero
    let latestRevision = cluster.checker.oracle.revision.rawValue
    if start == nil, latestRevision > 0, random.chance(1, in: 3) {
      startRevision = Revision(latestRevision - random.below(min(latestRevision, 60)))
      cluster.hit(.watchReplayed)
    }
    var request = WatchRequest(
      watch: 0,
      range: prefix.isEmpty ? .all : KeyRange(prefix: Array(prefix.utf8)),
      start: startRevision
    )
    request.excludesPuts = random.chance(1, in: 10)
    request.excludesDeletes = !request.excludesPuts && random.chance(1, in: 10)
    request.wantsProgress = random.chance(1, in: 2)
    return request
  }

  private func startWatch(_ request: WatchRequest, _ client: SimulatedClient) {
    let id = client.machine.watch(request, now: client.now(now), into: &client.effects)
    client.watches[id] = cluster.addWatch(request, of: client.index, generation: client.generation)
    let prefix = String(decoding: request.range.start, as: UTF8.self)
    cluster.trace(
      "client \(client.index + 1)",
      "started watch \(id) on prefix '\(prefix)' from revision \(request.start)"
    )
    performEffects(client)
  }

  private func handle(_ notice: ClientNotice, _ client: SimulatedClient) {
    switch notice {
    case .watch(let id, let update):
      guard let index = client.watches[id] else {
        return cluster.reportViolation(
          "unexpected event",
          "client \(client.index + 1) received an event for unknown watch \(id)"
        )
      }
      handle(update, of: index, id, client)
    case .lockLost(let token, let loss):
      cluster.hit(.lockLossReported)
      if loss == .forced { cluster.checkRevocation(of: token, client) }
    case .sessionEnded(let session): cluster.checkLoss(of: session.rawValue, "session", client)
    case .renewalRejected: break
    case .leaseEnded(let lease):
      cluster.checkLoss(of: lease, "lease", client)
      client.keepAliveLeases.removeAll { $0 == lease }
    }
  }

  private func handle(
    _ update: ClientWatchUpdate,
    of index: Int,
    _ id: WatchID,
    _ client: SimulatedClient
  ) {
    switch update {
    case .interruption(let reason): cluster.watches[index].isInterrupted = reason != nil
    case .started(let startRevision):
      if let violation = cluster.watches[index].didStart(
        at: startRevision,
        in: cluster.checker.record
      ) {
        cluster.reportViolation("watch", "watch \(id) \(violation)")
      }
    case .changes(let changes, let revision, let isComplete):
      cluster.trace(
        "client \(client.index + 1)",
        "received \(changes.count) changes through revision \(revision)"
      )
      let range = cluster.watches[index].request.range
      if cluster.isGuest(client),
        let change = changes.first(where: {
          !cluster.checker.permissions.hadReadPermission(for: range, since: $0.entry.modified)
        })
      {
        cluster.reportViolation(
          "access control",
          "guest watch \(id) received an event without permission: \(change.traceDescription)"
        )
      }
      let end = isComplete ? revision : nil
      if let violation = cluster.watches[index].didReceive(
        changes,
        through: end,
        in: cluster.checker.record
      ) {
        cluster.reportViolation("watch", "watch \(id) \(violation)")
      }
      let byteCount = changes.reduce(0) { $0 + $1.byteCount }
      client.machine.didRead(byteCount, of: id, now: client.now(now), into: &client.effects)
    case .compacted(let oldest):
      cluster.hit(.watchCompacted)
      cluster.watches[index].isFinished = true
      client.watches[id] = nil
      cluster.trace("client \(client.index + 1)", "watch compacted; oldest revision is \(oldest)")
      startWatch(client, from: oldest)
    case .refused(let failure):
      cluster.watches[index].isFinished = true
      client.watches[id] = nil
      handleRefusal(failure, of: id, client)
    }
  }

  private func handleRefusal(_ failure: Failure, of id: WatchID, _ client: SimulatedClient) {
    cluster.trace("client \(client.index + 1)", "watch rejected: \(failure.code)")
    switch failure.code {
    case .futureRevision:
      cluster.reportViolation("watch", "watch \(id) is ahead of revision \(failure.detail)")
    case .permissionDenied:
      cluster.hit(.guestWatchRevoked)
      client.rejectedWatchCount += 1
    default: startWatch(client, from: .zero)
    }
  }
}
