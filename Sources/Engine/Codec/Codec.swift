package import RoostBase
package import RoostWire

/// Node and cluster metadata for protocols that include it in their responses.
package struct NodeInfo: Equatable, Sendable {
  /// A member's ID, advertised address, and role.
  package struct Member: Equatable, Sendable {
    package let id: NodeID
    package let address: String
    package let isVoter: Bool

    package init(id: NodeID, address: String, isVoter: Bool = true) {
      self.id = id
      self.address = address
      self.isVoter = isVoter
    }
  }

  package var cluster = ClusterID.zero
  package var identity = ClusterIdentity.zero
  package var node = NodeID.zero
  package var term = Term.zero
  /// The newest revision that the node has applied.
  package var revision = Revision.initial
  /// The highest revision reported to a client of this node.
  ///
  /// This can exceed ``revision``, because a write completes as soon as the leader applies it.
  package var reportedRevision = Revision.zero
  package var service = ServiceState.serving
  /// The nanoseconds since the node was last both current and able to serve.
  package var lagNanoseconds: UInt64 = 0
  /// Whether the node is sending its clients elsewhere, because it is about to exit.
  ///
  /// The driver then closes its listener, so that load balancers try another node.
  package var isStopping = false
  /// The leader's ID, or zero if this node doesn't know of one.
  package var leader = NodeID.zero
  /// Whether clients have to use TLS.
  package var isEncrypted = false
  /// The active alarms as of the last applied entry.
  package var alarms: [Alarm] = []
  /// The members in this node's latest membership.
  package var members: [Member] = []
  /// The lowercase names of this node's machine and of its member and listen addresses.
  package var hostNames: [String] = []
  /// The lowercase names that this node's certificate covers, including `*.` wildcards.
  package var certificateHosts: [String] = []

  package init() {}
}

/// The clocks, randomness, and node state available to a codec.
package struct CodecContext: Sendable {
  package var now: Instant
  /// This node's estimate of the cluster time, used to set the expiry of one-shot requests.
  package var clusterTime: ClusterTime
  /// The random number generator that creates request IDs for clients that don't supply their own.
  package var random: SplitMix64
  package var node = NodeInfo()
  /// The local Unix time in milliseconds.
  ///
  /// Use it only for client commands that involve absolute timestamps.
  package var wallTime: Int64 = 0
  /// The address at which the current codec receives a ``CodecMessage``.
  package var address: UInt64 = 0
  /// The IP address of the current codec's client, or `nil` if it has none.
  package var clientHost: String?
  /// The first keys under ``Frontend/mirroredPrefix`` in this node's state, without their values.
  package var mirroredKeys: [KeyValue] = []
  package var shared = SharedCodecState()
  package var callStatistics = CallStatistics()
  package var gate = AuthenticationGate()
  /// The work that the current call may do before it must yield.
  ///
  /// The server charges for the bytes that a codec consumes and produces. The codec charges for any
  /// work that isn't proportional to those bytes.
  package var budget = WorkBudget.unlimited
  /// The client memory that is free for buffers that only make a request faster, in bytes.
  ///
  /// This excludes part of the pool, so that such buffers don't make other clients wait. It is
  /// negative if they should shrink.
  package var spareByteCount = Int.max / 2
  /// The number of bytes by which ``ConnectionCodec/retainedByteCount`` may grow.
  ///
  /// A codec must reject a request for more. The server does so itself for watches.
  package var freeStateByteCount = Int.max
  /// Whether the server has stopped reading ahead, and so wouldn't notice if the client left.
  package var isInputBacklogged = false
  /// Whether the current connection uses TLS.
  package var isEncrypted = false
  #if INJECTED_BUGS
  package var injectedBug: FrontendBug?
  #endif

  package init(now: Instant, clusterTime: ClusterTime, random: SplitMix64) {
    self.now = now
    self.clusterTime = clusterTime
    self.random = random
  }
}

/// A request that a codec submits to the server.
package struct CodecRequest: Equatable, Sendable {
  /// The native frame kind, regardless of the client's protocol.
  package var kind: FrameKind
  /// The ID that the codec uses to match the reply to this request.
  package var correlationID: UInt64
  /// The byte range of the request body.
  ///
  /// If the codec converted the request from another protocol (`isTranslated`), the range refers to
  /// ``CodecOutput/requestBodies``. Otherwise, it refers to the connection's input.
  package var body: Range<Int>
  package var isTranslated = false
  /// The timeout for server-side retries, or zero if the client handles retries.
  package var retryTimeout = Duration.zero
  /// The request's credential, or `nil` to use the connection's.
  package var credential: Credential?
  /// Whether the node makes this write or status request on behalf of an authenticated user, so
  /// that the user's permissions aren't checked.
  ///
  /// The user's quotas, rate limits, and auditing still apply.
  package var isDelegated = false
  /// Whether the retries continue while the node is unavailable.
  ///
  /// A stream or a lock wait needs that, because it ends only when its connection is closed.
  package var waitsForService = false
  /// Whether the backup that this request begins is in etcd's snapshot format.
  package var exportsSnapshot = false
  /// The number of client requests that this one combines, each of which counts toward the user's
  /// rate limit.
  package var combinedCount = 1
}

