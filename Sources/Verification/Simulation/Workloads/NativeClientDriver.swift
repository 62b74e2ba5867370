import RoostBase
import RoostClientCore
import RoostStore
import RoostWire

/// Runs the workload on production client state machines, over the native protocol.
final class NativeClientDriver: ClientDriver {
  private unowned let cluster: SimulatedCluster
  private(set) var clients: [SimulatedClient] = []
  private var workloadRandom: SplitMix64

  private var now: UInt64 { cluster.now }
  private var plan: SimulationPlan { cluster.plan }

  init(cluster: SimulatedCluster, workloadSeed: SplitMix64) {
    self.cluster = cluster
    workloadRandom = workloadSeed
  }

  func addClient(_ number: Int, _ random: SplitMix64) {
    var random = random
    let clock = VirtualClock(start: random.below(1_000_000_000_000), drift: 0, world: 0)
    let client = SimulatedClient(
      number: number,
      plan: plan.clients[number],
      endpoints: endpoints(of: number),
      clock: clock,
      random: random
    )
    clients.append(client)
    cluster.logIn(client)
    startLanes(of: client)
    startWatches(of: client)
  }

  /// The nodes that a client knows; an endpoint's name is the node's number.
  private func endpoints(of client: Int) -> [String] {
    let all = (0..<plan.nodeCount).map { "\(($0 + client) % plan.nodeCount)" }
    return plan.clients[client].knowsOneEndpoint ? [all[0]] : all
  }

  private func place(of client: Int) -> Int { plan.nodeCount + client }

  // MARK: Calls

  private func startLanes(of client: SimulatedClient) {
    for lane in 0..<client.plan.lanes { scheduleLane(client, lane) }
  }

  private func scheduleLane(_ client: SimulatedClient, _ lane: Int) {
    var pause = client.random.draw(from: client.plan.thinkTime)
    // After the faults a few calls are enough to see that all is well.
    if cluster.faults.isHealed { pause += client.random.draw(from: 100_000_000...500_000_000) }
    let event = SimulatedCluster.SimulationEvent.lane(
      client: client.number,
      generation: client.generation,
      lane: lane
    )
    cluster.queue.add(event, at: now + pause)
  }

  func makeCall(_ client: SimulatedClient, _ generation: Int, _ lane: Int) {
    guard client.generation == generation, cluster.isWorking else { return }
    guard cluster.isOpenForAll || client.number == 0 && lane == 0 else {
      return scheduleLane(client, lane)
    }
    startRefusedWatches(of: client)
    let kind =
      cluster.operatorCall(client) ?? client.takeNext(lane: lane)
      ?? plan.workload.draw(&workloadRandom, number: UInt64(cluster.history.count + 1), for: client)
    var call = RecordedCall(client: client.number, kind: kind, startedAt: now)
    call.knownRevision = client.newestRevision
    cluster.history.append(call)
    cluster.report.callCount += 1
    cluster.trace("client \(client.number + 1)", "wants \(kind.traceDescription)")
    client.call(kind, lane: lane, place: cluster.history.count - 1, at: now)
    perform(client)
  }

  func tick(_ client: SimulatedClient) {
    guard client.nextTick <= now else { return }
    client.nextTick = .max
    client.tick(at: now)
    perform(client)
  }

  /// Does what the client's machine asks, as `ClientEngine` does.
  private func perform(_ client: SimulatedClient) {
    while client.effects != ClientEffects() {
      let asked = client.effects
      client.effects = ClientEffects()
      for link in asked.closes { close(link.rawValue, of: client) }
      for connect in asked.connects { dial(client, connect.link.rawValue, connect.endpoint) }
      for send in asked.sends { self.send(send.bytes, on: send.link.rawValue, of: client) }
      for answer in asked.results { finish(answer.call, answer.result, of: client) }
      for notice in asked.notices { handle(notice, client) }
    }
    let next = client.clock.world(at: client.machine.nextDeadline)
    guard next < client.nextTick else { return }
    client.nextTick = max(next, now + 1000)
    cluster.queue.add(.client(client.number), at: client.nextTick)
  }

  private func finish(_ id: CallID, _ result: CallResult, of client: SimulatedClient) {
    guard let call = client.calls.removeValue(forKey: id) else {
      return cluster.reportViolation(
        "stray answer",
        "client \(client.number + 1) got an answer to no call: \(id)"
      )
    }
    cluster.record(result, at: call.place)
    client.learn(cluster.history[call.place], lane: call.lane, plan.workload, at: now)
    scheduleLane(client, call.lane)
  }

  /// Kills a client process and starts a replacement.
  func restart(client number: Int) {
    let client = clients[number]
    cluster.trace("client \(client.number + 1)", "dies")
    if !client.calls.isEmpty { cluster.hit(.clientDied) }
    for link in client.connections.keys.sorted() { close(link, of: client) }
    client.replace(endpoints: endpoints(of: client.number))
    cluster.logIn(client)
    startLanes(of: client)
    startWatches(of: client)
  }

