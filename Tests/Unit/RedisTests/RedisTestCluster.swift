import RoostBase
import RoostCodec
import RoostRedis
import RoostStore
import RoostWire

/// Runs many Redis connections and their workers against one state machine, in 1 ms ticks.
///
/// A request executes one tick after it is sent on node 0, and later on the other nodes, which
/// stand for followers. Its reply takes as long again.
struct RedisTestCluster {
  private struct Connection {
    var codec: any ConnectionCodec
    let node: Int
    var credential = Credential.none
    var outbox = Outbox()
    var isClosed = false
  }

  private struct Call {
    let connection: Int
    let request: CodecRequest
    let body: [UInt8]
    var dueTick: Int
    var reply: [UInt8]?
  }

  private(set) var state = ReplicatedState()
  /// The number of clients' transactions that were applied, including those that lost a conflict.
  private(set) var commitCount = 0
  /// The number of requests that count toward a rate limit.
  private(set) var chargedCount = 0
  /// An error that replaces the reply to the next commit, after the commit is applied.
  var nextCommitFailure: ErrorCode?

  private var connections: [Connection] = []
  private var contexts = (1...3).map { node in
    var context = CodecContext(
      now: Instant(nanoseconds: 1),
      clusterTime: ClusterTime(1),
      random: SplitMix64(seed: UInt64(node))
    )
    context.node.node = NodeID(UInt64(node))
    return context
  }
  private var workers: [[UInt64: Int]] = [[:], [:], [:]]
  private var calls: [Call] = []
  private var tickCount = 1

  private var nanoseconds: UInt64 { UInt64(tickCount) * 1_000_000 }

  /// The number of workers that are running.
  var workerCount: Int { workers.flatMap(\.values).count { !connections[$0].isClosed } }

  // MARK: Clients

  mutating func connect(to node: Int = 0, token: String? = nil) -> Int {
    let credential = token.map { Credential(token: $0) } ?? .none
    connections.append(Connection(codec: RedisCodec(), node: node, credential: credential))
    return connections.count - 1
  }

  mutating func disconnect(_ client: Int) {
    connections[client].isClosed = true
    call(client) { codec, context, _, output in
      codec.handleDisconnect(context: &context, into: &output)
    }
  }

  /// Sends inline commands, which are separated by LF.
  mutating func send(_ commands: String, on client: Int) {
    let input = Array((commands + "\n").utf8)
    call(client) { codec, context, outbox, output in
      let count = codec.parse(input.span, context: &context, outbox: &outbox, into: &output)
      precondition(count == input.count, "the connection is busy")
    }
  }

  func isBusy(_ client: Int) -> Bool {
    !connections[client].isClosed && connections[client].codec.isPaused
  }

  func heldByteCount(of client: Int) -> Int { connections[client].codec.heldByteCount }
  func retainedByteCount(of client: Int) -> Int { connections[client].codec.retainedByteCount }

  mutating func read(_ client: Int) -> String {
    var bytes: [UInt8] = []
    _ = connections[client].outbox.send { buffer, offset in
      bytes += buffer[offset...]
      return buffer.count - offset
    }
    return RedisTestClient.flatten(String(decoding: bytes, as: UTF8.self))
  }

  /// Waits until the clients' commands have completed and returns their replies.
  mutating func replies(of clients: [Int]) -> [String] {
    let limit = tickCount + 20_000
    while clients.contains(where: isBusy), tickCount < limit { tick() }
    return clients.map { read($0) }
  }

  func value(of key: String) -> String? {
    guard case .value(_, let entry?)? = query(.get(Get(key: Array(key.utf8)))) else { return nil }
    return String(decoding: entry.value, as: UTF8.self)
  }

  // MARK: The nodes

  @discardableResult
  mutating func apply(_ command: Command, by credential: Credential = .owner) -> [UInt8] {
    let index = state.appliedIndex.rawValue + 1
    let expiry = ClusterTime(nanoseconds + 1_000_000_000)
    let request = Request(.oneShot(OneShotID(high: 9, low: index), expiry: expiry), command)
    var payload = [UInt8]()
    var applied = AppliedOutput()
    let bytes = request.encoded()
    RequestBatch.append(bytes.span, of: credential, to: &payload)
    state.apply(payload, at: LogIndex(index), time: ClusterTime(nanoseconds), into: &applied)
    var range = RangeQuery(KeyRange(prefix: Array("redis-turns/".utf8)))
    range.keysOnly = true
    if case .page(let page)? = query(.range(range)) {
      for node in contexts.indices { contexts[node].mirroredKeys = page.entries }
    }
    return Array(applied.replyBytes[applied.replyRange(0)])
  }

