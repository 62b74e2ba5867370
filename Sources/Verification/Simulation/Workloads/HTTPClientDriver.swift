import RoostBase
import RoostClientCore
import RoostServer
import RoostWire

/// Drives one HTTP client and records its calls and watches in the cluster's history.
final class HTTPClientDriver: TextClientDriver {
  /// The state of an in-flight call, kept across retries.
  private struct Call {
    let historyIndex: Int
    let requestBytes: [UInt8]
    /// Whether the call is safe to retry because it is a read or has an `Idempotency-Key`.
    let isRetryable: Bool
    let deadline: UInt64
    /// The timeout for the next attempt.
    var attemptTimeout: UInt64
    /// Whether an earlier attempt ended with an unknown outcome.
    var mayHaveExecuted = false
    /// The start of the latest attempt, if the call belongs to a load.
    var sentAt: UInt64?
  }

  /// The timeout for one attempt, which is longer than the server's own timeout.
  static let responseTimeout = 7 * SimulationPlan.second
  /// The total time allowed for a call, including retries.
  private static let callTimeout = 9 * SimulationPlan.second
  /// The timeouts of a load's attempts, which double after each one that times out.
  private static let loadAttemptTimeouts = 3 * SimulationPlan.second...12 * SimulationPlan.second
  /// The watch idle timeout, which exceeds the server's five-second keepalive interval.
  static let idleTimeout = 8 * SimulationPlan.second

  unowned let cluster: SimulatedCluster
  let client: SimulatedHTTPClient
  private var currentCall: Call?
  /// Whether the client has sent a malformed request and is waiting for the error response.
  private var expectsRejection = false

  // Watch state, modeled on a browser's `EventSource`.

  /// The index of the current watch in `cluster.watches`.
  private var watchIndex: Int?
  private var lastEventID: Revision?
  /// The changes of a revision that has only partly arrived.
  private var pendingChanges: [WatchEvent.Change] = []
  private var hasResponseHead = false

  init(_ client: SimulatedHTTPClient, cluster: SimulatedCluster) {
    self.client = client
    self.cluster = cluster
  }

  var isBusy: Bool { currentCall != nil || expectsRejection }

  func begin() {
    if currentCall != nil { return sendCall() }
    if client.plan.behavior == .watches { return startWatch() }
    guard cluster.isWorkloadRunning else { return }
    if client.plan.behavior == .requests {
      return start(client.randomCall(cluster.plan.workload, uniqueID: cluster.nextValueID))
    }
    expectsRejection = true
    let isUnterminated = !cluster.faults.isHealed && client.random.chance(1, in: 12)
    // A long request arrives slowly, so it is a fault if it can fill the buffers by itself.
    let byteLimit = cluster.faults.isHealed ? cluster.plan.server.maxClientBufferBytes : .max
    let texts = HTTPText.malformedRequests.filter { $0.utf8.count <= byteLimit }
    let text = client.random.choose(from: texts)
    send(Array((isUnterminated ? HTTPText.unterminatedRequest : text).utf8))
    // A timeout is needed because a host that loses power doesn't close its connections.
    schedule(.timeout, after: Self.responseTimeout)
  }

  // MARK: Calls

  private var isLoad: Bool { client.plan.behavior == .load }

  func start(_ kind: CallKind) {
    var call = RecordedCall(client: client.index, kind: kind, startedAt: cluster.now)
    var hasIdempotencyKey = call.isCommand
    // Puts can omit the idempotency key, because checkers can identify them by their unique values.
    if case .command(.operation(.put)) = kind, !cluster.faults.isHealed {
      hasIdempotencyKey = client.random.chance(2, in: 3)
    }
    let uuid = client.newUUID()
    if hasIdempotencyKey { call.identity = .oneShot(uuid.id, expiry: .zero) }
    let requestBytes = HTTPText.request(
      for: kind,
      key: hasIdempotencyKey ? uuid.text : nil,
      isChunked: client.random.chance(1, in: 4)
    )
    guard let requestBytes else { preconditionFailure("generated call has no HTTP endpoint") }
    cluster.history.append(call)
    cluster.report.callCount += 1
    cluster.trace("client \(client.index + 1)", "requested \(kind.traceDescription) over HTTP")
    currentCall = Call(
      historyIndex: cluster.history.count - 1,
      requestBytes: requestBytes,
      isRetryable: hasIdempotencyKey || !call.isCommand,
      deadline: cluster.now + (isLoad ? LoadPlan.callTimeout : Self.callTimeout),
      attemptTimeout: isLoad ? Self.loadAttemptTimeouts.lowerBound : Self.responseTimeout
    )
    sendCall()
  }

