import RoostBase
import RoostClientCore
import RoostWire

/// Clients: what their machines ask for, and what they ask of their machines.
extension SimulatedCluster {
  private func place(of client: Int) -> Int { plan.nodeCount + client }

  // MARK: Calls

  func startLanes(of client: SimulatedClient) {
    for lane in 0..<client.plan.lanes { scheduleLane(client, lane) }
  }

  private func scheduleLane(_ client: SimulatedClient, _ lane: Int) {
    var pause = client.random.draw(from: client.plan.thinkTime)
    // After the faults a few calls are enough to see that all is well.
    if isHealed { pause += client.random.draw(from: 100_000_000...500_000_000) }
    let event = Happening.lane(client: client.number, generation: client.generation, lane: lane)
    queue.add(event, at: now + pause)
  }

  func makeCall(_ client: SimulatedClient, _ generation: Int, _ lane: Int) {
    guard client.generation == generation, isWorking else { return }
    guard isOpenForAll || client.number == 0 && lane == 0 else {
      return scheduleLane(client, lane)
    }
    startRefusedWatches(of: client)
    let kind =
      operatorCall(client) ?? client.takeNext(lane: lane)
      ?? plan.workload.draw(&workloadRandom, number: UInt64(history.count + 1), for: client)
    var call = RecordedCall(client: client.number, kind: kind, startedAt: now)
    call.knownRevision = client.newestRevision
    history.append(call)
    report.callCount += 1
    tell("client \(client.number + 1)", "wants \(kind.story)")
    client.call(kind, lane: lane, place: history.count - 1, at: now)
    perform(client)
  }

  func tick(_ client: SimulatedClient) {
    guard client.nextTick <= now else { return }
    client.nextTick = .max
    client.tick(at: now)
    perform(client)
  }

  /// Does what the client's machine asks, as `ClientEngine` does.
  func perform(_ client: SimulatedClient) {
    while client.effects != ClientEffects() {
      let asked = client.effects
      client.effects = ClientEffects()
      for link in asked.closes { close(link.rawValue, of: client) }
      for connect in asked.connects { dial(client, connect.link.rawValue, connect.endpoint) }
      for send in asked.sends { self.send(send.bytes, on: send.link.rawValue, of: client) }
      for answer in asked.results { finish(answer.call, answer.result, of: client) }
      for notice in asked.notices { take(notice, client) }
    }
    let next = client.clock.world(at: client.machine.nextDeadline)
    guard next < client.nextTick else { return }
    client.nextTick = max(next, now + 1000)
    queue.add(.client(client.number), at: client.nextTick)
  }

  private func finish(_ id: CallID, _ result: CallResult, of client: SimulatedClient) {
    guard let call = client.calls.removeValue(forKey: id) else {
      return breach("stray answer", "client \(client.number + 1) got an answer to no call: \(id)")
    }
    record(result, at: call.place)
    client.learn(history[call.place], lane: call.lane, plan.workload, at: now)
    scheduleLane(client, call.lane)
  }

  /// Writes down what became of a call.
  func record(_ result: CallResult, at place: Int) {
    history[place].endedAt = now
    history[place].result = result
    switch result {
    case .answered: report.answeredCount += 1
    case .failed(let failure): report.unknownCount += failure.mayHaveExecuted ? 1 : 0
    }
    note(history[place])
    knownRevision = max(knownRevision, history[place].revision ?? .zero)
    mark(UInt64(place) << 8 | 3)
    tell(
      "client \(history[place].client + 1)",
      "has for \(history[place].kind.story): \(history[place].outcome)"
    )
  }

  func die(_ client: SimulatedClient) {
    tell("client \(client.number + 1)", "dies")
    if !client.calls.isEmpty { meet(.clientDied) }
    for link in client.connections.keys.sorted() { close(link, of: client) }
    client.replace(endpoints: endpoints(of: client.number))
    logIn(client)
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
    client.connections[link] = open(from: end, to: node)
  }

