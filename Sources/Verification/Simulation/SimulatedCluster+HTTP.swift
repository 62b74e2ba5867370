import RoostBase
import RoostClientCore
import RoostWire

/// Clients that speak HTTP: their calls stand in the history beside those of the shipped client.
extension SimulatedCluster {
  /// What such a client has planned.
  enum HTTPMoment {
    case begin, sendMore, giveUp
  }

  /// How long a response may take; the server itself gives up sooner.
  private static let responseLimit = 7 * SimulationPlan.second
  /// How long a call is sent again.
  private static let callLimit = 9 * SimulationPlan.second
  /// Servers say something to a watch at least every five seconds.
  private static let silenceLimit = 8 * SimulationPlan.second

  func addHTTPClient(_ plan: HTTPClientPlan, _ random: SplitMix64) {
    var random = random
    let client = SimulatedHTTPClient(
      number: clients.count + httpClients.count,
      plan: plan,
      node: Int(random.below(UInt64(nodes.count))),
      random: random.split()
    )
    httpClients.append(client)
    rest(client)
  }

  private func httpClient(at place: Int) -> SimulatedHTTPClient {
    httpClients[place - plan.nodeCount - clients.count]
  }

  func happen(_ moment: HTTPMoment, to client: SimulatedHTTPClient, _ step: UInt64) {
    guard client.step == step else { return }
    switch moment {
    case .begin: begin(client)
    case .sendMore: sendMore(client)
    case .giveUp: lose(client, "no answer in time")
    }
  }

  func plan(_ moment: HTTPMoment, of client: SimulatedHTTPClient, after delay: UInt64) {
    let number = client.number - clients.count
    queue.add(.http(client: number, step: client.step, moment), at: now + delay)
  }

  /// Thinks, and begins the next thing then.
  func rest(_ client: SimulatedHTTPClient) {
    client.step += 1
    var pause = client.random.draw(from: client.plan.thinkTime)
    if isHealed { pause += client.random.draw(from: 100_000_000...500_000_000) }
    plan(.begin, of: client, after: pause)
  }

  private func begin(_ client: SimulatedHTTPClient) {
    guard isOpenForAll else { return rest(client) }
    if client.call != nil { return ask(client) }
    if client.plan.habit == .watches { return watch(client) }
    if client.plan.habit == .locks { return useLock(client) }
    guard isWorking else { return }
    if client.plan.habit == .requests { return makeCall(client) }
    client.awaitsRefusal = true
    let isEndless = !isHealed && client.random.chance(1, in: 12)
    let text = HTTPText.malformed[Int(client.random.below(UInt64(HTTPText.malformed.count)))]
    send(Array((isEndless ? HTTPText.endless : text).utf8), client)
    // A machine without power says nothing, not even that the connection is gone.
    plan(.giveUp, of: client, after: Self.responseLimit)
  }

  // MARK: Calls

  private func makeCall(_ client: SimulatedHTTPClient) {
    let kind = client.draw(plan.workload, number: UInt64(history.count + 1))
    var call = RecordedCall(client: client.number, kind: kind, startedAt: now)
    var isNamed = call.isCommand
    // A put without a name is found in the log by its value, which no other has.
    if case .command(.operation(.put)) = kind, !isHealed {
      isNamed = client.random.chance(2, in: 3)
    }
    let name = client.newUUID()
    if isNamed { call.identity = .oneShot(name.id, expiry: .zero) }
    let text = HTTPText.request(
      for: kind,
      key: isNamed ? name.text : nil,
      isChunked: client.random.chance(1, in: 4)
    )
    guard let text else { preconditionFailure("clients of HTTP draw what it has paths for") }
    history.append(call)
    report.callCount += 1
    tell("client \(client.number + 1)", "wants \(kind.story) over HTTP")
    client.call = SimulatedHTTPClient.Call(
      place: history.count - 1,
      text: text,
      isRepeatable: isNamed || !call.isCommand,
      deadline: now + Self.callLimit
    )
    ask(client)
  }

