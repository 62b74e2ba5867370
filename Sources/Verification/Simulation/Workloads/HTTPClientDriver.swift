import RoostBase
import RoostClientCore
import RoostWire

/// Drives one HTTP client and records its calls and watches in the cluster's history.
final class HTTPClientDriver: TextClientDriver {
  /// A call from its first sending until it is answered or given up.
  private struct Call {
    let place: Int
    let text: [UInt8]
    /// Whether it may be sent again: it reads, or has an `Idempotency-Key`.
    let isRepeatable: Bool
    let deadline: UInt64
    /// A copy was sent whose outcome is open.
    var mayHaveRun = false
  }

  /// How long a response may take; the server itself gives up sooner.
  private static let responseTimeout = 7 * SimulationPlan.second
  /// How long a call is sent again.
  private static let callTimeout = 9 * SimulationPlan.second
  /// Servers say something to a watch at least every five seconds.
  private static let idleTimeout = 8 * SimulationPlan.second

  unowned let cluster: SimulatedCluster
  let client: SimulatedHTTPClient
  private var currentCall: Call?
  /// Whether it waits to be told that it made a mistake.
  private var expectsRejection = false

  // As a browser's `EventSource` has it.

  /// The place of its watch in the record of watches.
  private var watchIndex: Int?
  private var lastEventID: Revision?
  /// Changes of a revision that is not complete.
  private var pending: [WatchEvent.Change] = []
  private var hasHead = false

  init(_ client: SimulatedHTTPClient, cluster: SimulatedCluster) {
    self.client = client
    self.cluster = cluster
  }

  var isBusy: Bool { currentCall != nil || expectsRejection }

  func begin() {
    if currentCall != nil { return sendCall() }
    if client.plan.behavior == .watches { return watch() }
    guard cluster.isWorking else { return }
    if client.plan.behavior == .requests { return makeCall() }
    expectsRejection = true
    let isEndless = !cluster.faults.isHealed && client.random.chance(1, in: 12)
    let text = HTTPText.malformed[Int(client.random.below(UInt64(HTTPText.malformed.count)))]
    send(Array((isEndless ? HTTPText.endless : text).utf8))
    // A machine without power says nothing, not even that the connection is gone.
    schedule(.timeout, after: Self.responseTimeout)
  }

  // MARK: Calls