  private func sendCall() {
    guard let call = currentCall else { return }
    send(call.requestBytes)
    guard isLoad else { return schedule(.timeout, after: call.attemptTimeout) }
    let remaining = max(call.deadline, cluster.now) - cluster.now
    schedule(.timeout, after: min(call.attemptTimeout, remaining))
    currentCall?.sentAt = cluster.now
  }

  private func handle(_ response: ParsedHTTPResponse) {
    if response.headers["connection"] == "close" { disconnect() }
    if expectsRejection {
      cluster.hit(.malformedRequestRejected)
      expectsRejection = false
      if response.status < 400 {
        cluster.reportViolation(
          "http",
          "client \(client.index + 1): malformed request returned status \(response.status)"
        )
      }
      return scheduleNextOperation()
    }
    guard let call = currentCall else {
      return report("unexpected response", "received an HTTP response with no request pending")
    }
    if let reply = response.reply(to: cluster.history[call.historyIndex].kind) {
      if call.mayHaveExecuted, cluster.history[call.historyIndex].isCommand {
        cluster.hit(.httpRetryCompleted)
      }
      return finish(.replied(reply.encoded()))
    }
    guard
      [503, 504, 507].contains(response.status)
        || response.json["code"] == .string("futureRevision")
    else {
      let body = String(decoding: response.body, as: UTF8.self)
      return cluster.reportViolation(
        "http",
        """
        \(cluster.history[call.historyIndex]) returned unexpected status \(response.status): \
        \(body)
        """
      )
    }
    // After a clock jump, a cluster with a small deduplication table can keep rejecting requests.
    // The rejections can last as long as the amount by which the clock was ahead.
    let isOverloaded = response.json["code"] == .string("overloaded")
    // An impaired member's error says nothing about whether the majority has capacity again.
    let majority = cluster.healthyMajority
    if isOverloaded || majority.isEmpty || majority.contains(client.node) {
      cluster.history[call.historyIndex].wasRejectedAtCapacity = isOverloaded
    }
    if isOverloaded, cluster.now >= call.deadline, !call.mayHaveExecuted {
      return finish(.replied(Failure(.overloaded).encoded()))
    }
    let body = String(decoding: response.body, as: UTF8.self)
    cluster.trace(
      "client \(client.index + 1)",
      "received retryable status \(response.status) from node \(client.node + 1): \(body)"
    )
    retry(mayHaveExecuted: response.mayHaveExecuted)
  }

  /// Moves to the next node, and retries the current call unless it has expired or isn't retryable.
  private func retry(mayHaveExecuted: Bool) {
    guard let call = currentCall else { return }
    if mayHaveExecuted { currentCall?.mayHaveExecuted = true }
    if let sentAt = call.sentAt, cluster.now >= sentAt + call.attemptTimeout {
      currentCall?.attemptTimeout = min(
        2 * call.attemptTimeout,
        Self.loadAttemptTimeouts.upperBound
      )
    }
    selectNextNode()
    disconnect()
    guard call.isRetryable, cluster.now < call.deadline else {
      let failure = CallFailure(
        reason: .timedOut,
        mayHaveExecuted: (call.mayHaveExecuted || mayHaveExecuted)
          && cluster.history[call.historyIndex].isCommand
      )
      return finish(.failed(failure))
    }
    client.step += 1
    schedule(.begin, after: client.random.draw(from: 50_000_000...200_000_000))
  }

  private func finish(_ result: CallResult) {
    guard let call = currentCall else { return }
    currentCall = nil
    cluster.record(result, at: call.historyIndex)
    cluster.recordProgress(of: cluster.history[call.historyIndex])
    scheduleNextOperation()
  }

  // MARK: Watches