  private func ask(_ client: SimulatedHTTPClient) {
    guard let call = client.call else { return }
    send(call.text, client)
    plan(.giveUp, of: client, after: Self.responseLimit)
  }

  private func take(_ answer: HTTPAnswer, _ client: SimulatedHTTPClient) {
    if answer.fields["connection"] == "close" { hangUp(client) }
    if client.awaitsRefusal {
      meet(.nonsenseRefused)
      client.awaitsRefusal = false
      if answer.status < 400 {
        breach("http", "client \(client.number + 1): nonsense is answered with \(answer.status)")
      }
      return rest(client)
    }
    guard let call = client.call else {
      return breach("stray answer", "client \(client.number + 1) has asked nothing over HTTP")
    }
    if let reply = answer.reply(to: history[call.place].kind) {
      if call.mayHaveRun, history[call.place].isCommand { meet(.httpRetryAnswered) }
      return finish(client, .answered(reply.encoded()))
    }
    guard [503, 504, 507].contains(answer.status) || answer.json["code"] == .text("futureRevision")
    else {
      let body = String(decoding: answer.body, as: UTF8.self)
      return breach("http", "\(history[call.place]) is answered \(answer.status): \(body)")
    }
    // Where the cluster may remember few requests, it can refuse for as long as its clock was ahead.
    let isFull = answer.json["code"] == .text("overloaded")
    history[call.place].foundNoRoom = isFull
    if isFull, now >= call.deadline, !call.mayHaveRun {
      return finish(client, .answered(Failure(.overloaded).encoded()))
    }
    let body = String(decoding: answer.body, as: UTF8.self)
    tell(
      "client \(client.number + 1)",
      "asks again, answered \(answer.status) by node \(client.node + 1): \(body)"
    )
    askAgain(client, mayHaveRun: answer.mayHaveHappened)
  }

  /// Sends a call again, if it may be and there is time; else its caller learns what is known.
  private func askAgain(_ client: SimulatedHTTPClient, mayHaveRun: Bool) {
    guard let call = client.call else { return }
    if mayHaveRun { client.call?.mayHaveRun = true }
    guard call.isRepeatable, now < call.deadline else {
      let failure = CallFailure(
        reason: .timedOut,
        mayHaveExecuted: (call.mayHaveRun || mayHaveRun) && history[call.place].isCommand
      )
      return finish(client, .failed(failure))
    }
    client.node = (client.node + 1) % plan.nodeCount
    hangUp(client)
    client.step += 1
    plan(.begin, of: client, after: client.random.draw(from: 50_000_000...200_000_000))
  }

  private func finish(_ client: SimulatedHTTPClient, _ result: CallResult) {
    guard let call = client.call else { return }
    client.call = nil
    record(result, at: call.place)
    rest(client)
  }

  // MARK: Watches

  private func watch(_ client: SimulatedHTTPClient) {
    if client.watch == nil {
      let prefix = ["", "k", "n", "e"][Int(client.random.below(4))]
      let range = prefix.isEmpty ? KeyRange.everything : KeyRange(prefix: Array(prefix.utf8))
      let request = WatchRequest(watch: 0, range: range, start: client.lastEventID ?? .zero)
      client.watch = watches.count
      watches.append(
        RecordedWatch(client: client.number, generation: 0, request: request, known: knownRevision)
      )
      client.lastEventID = nil
    } else if client.lastEventID != nil {
      meet(.httpWatchResumed)
    }
    guard let place = client.watch else { return }
    let request = watches[place].request
    let target = "/v1/watch/" + String(decoding: request.range.start, as: UTF8.self)
    let from = request.start == .zero ? "" : "?from=\(request.start)"
    let fields = client.lastEventID.map { ["Last-Event-ID: \($0)"] } ?? []
    client.hasHead = false
    client.pending = []
    send(HTTPText.head("GET", target + from, fields), client)
    plan(.giveUp, of: client, after: Self.silenceLimit)
  }

