package import RoostBase
package import RoostCodec
import RoostWire

/// A codec that serves the etcd v3 gRPC API on a single connection.
package struct EtcdCodec: ConnectionCodec {
  /// The maximum request message size in bytes, which matches etcd's limit.
  private static let maxMessageSize = 2 << 20
  /// The number of unsent response bytes at which the codec starts rejecting new calls.
  private static let maxPendingBytes = 48 << 20

  private var connection: HTTP2Connection
  private var calls = EtcdCalls()
  /// The most recently parsed request headers, cached because clients usually repeat them.
  private var cachedHeaders: (fields: [HeaderField], head: GRPCHead, method: EtcdMethod?) = (
    [], GRPCHead([]), nil
  )
  /// Partially received messages, keyed by stream ID.
  private var buffers: [UInt32: MessageBuffer] = [:]
  private var bufferedByteCount = 0
  /// The streams whose response headers have been sent.
  private var startedStreams: Set<UInt32> = []

  package init(_ limits: HTTP2Limits = HTTP2Limits()) { connection = HTTP2Connection(limits) }

  package var nextDeadline: Instant { calls.nextDeadline }
  package var isPaused: Bool { false }

  package var heldByteCount: Int {
    connection.pendingByteCount + bufferedByteCount + calls.heldByteCount
  }

  /// Returns the frames to send before closing a rejected connection.
  ///
  /// At the connection limit, the GOAWAY frame carries `NO_ERROR` so that the client can
  /// immediately try another node.
  package static func rejectionResponse(_ reason: RejectionReason) -> [UInt8] {
    HTTP2Connection.goAway(reason == .tooManyConnections ? .none : .inadequateSecurity)
  }

  package var hasPendingWork: Bool { connection.hasSendableData }
  package var unsentByteCount: Int { connection.pendingByteCount }

  package mutating func resume(
    context: inout CodecContext,
    outbox: inout Outbox,
    into output: inout CodecOutput
  ) {
    connection.flush(into: &outbox)
  }

  package mutating func beginGracefulShutdown(_ outbox: inout Outbox) {
    connection.beginGracefulShutdown(into: &outbox)
  }

  package mutating func handleDisconnect(
    context: inout CodecContext,
    into output: inout CodecOutput
  ) {
    calls.cancelAll(&context, &output)
  }

  // MARK: Client input

  package mutating func parse(
    _ input: borrowing Span<UInt8>,
    context: inout CodecContext,
    outbox: inout Outbox,
    into output: inout CodecOutput
  ) -> Int {
    var offset = 0
    while let event = connection.nextEvent(
      in: input,
      from: &offset,
      now: context.now,
      outbox: &outbox
    ) {
      switch event {
      case .request(let stream, let fields, let endStream):
        beginCall(stream, fields, now: context.now, &outbox)
        if endStream { finish(stream, &context, &output) }
      case .data(let stream, let range, let endStream):
        handleData(input.extracting(range), of: stream, &context, &outbox, &output)
        if endStream { finish(stream, &context, &output) }
      case .cancelled(let stream):
        discardBuffer(stream)
        startedStreams.remove(stream)
        calls.cancel(UInt64(stream), &context, &output)
      }
      flushResponses(&outbox)
    }
    guard connection.failure != nil else { return offset }
    output.shouldClose = true
    return input.count
  }

  private mutating func beginCall(
    _ stream: UInt32,
    _ fields: [HeaderField],
    now: Instant,
    _ outbox: inout Outbox
  ) {
    if fields != cachedHeaders.fields {
      let head = GRPCHead(fields)
      cachedHeaders = (fields, head, EtcdMethod(rawValue: head.path))
    }
    let head = cachedHeaders.head
    guard head.isGRPC else {
      return connection.end(stream, with: GRPCHead.unsupportedMediaType, into: &outbox)
    }
    guard let method = cachedHeaders.method else {
      return fail(stream, .unknownMethod(head.path), &outbox)
    }
    guard connection.pendingByteCount < Self.maxPendingBytes else {
      return fail(stream, .tooManyRequests, &outbox)
    }
    calls.begin(
      UInt64(stream),
      method,
      for: head.token.map { Credential(token: $0.span) },
      timeout: head.timeout,
      needsLeader: head.needsLeader,
      now: now
    )
    // Send the headers now so that the client sees the stream open before the first message.
    if method.isServerStreaming { sendResponseHeaders(stream, &outbox) }
  }

  private mutating func handleData(
    _ data: borrowing Span<UInt8>,
    of stream: UInt32,
    _ context: inout CodecContext,
    _ outbox: inout Outbox,
    _ output: inout CodecOutput
  ) {
    guard calls.contains(UInt64(stream)) else { return }
    var buffer = takeBuffer(of: stream) ?? MessageBuffer(maxMessageSize: Self.maxMessageSize)
    do throws(MessageBuffer.FramingError) {
      try buffer.receive(data) { message in
        calls.handle(message: message, for: UInt64(stream), &context, &output)
      }
      guard buffer.byteCount > 0, calls.contains(UInt64(stream)) else { return }
      buffers[stream] = buffer
      bufferedByteCount += buffer.byteCount
    } catch {
      calls.cancel(UInt64(stream), &context, &output)
      fail(stream, EtcdError(error, limit: Self.maxMessageSize), &outbox)
    }
  }

  private mutating func finish(
    _ stream: UInt32,
    _ context: inout CodecContext,
    _ output: inout CodecOutput
  ) {
    discardBuffer(stream)
    calls.finish(UInt64(stream), &context, &output)
  }

  private mutating func discardBuffer(_ stream: UInt32) { _ = takeBuffer(of: stream) }

  private mutating func takeBuffer(of stream: UInt32) -> MessageBuffer? {
    guard !buffers.isEmpty, let buffer = buffers.removeValue(forKey: stream) else { return nil }
    bufferedByteCount -= buffer.byteCount
    return buffer
  }

  // MARK: Replies, events, and timers

  package mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to correlationID: UInt64,
    context: inout CodecContext,
    outbox: inout Outbox,
    into output: inout CodecOutput
  ) {
    calls.handleReply(reply, to: correlationID, &context, &output)
    flushResponses(&outbox)
  }

  package mutating func handleEvent(
    _ event: borrowing Span<UInt8>,
    forSession session: UInt64,
    context: inout CodecContext,
    outbox: inout Outbox,
    into output: inout CodecOutput
  ) {
    calls.handleEvent(event, &context, &output)
    flushResponses(&outbox)
  }

  package mutating func tick(
    context: inout CodecContext,
    outbox: inout Outbox,
    into output: inout CodecOutput
  ) {
    calls.tick(&context, &output)
    flushResponses(&outbox)
  }

  /// Writes the calls' queued responses to their HTTP/2 streams.
  private mutating func flushResponses(_ outbox: inout Outbox) {
    var lastStream: UInt32 = 0
    for response in calls.takeResponses() {
      switch response {
      case .message(let call, let message):
        let stream = UInt32(truncatingIfNeeded: call)
        lastStream = stream
        if !startedStreams.contains(stream) { sendResponseHeaders(stream, &outbox) }
        connection.send(message, on: stream, into: &outbox)
      case .response(let call, let message):
        let stream = UInt32(truncatingIfNeeded: call)
        discardBuffer(stream)
        if startedStreams.contains(stream) {
          connection.send(message, on: stream, into: &outbox)
          succeed(stream, &outbox)
        } else {
          let (block, trailers) = (GRPCHead.responseHeaders, GRPCHead.successTrailers)
          connection.respond(stream, with: block, message, trailers, into: &outbox)
        }
      case .end(let call, let failure):
        let stream = UInt32(truncatingIfNeeded: call)
        discardBuffer(stream)
        if let failure { fail(stream, failure, &outbox) } else { succeed(stream, &outbox) }
      case .eventsSent(let byteCount):
        connection.markEvent(byteCount, on: lastStream, into: &outbox)
      }
    }
  }

  private mutating func sendResponseHeaders(_ stream: UInt32, _ outbox: inout Outbox) {
    startedStreams.insert(stream)
    connection.begin(stream, with: GRPCHead.responseHeaders, into: &outbox)
  }

  private mutating func succeed(_ stream: UInt32, _ outbox: inout Outbox) {
    if startedStreams.remove(stream) == nil {
      connection.begin(stream, with: GRPCHead.responseHeaders, into: &outbox)
    }
    connection.end(stream, with: GRPCHead.successTrailers, into: &outbox)
  }

  private mutating func fail(_ stream: UInt32, _ failure: EtcdError, _ outbox: inout Outbox) {
    let hasSentHeaders = startedStreams.remove(stream) != nil
    let block = GRPCHead.failureTrailers(
      failure.code.rawValue,
      failure.message,
      hasSentHeaders: hasSentHeaders
    )
    connection.end(stream, with: block, into: &outbox)
  }
}

extension EtcdError {
  fileprivate init(_ error: MessageBuffer.FramingError, limit: Int) {
    switch error {
    case .compressed:
      self.init(.unimplemented, "grpc: compressed messages are not supported")
    case .tooLong(let byteCount):
      self.init(
        .resourceExhausted,
        "grpc: received message larger than max (\(byteCount) vs. \(limit))"
      )
    }
  }
}