/// The requests and connection state changes that a codec produces from one input.
///
/// The server reuses this value to avoid allocations.
package struct CodecOutput: Sendable {
  /// A native protocol handshake message, which precedes the first request.
  ///
  /// It is boxed because the output is moved several times per request.
  package indirect enum Handshake: Equatable, Sendable {
    case hello(Hello)
    case helloReply(HelloReply)
  }

  private static let nodeIdentity = RequestIdentity.node.encoded()

  package var handshake: Handshake?
  package var requests: [CodecRequest] = []
  /// The concatenated bodies of the requests that the codec converted to the native protocol.
  package var requestBodies: [UInt8] = []
  /// A fatal protocol error, which doesn't invalidate the requests parsed before it.
  package var failure: WireError?
  /// The credential for subsequently appended requests, or `nil` to use the connection's.
  package var credential: Credential?
  /// Whether to stop reading and close the connection after flushing its output.
  package var shouldClose = false
  package var messages: [CodecMessage] = []

  package init() {}

  /// Appends a request that was converted to the native protocol, calling `encode` to write its
  /// body.
  package mutating func appendRequest(
    _ kind: FrameKind,
    correlationID: UInt64,
    retryTimeout: Duration = .zero,
    isDelegated: Bool = false,
    encode: (inout [UInt8]) -> Void
  ) {
    let start = requestBodies.count
    encode(&requestBodies)
    var request = CodecRequest(
      kind: kind,
      correlationID: correlationID,
      body: start..<requestBodies.count,
      isTranslated: true,
      retryTimeout: retryTimeout
    )
    request.credential = credential
    request.isDelegated = isDelegated
    requests.append(request)
  }

  /// Appends a read at the given consistency level.
  package mutating func appendQuery(
    _ query: Query,
    _ level: ReadLevel,
    correlationID: UInt64,
    retryTimeout: Duration
  ) {
    appendRequest(.query, correlationID: correlationID, retryTimeout: retryTimeout) { body in
      body.append(level.rawValue)
      query.encode(into: &body)
    }
  }

  package mutating func appendCancelWatch(_ watch: UInt64, correlationID: UInt64) {
    appendRequest(.cancelWatch, correlationID: correlationID) { $0.append(littleEndian: watch) }
  }

  /// Appends a write that executes at most once, under a request ID that the server assigns.
  package mutating func appendWrite(
    _ command: Command,
    correlationID: UInt64,
    retryTimeout: Duration,
    isDelegated: Bool = false
  ) {
    appendWrite(correlationID: correlationID, retryTimeout: retryTimeout, isDelegated: isDelegated)
    {
      command.encode(into: &$0)
    }
  }

  /// Appends a write, calling `encode` to append its ``Command``.
  package mutating func appendWrite(
    correlationID: UInt64,
    retryTimeout: Duration,
    isDelegated: Bool = false,
    encode: (inout [UInt8]) -> Void
  ) {
    let identity = Self.nodeIdentity
    appendRequest(
      .request,
      correlationID: correlationID,
      retryTimeout: retryTimeout,
      isDelegated: isDelegated
    ) { body in
      body.append(contentsOf: identity.span)
      encode(&body)
    }
  }

  /// Resets the output, keeping the allocated capacity.
  package mutating func removeAll() {
    handshake = nil
    requests.removeAll(keepingCapacity: true)
    requestBodies.clear()
    failure = nil
    credential = nil
    shouldClose = false
    if !messages.isEmpty { messages = [] }
  }
}

/// The reason for rejecting a client connection.
package enum RejectionReason: Sendable {
  /// The node is at its connection limit, though another node may have capacity.
  case tooManyConnections
  /// The node accepts only TLS connections.
  case tlsRequired
  /// The node requires a client certificate, and the client didn't present one.
  case clientCertificateRequired
  /// The node is unavailable, and another one may accept the client.
  case unavailable(ErrorCode)

  /// Returns the reason for rejecting a client that has no certificate.
  package static func missingCertificate(in state: ServiceState) -> Self {
    switch state {
    case .serving, .leaderless: .clientCertificateRequired
    // The cluster may accept a token in place of a certificate, but an unavailable node may lack
    // the user table that would show this. Send the client to another node.
    case .unavailable(let code, _, _): .unavailable(code)
    }
  }
}