  private func takeEvents(_ client: SimulatedHTTPClient) {
    if !client.hasHead {
      guard let head = HTTPAnswer.head(in: &client.received) else { return }
      guard head.status == 200 else {
        // The history is gone, or the node does not serve.
        let oldest = (try? JSON(decoding: client.received))?["oldestRevision"]?.unsigned
        return endWatch(client, oldest: oldest)
      }
      client.hasHead = true
    }
    // Something came, so the node is there.
    client.step += 1
    plan(.giveUp, of: client, after: Self.silenceLimit)
    while client.hasHead, let end = client.received.firstRange(of: [10, 10]) {
      let lines = client.received[..<end.lowerBound].split(separator: 10).map { Array($0) }
      client.received.removeSubrange(..<end.upperBound)
      take(event: lines, client)
    }
  }

  private func take(event lines: [[UInt8]], _ client: SimulatedHTTPClient) {
    guard let place = client.watch else { return }
    func value(_ name: String) -> [UInt8]? {
      lines.first { $0.starts(with: name.utf8) }.map { Array($0.dropFirst(name.utf8.count)) }
    }
    let data = value("data: ").flatMap { try? JSON(decoding: $0) }
    if value("event: ") != nil {
      return endWatch(client, oldest: data?["oldestRevision"]?.unsigned)
    }
    if let data {
      guard let change = change(data) else {
        return breach("watch", "client \(client.number + 1) is told of what never was: \(data)")
      }
      client.pending.append(change)
    }
    guard let id = value("id: ").flatMap({ UInt64(digits: $0) }).map({ Revision($0) }) else {
      return
    }
    let problem =
      watches[place].isStarted
      ? watches[place].wasTold(client.pending, through: id, in: checker.record)
      : watches[place].didStart(at: Revision(id.rawValue + 1), in: checker.record)
    client.pending = []
    client.lastEventID = id
    if let problem { breach("watch", "the watch of client \(client.number + 1) \(problem)") }
  }

  /// A change as JSON tells it; what JSON leaves out is taken from the record.
  private func change(_ json: JSON) -> WatchEvent.Change? {
    guard let key = json["key"]?.bytes, let revision = json["revision"]?.unsigned else {
      return nil
    }
    let place = checker.record.place(of: Revision(revision))
    let known = checker.record.changes[place...].prefix { $0.entry.modified.rawValue == revision }
      .first { $0.entry.key == key }
    guard let known else { return nil }
    let entry = KeyValue(
      key: key,
      value: json["value"]?.bytes ?? [],
      revisions: (known.entry.created, Revision(revision)),
      version: json["version"]?.unsigned ?? 0,
      lease: known.entry.lease
    )
    return WatchEvent.Change(isRemoval: json["change"] == .text("delete"), entry: entry)
  }

  /// Begins anew where history still goes to, or asks another node.
  private func endWatch(_ client: SimulatedHTTPClient, oldest: UInt64?) {
    if let oldest, let place = client.watch {
      meet(.watchCompacted)
      watches[place].isOver = true
      client.watch = nil
      client.lastEventID = Revision(oldest)
    }
    lose(client, "the watch ended")
  }

  // MARK: Connections

  func send(_ bytes: [UInt8], _ client: SimulatedHTTPClient) {
    client.unsent = plan.hasUsers ? withToken(bytes, client)[...] : bytes[...]
    client.received = []
    if client.connection != nil { return sendMore(client) }
    let place = plan.nodeCount + client.number
    let connection = open(from: SimulatedConnection.End(place: place, life: 0), to: client.node)
    connection.speaksHTTP = true
    connection.up.isUnbounded = true
    connection.hasWatches = client.plan.habit == .watches
    client.connection = connection
  }