  mutating func tick(after milliseconds: Int = 1) {
    tickCount += milliseconds
    let dueCalls = calls.filter { $0.dueTick <= tickCount }
    calls.removeAll { $0.dueTick <= tickCount }
    for dueCall in dueCalls { advance(dueCall) }
    for index in connections.indices where !connections[index].isClosed {
      if connections[index].codec.nextDeadline <= Instant(nanoseconds: nanoseconds) {
        call(index) { $0.tick(context: &$1, outbox: &$2, into: &$3) }
      }
      if !connections[index].isClosed, connections[index].codec.hasPendingWork {
        call(index) { $0.resume(context: &$1, outbox: &$2, into: &$3) }
      }
    }
  }

  private func query(_ query: Query) -> Reply? {
    let bytes = query.encoded()
    var reply: [UInt8] = []
    state.read(bytes.span, by: .owner, into: &reply)
    return try? Reply(decodingAll: reply)
  }

  private func latency(of connection: Int) -> Int { 1 + connections[connection].node }

  private mutating func advance(_ dueCall: Call) {
    guard let reply = dueCall.reply else {
      var executed = dueCall
      executed.reply = execute(dueCall)
      executed.dueTick = tickCount + latency(of: dueCall.connection)
      return calls.append(executed)
    }
    guard !connections[dueCall.connection].isClosed else { return }
    let id = dueCall.request.correlationID
    call(dueCall.connection) {
      $0.handleReply(reply.span, to: id, context: &$1, outbox: &$2, into: &$3)
    }
  }

  private mutating func execute(_ call: Call) -> [UInt8] {
    let credential = call.request.credential ?? connections[call.connection].credential
    let body = call.body
    if credential != .owner { chargedCount += call.request.combinedCount }
    guard call.request.kind == .request, let request = try? Request(decodingAll: body) else {
      var reply: [UInt8] = []
      state.estimatedTime = ClusterTime(nanoseconds)
      state.read(body.span.extracting(droppingFirst: 1), by: credential, into: &reply)
      return reply
    }
    let reply = apply(request.command, by: credential)
    guard credential != .owner else { return reply }
    commitCount += 1
    return nextCommitFailure.take().map { Failure($0).encoded() } ?? reply
  }

  private mutating func call(
    _ index: Int,
    _ body: (inout any ConnectionCodec, inout CodecContext, inout Outbox, inout CodecOutput) -> Void
  ) {
    let node = connections[index].node
    var codec = connections[index].codec
    var outbox = connections[index].outbox
    var context = contexts[node]
    var output = CodecOutput()
    context.now = Instant(nanoseconds: nanoseconds)
    context.node.revision = state.revision
    context.address = UInt64(index)
    context.budget = WorkBudget(limit: 1 << 19)
    context.gate.connection.credential = connections[index].credential
    body(&codec, &context, &outbox, &output)
    connections[index].codec = codec
    connections[index].outbox = outbox
    contexts[node] = context
    for request in output.requests {
      let body = Array(output.requestBodies[request.body])
      let dueTick = tickCount + latency(of: index)
      calls.append(Call(connection: index, request: request, body: body, dueTick: dueTick))
    }
    for message in output.messages { route(message, on: node) }
    if output.shouldClose, !connections[index].isClosed { disconnect(index) }
  }

  private mutating func route(_ message: CodecMessage, on node: Int) {
    var recipient: Int?
    switch message.recipient {
    case .connection(let address): recipient = Int(address)
    case .worker(let name): recipient = workers[node][name]
    case .newWorker(let name, let codec, let credential):
      recipient = connections.count
      workers[node][name] = recipient
      connections.append(Connection(codec: codec, node: node, credential: credential))
    }
    guard let recipient, !connections[recipient].isClosed else { return }
    connections[recipient].codec.handleMessage(message.payload)
  }
}