  // MARK: Connections

  private func dial(_ client: SimulatedClient, _ link: UInt64, _ endpoint: Int) {
    let node = Int(client.machine.endpoints[endpoint].address) ?? 0
    let end = SimulatedConnection.End(
      place: place(of: client.number),
      life: UInt64(client.generation),
      token: link
    )
    client.connections[link] = cluster.open(from: end, to: node)
  }

  /// The client that opened a connection, if it still has it.
  private func owner(of connection: SimulatedConnection) -> SimulatedClient? {
    let client = clients[connection.opener.place - plan.nodeCount]
    return client.connections[connection.opener.token] === connection ? client : nil
  }

  func didConnect(_ connection: SimulatedConnection) {
    if let guest = connection.externalClient { return guest.didConnect() }
    guard let client = owner(of: connection) else { return }
    client.didConnect(connection.opener.token, at: now)
    perform(client)
  }

  private func send(_ bytes: [UInt8], on link: UInt64, of client: SimulatedClient) {
    let bytes = RequestForgery.applyInjectedBug(plan.bug, to: bytes) {
      [history = cluster.history] correlation in
      client.calls[CallID(correlation)].map { history[$0.place].identity != nil } ?? false
    }
    recordIdentities(in: bytes, of: client)
    guard let connection = client.connections[link] else { return }
    let place = place(of: client.number)
    // A client's system has room for all that it asks at once.
    connection.up.isUnbounded = true
    _ = cluster.write(bytes, from: 0, on: connection, at: place) { header, body in
      let isConfirmed =
        header.kind == .query && (body.first ?? .max) <= ReadLevel.lease.rawValue
      if header.kind == .watch,
        (try? WatchRequest(decodingAll: Array(body)))?.isResumed == true
      {
        cluster.hit(.watchResumed)
      }
      let isForged = plan.bug == .shell(.readsNotConfirmed) && header.kind == .query
      var frame: [UInt8] = []
      frame.appendFrame(header.kind, correlationID: header.correlationID) {
        $0 += isForged ? RequestForgery.unconfirmed(body)[...] : body
      }
      let meaning = Flow.Meaning.request(
        correlation: header.correlationID,
        kind: header.kind,
        isConfirmedRead: isConfirmed
      )
      return [Flow.Piece(bytes: frame, meaning: meaning)]
    }
  }

  /// Writes down under which names requests go out, so that the log can be asked about them.
  private func recordIdentities(in bytes: [UInt8], of client: SimulatedClient) {
    var input = bytes.span
    while let header = try? FrameHeader.next(in: &input, bodyLimit: FrameHeader.bodyLimit) {
      let body = input.extracting(first: header.bodyByteCount)
      input = input.extracting(droppingFirst: header.bodyByteCount)
      guard header.kind == .request, let call = client.calls[CallID(header.correlationID)] else {
        continue
      }
      var rest = body.extracting(...)
      guard let identity = try? RequestIdentity(decoding: &rest) else { continue }
      // A name that nothing was executed under is given up for another; any other keeps its first.
      let isNew =
        cluster.history[call.place].identity.map { cluster.checker.execution(of: $0) == nil }
        ?? true
      if isNew { cluster.history[call.place].identity = identity }
    }
  }

  /// Something has come for a client, which reads at once.
  func receive(on connection: SimulatedConnection) {
    if let guest = connection.externalClient { return cluster.receive(on: connection, for: guest) }
    let flow = connection.down
    guard let client = owner(of: connection) else { return }
    while flow.arrivedByteCount > 0 {
      let (bytes, _) = flow.read(cluster.network.firstPiece(of: flow.arrivedByteCount))
      client.didReceive(bytes, on: connection.opener.token, at: now)
      perform(client)
      guard owner(of: connection) != nil else { return }
    }
    if flow.hasArrivedEnd { didBreak(connection) }
  }

  /// The client closes.
  private func close(_ link: UInt64, of client: SimulatedClient) {
    guard let connection = client.connections.removeValue(forKey: link) else { return }
    cluster.close(connection, at: place(of: client.number))
  }

  func didBreak(_ connection: SimulatedConnection) {
    if let guest = connection.externalClient { return cluster.didBreak(connection, of: guest) }
    guard let client = owner(of: connection) else { return }
    client.connections[connection.opener.token] = nil
    cluster.close(connection, at: place(of: client.number))
    client.didBreak(connection.opener.token, because: "it broke", at: now)
    perform(client)
  }

  // MARK: Watches

  /// How many watches of a client may want the same.
  static let readerLimit = 3