  /// The client that opened a connection, if it still has it.
  private func owner(of connection: SimulatedConnection) -> SimulatedClient? {
    let client = clients[connection.opener.place - plan.nodeCount]
    return client.connections[connection.opener.token] === connection ? client : nil
  }

  func didConnect(_ connection: SimulatedConnection) {
    if let guest = connection.guest { return guest.didConnect() }
    guard let client = owner(of: connection) else { return }
    client.didConnect(connection.opener.token, at: now)
    perform(client)
  }

  private func send(_ bytes: [UInt8], on link: UInt64, of client: SimulatedClient) {
    let bytes = RequestForgery.applyInjectedBug(plan.bug, to: bytes) { [history] correlation in
      client.calls[CallID(correlation)].map { history[$0.place].identity != nil } ?? false
    }
    noteIdentities(in: bytes, of: client)
    guard let connection = client.connections[link] else { return }
    let place = place(of: client.number)
    // A client's system has room for all that it asks at once.
    connection.up.isUnbounded = true
    _ = write(bytes, from: 0, on: connection, at: place) { header, body in
      let isConfirmed =
        header.kind == .query && (body.first ?? .max) <= ReadLevel.lease.rawValue
      if header.kind == .watch,
        (try? WatchRequest(decodingAll: Array(body)))?.isResumed == true
      {
        meet(.watchResumed)
      }
      let isForged = plan.bug == .shell(.readsNotConfirmed) && header.kind == .query
      var frame: [UInt8] = []
      frame.appendFrame(header.kind, correlation: header.correlation) {
        $0 += isForged ? RequestForgery.unconfirmed(body)[...] : body
      }
      let meaning = Flow.Meaning.request(
        correlation: header.correlation,
        kind: header.kind,
        isConfirmedRead: isConfirmed
      )
      return [Flow.Piece(bytes: frame, meaning: meaning)]
    }
  }

  /// Writes down under which names requests go out, so that the log can be asked about them.
  private func noteIdentities(in bytes: [UInt8], of client: SimulatedClient) {
    var input = bytes.span
    while let header = try? FrameHeader.next(in: &input, bodyLimit: FrameHeader.bodyLimit) {
      let body = input.extracting(first: header.bodyByteCount)
      input = input.extracting(droppingFirst: header.bodyByteCount)
      guard header.kind == .request, let call = client.calls[CallID(header.correlation)] else {
        continue
      }
      var rest = body.extracting(...)
      guard let identity = try? RequestIdentity(decoding: &rest) else { continue }
      // A name that nothing was executed under is given up for another; any other keeps its first.
      let isNew = history[call.place].identity.map { checker.execution(of: $0) == nil } ?? true
      if isNew { history[call.place].identity = identity }
    }
  }

  /// Something has come for a client, which reads at once.
  func receive(on connection: SimulatedConnection) {
    if let guest = connection.guest { return receive(on: connection, for: guest) }
    let flow = connection.down
    guard let client = owner(of: connection) else { return }
    while flow.arrivedByteCount > 0 {
      let (bytes, _) = flow.read(network.firstPiece(of: flow.arrivedByteCount))
      client.didReceive(bytes, on: connection.opener.token, at: now)
      perform(client)
      guard owner(of: connection) != nil else { return }
    }
    if flow.hasArrivedEnd { didBreak(connection) }
  }

  /// The client closes.
  private func close(_ link: UInt64, of client: SimulatedClient) {
    guard let connection = client.connections.removeValue(forKey: link) else { return }
    close(connection, at: place(of: client.number))
  }

  func didBreak(_ connection: SimulatedConnection) {
    if let guest = connection.guest { return didBreak(connection, of: guest) }
    guard let client = owner(of: connection) else { return }
    client.connections[connection.opener.token] = nil
    close(connection, at: place(of: client.number))
    client.didBreak(connection.opener.token, because: "it broke", at: now)
    perform(client)
  }
}
