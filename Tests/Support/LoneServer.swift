package import RoostBase
package import RoostCodec
package import RoostStore
package import RoostWire

/// A server with one connection and no cluster: it answers what the codec asks from a state of its own.
///
/// A test sends bytes and gets those that come back; time goes on when it says so.
package struct LoneServer {
  package var codec: any ConnectionCodec
  package var state = ReplicatedState()
  package var now = Instant(nanoseconds: 1_000_000_000)
  /// How the cluster says that it is.
  package var cluster = ClusterStatus(asked: .zero, nodes: [])
  /// What every request and read gets instead of an answer.
  package var failure: ErrorCode?
  /// Nothing is answered at all.
  package var isSilent = false
  /// What another client writes just before the next change of this one.
  package var interference: (key: String, value: String)?
  /// A command that runs under the next request's identity, so that the request gets its reply.
  package var nextCommandOverride: Command?
  /// A command that another client applies right after the next read.
  package var commandAfterNextRead: Command?
  /// The node's own state is older than what its clients were told.
  package var lagsBehind = false
  /// The levels of the reads that were asked for.
  package private(set) var levels: [ReadLevel] = []
  package private(set) var isClosed = false
  /// How many requests have changed the state or tried to.
  package private(set) var requestCount = 0

  private var outbox = Outbox()
  private var watches: WatchTable
  private var input: [UInt8] = []
  private var index: UInt64 = 0
  private var random = SplitMix64(seed: 5)
  private var shared = SharedCodecState()
  private var toldRevision = Revision.zero

  package init(speaking codec: any ConnectionCodec) {
    self.codec = codec
    watches = WatchTable(beside: state)
  }

  // MARK: What a client does

  /// Sends text whose lines end with LF here and with CR LF on the wire, and answers what came back.
  package mutating func send(_ text: String) -> String {
    send(
      Array(
        text.split(separator: "\n", omittingEmptySubsequences: false).joined(separator: "\r\n").utf8
      )
    )
  }

  package mutating func send(_ bytes: [UInt8]) -> String {
    String(decoding: exchange(bytes), as: UTF8.self)
  }

  /// Sends bytes, and answers those that come back.
  package mutating func exchange(_ bytes: [UInt8]) -> [UInt8] {
    input += bytes
    parse()
    return takenBytes()
  }

  /// Begins another connection; the state stays.
  package mutating func reconnect(speaking codec: any ConnectionCodec) {
    self.codec = codec
    outbox = Outbox()
    watches = WatchTable(beside: state)
    input = []
    isClosed = false
  }

  /// Gives a key a value, as another client does.
  package mutating func put(_ key: String, _ value: String) {
    run(.operation(.put(Put(key: Array(key.utf8), value: Array(value.utf8)))))
  }

  /// Applies a command of the owner, who may do everything.
  package mutating func run(_ command: Command) {
    let id = OneShotID(high: 9, low: index)
    let expiry = ClusterTime(now.nanoseconds + 1_000_000_000)
    apply(Request(.oneShot(id, expiry: expiry), command).encoded(), of: .owner)
  }

  /// Lets time pass, in steps of a millisecond, and answers what came.
  package mutating func wait(_ duration: Duration) -> String {
    pass(duration)
    return taken()
  }

  /// Lets time pass; what comes is answered by the next exchange.
  package mutating func pass(_ duration: Duration) {
    let end = now.advanced(by: duration)
    while now < end {
      now = min(end, max(now.advanced(by: .milliseconds(1)), min(codec.nextDeadline, end)))
      var output = CodecOutput()
      var context = context
      codec.tick(context: &context, outbox: &outbox, into: &output)
      keep(context)
      perform(output)
      _ = apply([])
    }
    parse()
  }

  // MARK: What a server does

  private var context: CodecContext {
    var context = CodecContext(
      now: now,
      clusterTime: ClusterTime(now.nanoseconds),
      random: random
    )
    context.shared = shared
    context.wallTime = 1_800_000_000_000 + Int64(now.nanoseconds / 1_000_000)
    context.node.revision = lagsBehind ? .zero : state.revision
    context.node.reportedRevision = toldRevision
    return context
  }

  private mutating func keep(_ context: CodecContext) {
    random = context.random
    shared = context.shared
    toldRevision = context.node.reportedRevision
  }

  private mutating func parse() {
    while !isClosed, !codec.isPaused {
      var output = CodecOutput()
      var context = context
      let waiting = input
      let count = codec.parse(waiting.span, context: &context, outbox: &outbox, into: &output)
      keep(context)
      input.removeFirst(count)
      perform(output)
      if count == 0 { break }
    }
  }

  private mutating func perform(_ output: CodecOutput) {
    // An explicit stack, because each reply can trigger another request.
    var pending: [(CodecRequest, [UInt8])] = []
    func push(_ output: CodecOutput) {
      if output.shouldClose { isClosed = true }
      pending += output.requests.reversed().map { ($0, Array(output.requestBodies[$0.body])) }
    }
    push(output)
    while let (request, body) = pending.popLast() {
      guard !isSilent, let reply = answer(request, body) else { continue }
      var next = CodecOutput()
      var context = context
      codec.handleReply(
        reply.span,
        to: request.correlationID,
        context: &context,
        outbox: &outbox,
        into: &next
      )
      keep(context)
      push(next)
    }
  }

  private mutating func answer(_ request: CodecRequest, _ body: [UInt8]) -> [UInt8]? {
    switch request.kind {
    case .status: return cluster.nodes[0].encoded()
    case .clusterStatus: return cluster.encoded()
    case .progress:
      let told = watches.deliveredRevision(of: 1, on: state)
      return told.map { Reply.watching(from: Revision($0.rawValue + 1)).encoded() }
    case .cancelWatch:
      var input = body.span.extracting(...)
      guard let watch = try? input.read(UInt64.self) else { return nil }
      watches.cancel(WatcherID(connection: 1, watch: watch))
      return Reply.done.encoded()
    case .request, .query, .watch:
      if let failure { return Reply.failure(Failure(failure)).encoded() }
    default: return Reply.failure(Failure(.unsupported)).encoded()
    }
    switch request.kind {
    case .request:
      requestCount += 1
      if let other = interference.take() { put(other.key, other.value) }
      if let command = nextCommandOverride.take(), let original = try? Request(decodingAll: body) {
        apply(Request(original.identity, command).encoded(), of: request.credential ?? .none)
      }
      return apply(body, of: request.runsAsOwner ? .owner : request.credential ?? .none)
    case .query:
      levels += [ReadLevel(rawValue: body[0])].compactMap(\.self)
      var reply: [UInt8] = []
      state.presentTime = ClusterTime(now.nanoseconds)
      let query = body.span.extracting(droppingFirst: 1)
      state.read(query, by: request.credential ?? .none, into: &reply)
      if let command = commandAfterNextRead.take() { run(command) }
      // A leader writes an entry when something is due, and answers what is asked until that is committed.
      if let due = state.nextDeadline, due <= state.presentTime { apply([]) }
      return reply
    default:
      guard let watch = try? WatchRequest(decodingAll: body) else { return nil }
      do throws(Failure) {
        if watches.count == 0 { watches.skip(to: state) }
        let id = WatcherID(connection: 1, watch: watch.watch)
        let first = try watches.start(watch, as: id, by: request.credential ?? .none, on: state)
        return Reply.watching(from: first).encoded()
      } catch {
        return Reply.failure(error).encoded()
      }
    }
  }

  /// Applies an entry of one request, or of time alone, and answers the reply.
  @discardableResult
  private mutating func apply(_ request: [UInt8], of credential: Credential = .none) -> [UInt8] {
    var payload: [UInt8] = []
    if !request.isEmpty { RequestBatch.append(request.span, of: credential, to: &payload) }
    index = state.appliedIndex.rawValue + 1
    var applied = AppliedOutput()
    state.apply(
      payload,
      at: LogIndex(index),
      time: ClusterTime(now.nanoseconds),
      into: &applied
    )
    for event in applied.events {
      tell(Array(applied.eventBytes[event.bytes]), about: event.session.rawValue)
    }
    if request.isEmpty { tellWatches() }
    return request.isEmpty ? [] : Array(applied.replyBytes[applied.replyRange(0)])
  }

  private mutating func tellWatches() {
    var output = WatchOutput()
    repeat { watches.advance(on: state, into: &output) } while watches.hasWork
    for event in output.events { tell(Array(output.bytes[event.bytes]), about: 0) }
  }

  private mutating func tell(_ event: [UInt8], about session: UInt64) {
    var output = CodecOutput()
    var context = context
    codec.handleEvent(event.span, about: session, context: &context, outbox: &outbox, into: &output)
    keep(context)
    perform(output)
  }

  private mutating func taken() -> String { String(decoding: takenBytes(), as: UTF8.self) }

  private mutating func takenBytes() -> [UInt8] {
    var bytes: [UInt8] = []
    let events = outbox.send { waiting, offset in
      bytes += waiting[offset...]
      return waiting.count - offset
    }
    watches.didSend(events, on: 1)
    return bytes
  }
}
