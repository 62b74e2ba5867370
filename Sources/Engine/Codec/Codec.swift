package import RoostBase
package import RoostWire

/// What a node knows of itself and its cluster, for protocols that tell it in every answer.
package struct NodeInfo: Equatable, Sendable {
  package var cluster = ClusterID.zero
  package var node = NodeID.zero
  package var term = Term.zero
  /// The newest revision that the node has applied.
  package var revision = Revision.zero
  /// The newest revision that a client of this node knows of: a write is answered once the leader has applied it.
  package var reportedRevision = Revision.zero
  package var hasLeader = true
  /// Whether clients have to use TLS.
  package var isEncrypted = false

  package init() {}
}

/// What a codec may know of the world.
package struct CodecContext: Sendable {
  package var now: Instant
  /// The cluster's time as this node knows it: requests that run at most once expire by it.
  package var clusterTime: ClusterTime
  /// For the identities of requests whose clients have none.
  package var random: SplitMix64
  package var node = NodeInfo()
  /// Milliseconds since 1970 by the machine's clock, for clients that name a time of day; nothing else may depend on it.
  package var wallTime: Int64 = 0
  package var shared = SharedCodecState()

  package init(now: Instant, clusterTime: ClusterTime, random: SplitMix64) {
    self.now = now
    self.clusterTime = clusterTime
    self.random = random
  }
}

/// A request that a codec has for the server.
package struct CodecRequest: Equatable, Sendable {
  /// Requests of all protocols are translated into the kinds of Roost's own frames.
  package var kind: FrameKind
  /// The codec's own number for it; the reply comes back under the same.
  package var correlationID: UInt64
  /// Where the body lies: in the bytes that were parsed, or in ``CodecOutput/requestBodies``.
  package var body: Range<Int>
  package var isTranslated: Bool
  /// The timeout for server-side retries, or zero if the client handles retries.
  package var retryTimeout: Duration
  /// For whom it is asked; nil: for whom the connection itself has shown.
  package var credential: Credential?
  /// Whether a write skips permission checks, while rate limits and auditing still apply.
  package var runsAsOwner = false

  package init(
    _ kind: FrameKind,
    correlationID: UInt64,
    body: Range<Int>,
    isTranslated: Bool = false,
    retryTimeout: Duration = .zero
  ) {
    self.kind = kind
    self.correlationID = correlationID
    self.body = body
    self.isTranslated = isTranslated
    self.retryTimeout = retryTimeout
  }
}

/// What a codec wants after one input.
///
/// One value is used over and over.
package struct CodecOutput: Sendable {
  /// What comes before the first request, where the protocol has that.
  package enum Greeting: Equatable, Sendable {
    case hello(Hello)
    case helloReply(HelloReply)
  }

  package var greeting: Greeting?
  package var requests: [CodecRequest] = []
  /// Bodies of requests that were translated from another protocol, one behind the other.
  package var requestBodies: [UInt8] = []
  /// Why nothing that follows on the connection can be trusted; the requests before it still count.
  package var failure: WireError?
  /// For whom is asked what is asked from now on, if the protocol says so with each request; nil: the connection says it.
  package var credential: Credential?
  /// No further request is read; the connection closes once everything that waits was sent.
  package var shouldClose = false

  package init() {}

  /// Adds a request whose body `encode` appends.
  package mutating func appendRequest(
    _ kind: FrameKind,
    correlationID: UInt64,
    retryTimeout: Duration = .zero,
    runsAsOwner: Bool = false,
    encode: (inout [UInt8]) -> Void
  ) {
    let start = requestBodies.count
    encode(&requestBodies)
    var request = CodecRequest(
      kind,
      correlationID: correlationID,
      body: start..<requestBodies.count,
      isTranslated: true,
      retryTimeout: retryTimeout
    )
    request.credential = credential
    request.runsAsOwner = runsAsOwner
    requests.append(request)
  }

  /// Forgets everything and keeps the memory.
  package mutating func removeAll() {
    greeting = nil
    requests.removeAll(keepingCapacity: true)
    requestBodies.removeAll(keepingCapacity: true)
    failure = nil
    credential = nil
    shouldClose = false
  }
}

/// Why a client is not served at all.
package enum RejectionReason: Sendable {
  /// The node has no room; another one may.
  case tooManyConnections
  /// The node takes encrypted connections alone.
  case tlsRequired
}

/// One application protocol on one connection.
///
/// The server calls it for bytes that came, for replies, for events and for time that has passed. Whatever it answers to the
/// client goes into the outbox; whatever it needs from the node goes into the output, and may be asked because of a
/// reply too.
package protocol ConnectionCodec: Sendable {
  var nextDeadline: Instant { get }

  /// Adds to the outbox what had no room there before; the server calls it when some has left.
  mutating func refill(_ outbox: inout Outbox)

  /// Tells the client, if the protocol can, to go elsewhere with what it has not asked yet: the node is stopping.
  mutating func beginGracefulShutdown(_ outbox: inout Outbox)

  /// The connection is gone: asks for what must end with it; nobody hears the replies.
  mutating func handleDisconnect(context: inout CodecContext, into output: inout CodecOutput)

  /// What a client is told that is not served.
  static func rejectionResponse(_ reason: RejectionReason) -> [UInt8]

  /// What it holds in memory besides the outbox; the server counts it in its budget.
  var heldByteCount: Int { get }

  /// Whether it takes no further request before a reply has come.
  ///
  /// HTTP/1.1 and RESP promise that the requests of a connection take effect in their order.
  var isPaused: Bool { get }

  /// Takes whole requests from the front of `input`, and answers how many bytes it used.
  ///
  /// The next call gets the rest again with more behind it, so a codec need not keep unfinished input.
  mutating func parse(
    _ input: borrowing Span<UInt8>,
    context: inout CodecContext,
    outbox: inout Outbox,
    into output: inout CodecOutput
  ) -> Int

  /// Takes the reply to a request; it is encoded as in a reply frame of Roost's own protocol.
  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to correlationID: UInt64,
    context: inout CodecContext,
    outbox: inout Outbox,
    into output: inout CodecOutput
  )

  /// Takes an event: of watches if `session` is 0, else about the locks of that session.
  ///
  /// The codec marks it in the outbox (``Outbox/markEvent(_:)``), so that its sending makes room for more.
  mutating func handleEvent(
    _ event: borrowing Span<UInt8>,
    about session: UInt64,
    context: inout CodecContext,
    outbox: inout Outbox,
    into output: inout CodecOutput
  )

  /// Takes note that time has passed, at ``nextDeadline`` or later.
  mutating func tick(
    context: inout CodecContext,
    outbox: inout Outbox,
    into output: inout CodecOutput
  )
}

extension ConnectionCodec {
  package mutating func refill(_ outbox: inout Outbox) {}
  package mutating func beginGracefulShutdown(_ outbox: inout Outbox) {}
  package mutating func handleDisconnect(
    context: inout CodecContext,
    into output: inout CodecOutput
  ) {}
}