  private func startWatch() {
    if watchIndex == nil {
      let prefix = ["", "k", "n", "e"][Int(client.random.below(4))]
      let range = prefix.isEmpty ? KeyRange.all : KeyRange(prefix: Array(prefix.utf8))
      let request = WatchRequest(watch: 0, range: range, start: lastEventID ?? .zero)
      watchIndex = cluster.addWatch(request, of: client.index)
      lastEventID = nil
    } else if lastEventID != nil {
      cluster.hit(.httpWatchResumed)
    }
    guard let index = watchIndex else { return }
    let request = cluster.watches[index].request
    let target = "/v1/watch?prefix=" + String(decoding: request.range.start, as: UTF8.self)
    let queryString = request.start == .zero ? "" : "&startRevision=\(request.start)"
    let headers = lastEventID.map { ["Last-Event-ID: \($0)"] } ?? []
    hasResponseHead = false
    pendingChanges = []
    send(HTTPText.serialize("GET", target + queryString, headers))
    schedule(.timeout, after: Self.idleTimeout)
  }

  private func processEvents() {
    if !hasResponseHead {
      guard let head = ParsedHTTPResponse.parseHead(in: &client.receiveBuffer) else { return }
      guard head.status == 200 else {
        // The start revision was compacted, or the node is unavailable.
        let oldest = (try? JSON(decoding: client.receiveBuffer))?["oldestRevision"]?.unsigned
        return endWatch(oldest: oldest)
      }
      hasResponseHead = true
    }
    // Any input shows that the node is alive, so restart the idle timer.
    client.step += 1
    schedule(.timeout, after: Self.idleTimeout)
    while hasResponseHead, let end = client.receiveBuffer.firstRange(of: [10, 10]) {
      let lines = client.receiveBuffer[..<end.lowerBound].split(separator: 10).map { Array($0) }
      client.receiveBuffer.removeSubrange(..<end.upperBound)
      handle(event: lines)
    }
  }

  private func handle(event lines: [[UInt8]]) {
    guard let index = watchIndex else { return }
    func value(_ name: String) -> [UInt8]? {
      lines.first { $0.starts(with: name.utf8) }.map { Array($0.dropFirst(name.utf8.count)) }
    }
    let data = value("data: ").flatMap { try? JSON(decoding: $0) }
    if value("event: ") != nil {
      return endWatch(oldest: data?["oldestRevision"]?.unsigned)
    }
    if let data {
      guard let change = decodeChange(data) else {
        return report("watch", "received a change that was never committed: \(data)")
      }
      pendingChanges.append(change)
    }
    guard let id = value("id: ").flatMap({ UInt64(digits: $0) }).map({ Revision($0) }) else {
      return
    }
    let violation =
      cluster.watches[index].isStarted
      ? cluster.watches[index].didReceive(pendingChanges, through: id, in: cluster.checker.record)
      : cluster.watches[index].didStart(at: Revision(id.rawValue + 1), in: cluster.checker.record)
    pendingChanges = []
    lastEventID = id
    if let violation {
      cluster.reportViolation("watch", "client \(client.index + 1)'s watch \(violation)")
    }
  }

  /// Decodes a change event.
  ///
  /// The JSON omits the creation revision and the lease, so they are copied from the checker's
  /// history.
  private func decodeChange(_ json: JSON) -> WatchEvent.Change? {
    guard let key = json["key"]?.bytes, let revision = json["revision"]?.unsigned else {
      return nil
    }
    let index = cluster.checker.record.firstIndex(atOrAfter: Revision(revision))
    let recordedChange = cluster.checker.record.changes[index...].prefix {
      $0.entry.modified.rawValue == revision
    }
    .first { $0.entry.key == key }
    guard let recordedChange else { return nil }
    let entry = KeyValue(
      key: key,
      value: json["value"]?.bytes ?? [],
      revisions: (recordedChange.entry.created, Revision(revision)),
      version: json["version"]?.unsigned ?? 0,
      lease: recordedChange.entry.lease
    )
    return WatchEvent.Change(isRemoval: json["type"] == .string("delete"), entry: entry)
  }

  /// Ends the stream so that the watch reconnects, restarting at `oldest` after a compaction.
  private func endWatch(oldest: UInt64?) {
    if let oldest, let index = watchIndex {
      cluster.hit(.watchCompacted)
      cluster.watches[index].isFinished = true
      watchIndex = nil
      lastEventID = Revision(oldest)
    }
    failConnection("watch ended")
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
    } else if let response = ParsedHTTPResponse.next(in: &client.receiveBuffer) {
      handle(response)
    }
  }

  func didDisconnect() {
    if currentCall != nil {
      retry(mayHaveExecuted: true)
    } else if client.plan.behavior == .watches {
      selectNextNode()
      scheduleNextOperation()
    } else if expectsRejection {
      expectsRejection = false
      scheduleNextOperation()
    }
  }
}
