import RoostBase
import RoostCodec
import RoostWire

/// A connection's protocol, detected from its first bytes.
enum ConnectionProtocol: Sendable {
  case undecided
  case native(NativeCodec)
  /// A frontend protocol, whose codec translates requests into the native protocol.
  case translated(any ConnectionCodec)

  /// Selects a codec from the first bytes of the connection, unless more bytes are needed.
  mutating func detect(_ input: borrowing Span<UInt8>, _ frontends: [Frontend]) throws(WireError) {
    guard case .undecided = self, let signature = ProtocolSignature(detecting: input) else {
      return
    }
    switch signature {
    case .native: self = .native(NativeCodec())
    case .tls:
      // The driver terminates TLS if the node has a certificate.
      throw .invalid(
        "handshake: the peer uses TLS, but this node has no certificate (--tls-certificate)"
      )
    case .unknown: throw .invalid("handshake: unrecognized protocol")
    case .http, .etcd, .redis:
      guard let frontend = frontends.last(where: { $0.signature == signature }) else {
        throw .invalid("handshake: the \(signature) protocol is not enabled on this node")
      }
      self = .translated(frontend.makeCodec())
    }
  }

  /// Parses the complete requests in `input` and returns the number of bytes consumed.
  mutating func parse(
    _ input: borrowing Span<UInt8>,
    context: inout CodecContext,
    outbox: inout Outbox,
    status: inout CodecStatus,
    into output: inout CodecOutput
  ) -> Int {
    switch self {
    case .undecided: return 0
    case .native(var codec):
      defer { self = .native(codec) }
      return codec.parse(input, into: &output)
    case .translated(var codec):
      self = .undecided
      defer {
        status = CodecStatus(codec)
        self = .translated(codec)
      }
      return codec.parse(input, context: &context, outbox: &outbox, into: &output)
    }
  }

  /// Raises the frame size limit to the one used between members.
  mutating func useMemberFrameLimit() {
    guard case .native(var codec) = self else { return }
    codec.bodyLimit = FrameHeader.bodyLimit
    self = .native(codec)
  }

  /// Whether the connection uses a frontend protocol.
  var isTranslated: Bool { if case .translated = self { true } else { false } }

  private var codec: (any ConnectionCodec)? {
    if case .translated(let codec) = self { codec } else { nil }
  }

  var servesProbes: Bool { codec.map { type(of: $0).servesProbes } ?? false }
  var isSpare: Bool { codec?.isSpare ?? false }
  var isAwaitingWorker: Bool { codec?.isAwaitingWorker ?? false }
  var isAwaitingShutdownAcknowledgment: Bool { codec?.isAwaitingShutdownAcknowledgment ?? false }

  /// Returns whether to disconnect the client.
  ///
  /// A native one learns the state from its probes.
  func mustLeave(_ state: ServiceState) -> Bool { codec?.mustLeave(state) ?? false }

  /// Returns the error response to send before closing a rejected connection.
  func rejectionResponse(_ reason: RejectionReason) -> [UInt8] {
    codec.map { type(of: $0).rejectionResponse(reason) } ?? []
  }
}

/// A frontend codec's scheduling properties as of its last call.
///
/// The scheduler reads these many times per request, and reading them from the codec is expensive.
struct CodecStatus: Sendable {
  var isPaused = false
  var hasPendingWork = false
  var heldByteCount = 0
  var retainedByteCount = 0
  var unsentByteCount = 0
  var nextDeadline = Instant.distantFuture

  init() {}

  init(_ codec: some ConnectionCodec) {
    isPaused = codec.isPaused
    hasPendingWork = codec.hasPendingWork
    heldByteCount = codec.heldByteCount
    retainedByteCount = codec.retainedByteCount + MemoryLayout.size(ofValue: codec)
    unsentByteCount = codec.unsentByteCount
    nextDeadline = codec.nextDeadline
  }
}

/// Methods that forward to the codec.
///
/// Except for parsing, they have no effect on native connections.
extension Connection {
  mutating func parse(
    _ input: borrowing Span<UInt8>,
    _ context: inout CodecContext,
    _ output: inout CodecOutput
  ) -> Int {
    codec.parse(input, context: &context, outbox: &outbox, status: &codecStatus, into: &output)
  }

  /// Calls `body` to mutate the frontend codec in place, if there is one.
  private mutating func withCodec(_ body: (inout any ConnectionCodec, inout Outbox) -> Void) {
    guard case .translated(var translator) = codec else { return }
    codec = .undecided
    body(&translator, &outbox)
    codecStatus = CodecStatus(translator)
    codec = .translated(translator)
  }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to correlationID: UInt64,
    _ context: inout CodecContext,
    _ output: inout CodecOutput
  ) {
    withCodec { codec, outbox in
      codec.handleReply(reply, to: correlationID, context: &context, outbox: &outbox, into: &output)
    }
  }

  mutating func handleEvent(
    _ event: borrowing Span<UInt8>,
    forSession session: UInt64,
    _ context: inout CodecContext,
    _ output: inout CodecOutput
  ) {
    withCodec { codec, outbox in
      codec.handleEvent(
        event,
        forSession: session,
        context: &context,
        outbox: &outbox,
        into: &output
      )
    }
  }

  mutating func tick(_ context: inout CodecContext, _ output: inout CodecOutput) {
    withCodec { codec, outbox in
      codec.tick(context: &context, outbox: &outbox, into: &output)
    }
  }

  mutating func resume(_ context: inout CodecContext, _ output: inout CodecOutput) {
    withCodec { codec, outbox in codec.resume(context: &context, outbox: &outbox, into: &output) }
  }

  mutating func handleMessage(_ payload: any Sendable) {
    withCodec { codec, _ in codec.handleMessage(payload) }
  }

  mutating func beginGracefulShutdown() {
    withCodec { codec, outbox in codec.beginGracefulShutdown(&outbox) }
  }

  /// Notifies the codec that the client disconnected.
  mutating func handleDisconnect(_ context: inout CodecContext, _ output: inout CodecOutput) {
    withCodec { codec, _ in codec.handleDisconnect(context: &context, into: &output) }
  }
}