  private func makeCall() {
    let kind = client.draw(cluster.plan.workload, number: UInt64(cluster.history.count + 1))
    var call = RecordedCall(client: client.number, kind: kind, startedAt: cluster.now)
    var isNamed = call.isCommand
    // A put without a name is found in the log by its value, which no other has.
    if case .command(.operation(.put)) = kind, !cluster.faults.isHealed {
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
    cluster.history.append(call)
    cluster.report.callCount += 1
    cluster.trace("client \(client.number + 1)", "wants \(kind.traceDescription) over HTTP")
    currentCall = Call(
      place: cluster.history.count - 1,
      text: text,
      isRepeatable: isNamed || !call.isCommand,
      deadline: cluster.now + Self.callTimeout
    )
    sendCall()
  }

  private func sendCall() {
    guard let call = currentCall else { return }
    send(call.text)
    schedule(.timeout, after: Self.responseTimeout)
  }

  private func handle(_ answer: ParsedHTTPResponse) {
    if answer.fields["connection"] == "close" { disconnect() }
    if expectsRejection {
      cluster.hit(.malformedRequestRejected)
      expectsRejection = false
      if answer.status < 400 {
        cluster.reportViolation(
          "http",
          "client \(client.number + 1): nonsense is answered with \(answer.status)"
        )
      }
      return scheduleNextOperation()
    }
    guard let call = currentCall else {
      return cluster.reportViolation(
        "stray answer",
        "client \(client.number + 1) has asked nothing over HTTP"
      )
    }
    if let reply = answer.reply(to: cluster.history[call.place].kind) {
      if call.mayHaveRun, cluster.history[call.place].isCommand { cluster.hit(.httpRetryAnswered) }
      return finish(.answered(reply.encoded()))
    }
    guard [503, 504, 507].contains(answer.status) || answer.json["code"] == .text("futureRevision")
    else {
      let body = String(decoding: answer.body, as: UTF8.self)
      return cluster.reportViolation(
        "http",
        "\(cluster.history[call.place]) is answered \(answer.status): \(body)"
      )
    }
    // Where the cluster may remember few requests, it can refuse for as long as its clock was ahead.
    let isFull = answer.json["code"] == .text("overloaded")
    cluster.history[call.place].wasRejectedAtCapacity = isFull
    if isFull, cluster.now >= call.deadline, !call.mayHaveRun {
      return finish(.answered(Failure(.overloaded).encoded()))
    }
    let body = String(decoding: answer.body, as: UTF8.self)
    cluster.trace(
      "client \(client.number + 1)",
      "asks again, answered \(answer.status) by node \(client.node + 1): \(body)"
    )
    retry(mayHaveRun: answer.mayHaveHappened)
  }

  /// Sends a call again, if it may be and there is time; else its caller learns what is known.
  private func retry(mayHaveRun: Bool) {
    guard let call = currentCall else { return }
    if mayHaveRun { currentCall?.mayHaveRun = true }
    guard call.isRepeatable, cluster.now < call.deadline else {
      let failure = CallFailure(
        reason: .timedOut,
        mayHaveExecuted: (call.mayHaveRun || mayHaveRun) && cluster.history[call.place].isCommand
      )
      return finish(.failed(failure))
    }
    selectNextNode()
    disconnect()
    client.step += 1
    schedule(.begin, after: client.random.draw(from: 50_000_000...200_000_000))
  }

  private func finish(_ result: CallResult) {
    guard let call = currentCall else { return }
    currentCall = nil
    cluster.record(result, at: call.place)
    scheduleNextOperation()
  }

  // MARK: Watches

  private func watch() {
    if watchIndex == nil {
      let prefix = ["", "k", "n", "e"][Int(client.random.below(4))]
      let range = prefix.isEmpty ? KeyRange.everything : KeyRange(prefix: Array(prefix.utf8))
      let request = WatchRequest(watch: 0, range: range, start: lastEventID ?? .zero)
      watchIndex = cluster.watches.count
      cluster.watches.append(
        RecordedWatch(
          client: client.number,
          generation: 0,
          request: request,
          known: cluster.knownRevision
        )
      )
      lastEventID = nil
    } else if lastEventID != nil {
      cluster.hit(.httpWatchResumed)
    }
    guard let place = watchIndex else { return }
    let request = cluster.watches[place].request
    let target = "/v1/watch/" + String(decoding: request.range.start, as: UTF8.self)
    let from = request.start == .zero ? "" : "?from=\(request.start)"
    let fields = lastEventID.map { ["Last-Event-ID: \($0)"] } ?? []
    hasHead = false
    pending = []
    send(HTTPText.head("GET", target + from, fields))
    schedule(.timeout, after: Self.idleTimeout)
  }

  private func processEvents() {
    if !hasHead {
      guard let head = ParsedHTTPResponse.head(in: &client.received) else { return }
      guard head.status == 200 else {
        // The history is gone, or the node does not serve.
        let oldest = (try? JSON(decoding: client.received))?["oldestRevision"]?.unsigned
        return endWatch(oldest: oldest)
      }
      hasHead = true
    }
    // Something came, so the node is there.
    client.step += 1
    schedule(.timeout, after: Self.idleTimeout)
    while hasHead, let end = client.received.firstRange(of: [10, 10]) {
      let lines = client.received[..<end.lowerBound].split(separator: 10).map { Array($0) }
      client.received.removeSubrange(..<end.upperBound)
      handle(event: lines)
    }
  }

  private func handle(event lines: [[UInt8]]) {
    guard let place = watchIndex else { return }
    func value(_ name: String) -> [UInt8]? {
      lines.first { $0.starts(with: name.utf8) }.map { Array($0.dropFirst(name.utf8.count)) }
    }
    let data = value("data: ").flatMap { try? JSON(decoding: $0) }
    if value("event: ") != nil {
      return endWatch(oldest: data?["oldestRevision"]?.unsigned)
    }
    if let data {
      guard let change = change(data) else {
        return cluster.reportViolation(
          "watch",
          "client \(client.number + 1) is told of what never was: \(data)"
        )
      }
      pending.append(change)
    }
    guard let id = value("id: ").flatMap({ UInt64(digits: $0) }).map({ Revision($0) }) else {
      return
    }
    let problem =
      cluster.watches[place].isStarted
      ? cluster.watches[place].didReceive(pending, through: id, in: cluster.checker.record)
      : cluster.watches[place].didStart(at: Revision(id.rawValue + 1), in: cluster.checker.record)
    pending = []
    lastEventID = id
    if let problem {
      cluster.reportViolation("watch", "the watch of client \(client.number + 1) \(problem)")
    }
  }

  /// A change as JSON tells it; what JSON leaves out is taken from the record.
  private func change(_ json: JSON) -> WatchEvent.Change? {
    guard let key = json["key"]?.bytes, let revision = json["revision"]?.unsigned else {
      return nil
    }
    let place = cluster.checker.record.place(of: Revision(revision))
    let known = cluster.checker.record.changes[place...].prefix {
      $0.entry.modified.rawValue == revision
    }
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
  private func endWatch(oldest: UInt64?) {
    if let oldest, let place = watchIndex {
      cluster.hit(.watchCompacted)
      cluster.watches[place].isFinished = true
      watchIndex = nil
      lastEventID = Revision(oldest)
    }
    failConnection("the watch ended")
  }

  // MARK: Connections

  func authenticated(_ request: [UInt8]) -> [UInt8] {
    let host = Array("Host: localhost\r\n".utf8)
    guard let end = request.firstRange(of: host)?.upperBound else { return request }
    return request[..<end] + Array("Authorization: Bearer \(adminToken)\r\n".utf8) + request[end...]
  }

  func processInput() {
    if client.plan.behavior == .watches {
      processEvents()
    } else if let answer = ParsedHTTPResponse.next(in: &client.received) {
      handle(answer)
    }
  }

  func didDisconnect() {
    if currentCall != nil {
      retry(mayHaveRun: true)
    } else if client.plan.behavior == .watches {
      selectNextNode()
      scheduleNextOperation()
    } else if expectsRejection {
      expectsRejection = false
      scheduleNextOperation()
    }
  }
}
