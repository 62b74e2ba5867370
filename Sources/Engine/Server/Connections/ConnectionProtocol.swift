import RoostBase
import RoostCodec
import RoostWire

/// The protocol that is spoken on a connection; its first bytes tell.
enum ConnectionProtocol: Sendable {
  case undecided
  case native(NativeCodec)
  /// Another protocol, whose requests a codec puts into Roost's own words.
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
        "greeting: it speaks TLS, and this node has no certificate (--tls-certificate)"
      )
    case .unknown: throw .invalid("handshake: unrecognized protocol")
    case .http, .etcd, .redis:
      guard let frontend = frontends.last(where: { $0.signature == signature }) else {
        throw .invalid("handshake: the \(signature) protocol is not enabled on this node")
      }
      self = .translated(frontend.makeCodec())
    }
  }

  /// Takes what is whole from the front of `input`, and answers how many bytes that were.
  mutating func parse(
    _ input: borrowing Span<UInt8>,
    context: inout CodecContext,
    outbox: inout Outbox,
    into output: inout CodecOutput
  ) -> Int {
    switch self {
    case .undecided: return 0
    case .native(var codec):
      defer { self = .native(codec) }
      return codec.parse(input, into: &output)
    case .translated(var codec):
      self = .undecided
      defer { self = .translated(codec) }
      return codec.parse(input, context: &context, outbox: &outbox, into: &output)
    }
  }

  /// Members send longer frames than clients may.
  mutating func becomeMember() {
    guard case .native(var codec) = self else { return }
    codec.bodyLimit = FrameHeader.bodyLimit
    self = .native(codec)
  }

  /// Whether its clients speak frames, and send requests again themselves.
  var isNative: Bool { if case .native = self { true } else { false } }

  /// Whether a codec translates.
  var isTranslated: Bool { if case .translated = self { true } else { false } }

  private var codec: (any ConnectionCodec)? {
    if case .translated(let codec) = self { codec } else { nil }
  }

  var isPaused: Bool { codec?.isPaused ?? false }
  var heldByteCount: Int { codec?.heldByteCount ?? 0 }
  var nextDeadline: Instant { codec?.nextDeadline ?? .distantFuture }

  /// What a client is told that is not served.
  func rejectionResponse(_ reason: RejectionReason) -> [UInt8] {
    codec.map { type(of: $0).rejectionResponse(reason) } ?? []
  }
}

/// What a codec is told besides bytes; Roost's own protocol needs none of it.
extension Connection {
  mutating func parse(
    _ input: borrowing Span<UInt8>,
    _ context: inout CodecContext,
    _ output: inout CodecOutput
  ) -> Int {
    codec.parse(input, context: &context, outbox: &outbox, into: &output)
  }

  /// Lets `body` use the codec where it lies, if there is one.
  private mutating func withCodec(_ body: (inout any ConnectionCodec, inout Outbox) -> Void) {
    guard case .translated(var translator) = codec else { return }
    codec = .undecided
    body(&translator, &outbox)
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
    about session: UInt64,
    _ context: inout CodecContext,
    _ output: inout CodecOutput
  ) {
    withCodec { codec, outbox in
      codec.handleEvent(event, about: session, context: &context, outbox: &outbox, into: &output)
    }
  }

  mutating func tick(_ context: inout CodecContext, _ output: inout CodecOutput) {
    withCodec { codec, outbox in
      codec.tick(context: &context, outbox: &outbox, into: &output)
    }
  }

  /// Some of what waited has left, so there may be room for more.
  mutating func refill() { withCodec { codec, outbox in codec.refill(&outbox) } }

  mutating func beginGracefulShutdown() {
    withCodec { codec, outbox in codec.beginGracefulShutdown(&outbox) }
  }

  /// Whoever was served is gone.
  mutating func handleDisconnect(_ context: inout CodecContext, _ output: inout CodecOutput) {
    withCodec { codec, _ in codec.handleDisconnect(context: &context, into: &output) }
  }
}