/// The per-connection state machine for a frontend protocol.
///
/// The server calls the codec with input bytes, replies, events, and timer ticks. The codec writes
/// client responses to the outbox and appends native requests to the output. Handling a reply may
/// produce further requests.
///
/// A codec must not start another request or produce more of a large response while
/// ``CodecContext/budget`` is exhausted or the outbox is full. It leaves the input unconsumed, or
/// reports ``hasPendingWork``, and the server calls it again in a later turn.
package protocol ConnectionCodec: Sendable {
  var nextDeadline: Instant { get }

  /// Whether ``resume(context:outbox:into:)`` would make progress, given budget and outbox space.
  ///
  /// This must be `false` while the codec is only waiting for a reply, a timer, or the client.
  var hasPendingWork: Bool { get }

  /// Continues the work that the codec deferred because of the budget, a full outbox, or a pending
  /// authentication decision.
  mutating func resume(
    context: inout CodecContext,
    outbox: inout Outbox,
    into output: inout CodecOutput
  )

  /// The part of ``heldByteCount`` that is waiting for the client to open a flow control window.
  var unsentByteCount: Int { get }

  /// Notifies the client to send new requests to another node, if the protocol supports it.
  mutating func beginGracefulShutdown(_ outbox: inout Outbox)

  /// Whether requests may still arrive that the client sent before it learned of the shutdown.
  var isAwaitingShutdownAcknowledgment: Bool { get }

  /// Appends the requests that clean up after a closed connection.
  ///
  /// The server discards the replies to these requests.
  mutating func handleDisconnect(context: inout CodecContext, into output: inout CodecOutput)

  /// Returns the error response to send before closing a rejected connection.
  static func rejectionResponse(_ reason: RejectionReason) -> [UInt8]

  /// Whether the codec accepts a client that lacks a required certificate, to serve health probes.
  ///
  /// See ``AuthenticationGate/isMissingCertificate``.
  static var servesProbes: Bool { get }

  /// The number of bytes buffered outside the outbox, which count toward the server's memory limit.
  var heldByteCount: Int { get }

  /// The memory that the codec keeps even if the client reads all of its responses, in bytes.
  ///
  /// This includes the capacity of tables that a burst of requests has enlarged.
  var retainedByteCount: Int { get }

  /// Whether the codec is waiting for a reply before it parses more requests.
  ///
  /// HTTP/1.1 and RESP require a connection's requests to take effect in order.
  var isPaused: Bool { get }

  /// Parses the complete requests in `input` and returns the number of bytes consumed.
  ///
  /// The server passes unconsumed bytes to the next call, so the codec needn't buffer partial
  /// requests.
  mutating func parse(
    _ input: borrowing Span<UInt8>,
    context: inout CodecContext,
    outbox: inout Outbox,
    into output: inout CodecOutput
  ) -> Int

  /// Handles a reply, which is encoded as the body of a native reply frame.
  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to correlationID: UInt64,
    context: inout CodecContext,
    outbox: inout Outbox,
    into output: inout CodecOutput
  )

  /// Handles a lock event for `session`, or a watch event if `session` is 0.
  ///
  /// The codec must call ``Outbox/markEvent(_:)`` for watch events, so that sending them releases
  /// flow control credit.
  mutating func handleEvent(
    _ event: borrowing Span<UInt8>,
    forSession session: UInt64,
    context: inout CodecContext,
    outbox: inout Outbox,
    into output: inout CodecOutput
  )

  /// Whether the connection is idle, and its protocol lets a client log in only with a request.
  ///
  /// Such a client may keep an unused connection to every node, and redial any that is closed. The
  /// server therefore extends the login deadline of these connections.
  var isSpare: Bool { get }

  /// Whether a client's request is waiting for a message from a worker.
  var isAwaitingWorker: Bool { get }

  /// Returns whether the client must be disconnected if the node stays in `state`.
  ///
  /// A client that only waits for events sends no request that could fail, so it wouldn't otherwise
  /// switch to another node.
  func mustLeave(_ state: ServiceState) -> Bool

  /// Stores the payload of a ``CodecMessage``, after which the server resumes the codec.
  mutating func handleMessage(_ payload: any Sendable)

  /// Handles expired timers, at or after ``nextDeadline``.
  mutating func tick(
    context: inout CodecContext,
    outbox: inout Outbox,
    into output: inout CodecOutput
  )
}

extension ConnectionCodec {
  package static var servesProbes: Bool { false }
  package var hasPendingWork: Bool { false }
  package var unsentByteCount: Int { 0 }
  package var isSpare: Bool { false }
  package var isAwaitingWorker: Bool { false }
  package var isAwaitingShutdownAcknowledgment: Bool { false }

  package mutating func handleMessage(_ payload: any Sendable) {}
  package mutating func resume(
    context: inout CodecContext,
    outbox: inout Outbox,
    into output: inout CodecOutput
  ) {}
  package mutating func beginGracefulShutdown(_ outbox: inout Outbox) {}
  package mutating func handleDisconnect(
    context: inout CodecContext,
    into output: inout CodecOutput
  ) {}
}