  /// A request that says who asks; Redis' clients say so once, as soon as they are connected.
  private func withToken(_ bytes: [UInt8], _ client: SimulatedHTTPClient) -> [UInt8] {
    let token = String(decoding: RightsModel.adminToken, as: UTF8.self)
    if client.plan.habit == .locks {
      guard client.connection == nil else { return bytes }
      client.awaitsLogin = true
      return Array("*2\r\n$4\r\nAUTH\r\n$\(token.utf8.count)\r\n\(token)\r\n".utf8) + bytes
    }
    let host = Array("Host: localhost\r\n".utf8)
    guard let place = bytes.firstRange(of: host)?.upperBound else { return bytes }
    return bytes[..<place] + Array("Authorization: Bearer \(token)\r\n".utf8) + bytes[place...]
  }

  func didConnectOverHTTP(_ connection: SimulatedConnection) {
    let client = httpClient(at: connection.opener.place)
    guard client.connection === connection else { return }
    client.isConnected = true
    sendMore(client)
  }

  private func sendMore(_ client: SimulatedHTTPClient) {
    guard client.isConnected, let connection = client.connection, !client.unsent.isEmpty else {
      return
    }
    let isSlow = client.plan.isSlow || client.unsent.count > 8000
    let count = isSlow ? Int(client.random.draw(from: 1...200)) : client.unsent.count
    let piece = client.unsent.prefix(count)
    client.unsent = client.unsent.dropFirst(count)
    _ = write(text: piece, on: connection, at: connection.opener.place)
    guard !client.unsent.isEmpty else { return }
    plan(.sendMore, of: client, after: client.random.draw(from: 1_000_000...50_000_000))
  }

  func receiveOverHTTP(on connection: SimulatedConnection) {
    let client = httpClient(at: connection.opener.place)
    let flow = connection.down
    guard client.connection === connection else { return }
    client.received += flow.read(flow.arrivedByteCount).bytes
    if client.plan.habit == .watches {
      takeEvents(client)
    } else if client.plan.habit == .locks {
      takeLockAnswers(client)
    } else if let answer = HTTPAnswer.next(in: &client.received) {
      take(answer, client)
    }
    if flow.hasArrivedEnd { didBreakOverHTTP(connection) }
  }

  func didBreakOverHTTP(_ connection: SimulatedConnection) {
    let client = httpClient(at: connection.opener.place)
    guard client.connection === connection else { return }
    lose(client, "the connection broke")
  }

  /// The client gives up its connection, and what it waited for is tried again or over.
  func lose(_ client: SimulatedHTTPClient, _ reason: String) {
    tell("client \(client.number + 1)", "gives up a connection: \(reason)")
    let wasIdle = client.call == nil && !client.awaitsRefusal && client.watch == nil
    hangUp(client)
    if client.call != nil { return askAgain(client, mayHaveRun: true) }
    if let use = client.lockUse {
      client.node = (client.node + 1) % plan.nodeCount
      // Whoever holds a lock gives it back over another connection.
      return use.phase == .holding ? () : endLockUse(client)
    }
    if client.plan.habit == .watches { client.node = (client.node + 1) % plan.nodeCount }
    client.awaitsRefusal = false
    if !wasIdle || client.plan.habit == .watches { rest(client) }
  }

  private func hangUp(_ client: SimulatedHTTPClient) {
    client.isConnected = false
    client.unsent = []
    guard let connection = client.connection else { return }
    client.connection = nil
    close(connection, at: connection.opener.place)
  }

  // MARK: Checks

  /// Finds out under which names the log has the puts that had none of their own.
  func nameHTTPCalls() {
    for place in history.indices where history[place].client >= clients.count {
      guard history[place].identity == nil, history[place].isCommand,
        case .command(.operation(.put(let put))) = history[place].kind
      else { continue }
      let names = checker.names(of: put)
      history[place].identity = names.first
      if names.count > 1 {
        breach("executed twice", "\(history[place]) is in the log under \(names.count) names")
      }
    }
  }
}