  private func startWatches(of client: SimulatedClient) {
    for _ in 0..<client.plan.watches {
      var random = client.random.split()
      let request = drawWatch(client, from: nil, &random)
      // Several readers of the same share what the connection brings.
      let readers = random.chance(1, in: 2) ? 1 + random.below(UInt64(Self.readerLimit)) : 1
      for _ in 0..<readers { startWatch(request, client) }
    }
  }

  private func startRefusedWatches(of client: SimulatedClient) {
    while client.refusedWatchCount > 0 {
      client.refusedWatchCount -= 1
      startWatch(client, from: .zero)
    }
  }

  private func startWatch(_ client: SimulatedClient, from start: Revision) {
    var random = client.random.split()
    startWatch(drawWatch(client, from: start, &random), client)
  }

  /// Some of the keys, from now on or from some time ago.
  private func drawWatch(
    _ client: SimulatedClient,
    from start: Revision?,
    _ random: inout SplitMix64
  ) -> WatchRequest {
    let prefix = ["", "k", "n", "e", "a"][Int(random.below(5))]
    var first = start ?? .zero
    let newest = cluster.checker.oracle.revision.rawValue
    if start == nil, newest > 0, random.chance(1, in: 3) {
      first = Revision(newest - random.below(min(newest, 60)))
      cluster.hit(.watchReplayed)
    }
    var request = WatchRequest(
      watch: 0,
      range: prefix.isEmpty ? .everything : KeyRange(prefix: Array(prefix.utf8)),
      start: first
    )
    request.withoutPuts = random.chance(1, in: 10)
    request.withoutRemovals = !request.withoutPuts && random.chance(1, in: 10)
    request.wantsProgress = random.chance(1, in: 2)
    return request
  }

  private func startWatch(_ request: WatchRequest, _ client: SimulatedClient) {
    let id = client.machine.watch(request, now: client.now(now), into: &client.effects)
    client.watches[id] = cluster.watches.count
    cluster.watches.append(
      RecordedWatch(
        client: client.number,
        generation: client.generation,
        request: request,
        known: cluster.knownRevision
      )
    )
    let prefix = String(decoding: request.range.start, as: UTF8.self)
    cluster.trace(
      "client \(client.number + 1)",
      "watches '\(prefix)' from \(request.start) as watch \(id)"
    )
    perform(client)
  }

  private func handle(_ notice: ClientNotice, _ client: SimulatedClient) {
    switch notice {
    case .watch(let id, let news):
      guard let number = client.watches[id] else {
        return cluster.reportViolation(
          "stray news",
          "client \(client.number + 1) has no watch \(id)"
        )
      }
      handle(news, of: number, id, client)
    case .lockLost: cluster.hit(.clientToldOfLoss)
    case .sessionEnded(let session): cluster.checkLoss(of: session.rawValue, "session", client)
    case .leaseEnded(let lease):
      cluster.checkLoss(of: lease, "lease", client)
      client.keptLeases.removeAll { $0 == lease }
    }
  }

  private func handle(
    _ news: ClientWatchUpdate,
    of number: Int,
    _ id: WatchID,
    _ client: SimulatedClient
  ) {
    switch news {
    case .started(let from):
      if let problem = cluster.watches[number].didStart(at: from, in: cluster.checker.record) {
        cluster.reportViolation("watch", "watch \(id) \(problem)")
      }
    case .changes(let changes, let revision, let isWhole):
      cluster.trace(
        "client \(client.number + 1)",
        "is told of \(changes.count) changes to \(revision)"
      )
      let range = cluster.watches[number].request.range
      if cluster.isGuest(client),
        let change = changes.first(where: {
          !cluster.checker.permissions.mayHaveSeen(range, at: $0.entry.modified)
        })
      {
        cluster.reportViolation(
          "rights",
          "the guest's watch \(id) is told of a \(change.traceDescription)"
        )
      }
      let end = isWhole ? revision : nil
      if let problem = cluster.watches[number].didReceive(
        changes,
        through: end,
        in: cluster.checker.record
      ) {
        cluster.reportViolation("watch", "watch \(id) \(problem)")
      }
      let byteCount = changes.reduce(0) { $0 + $1.byteCount }
      client.machine.didRead(byteCount, of: id, now: client.now(now), into: &client.effects)
    case .compacted(let oldest):
      cluster.hit(.watchCompacted)
      cluster.watches[number].isFinished = true
      client.watches[id] = nil
      cluster.trace("client \(client.number + 1)", "can watch from \(oldest) on only")
      startWatch(client, from: oldest)
    case .refused(let failure):
      cluster.watches[number].isFinished = true
      client.watches[id] = nil
      cluster.trace("client \(client.number + 1)", "is refused a watch: \(failure.code)")
      guard failure.code != .permissionDenied else {
        cluster.hit(.guestRefusedWatch)
        client.refusedWatchCount += 1
        return
      }
      startWatch(client, from: .zero)
    }
  }
}
