package import RoostBase
package import RoostCodec
import RoostWire

/// etcd's API over gRPC, on one connection.
package struct EtcdCodec: ConnectionCodec {
  /// The longest message that is read, as in etcd.
  private static let messageLimit = 2 << 20
  /// What may wait for a client that does not read before it may ask no more.
  private static let maxPendingBytes = 48 << 20

  private var connection: HTTP2Connection
  private var calls = EtcdCalls()
  /// The header of the last call and what it says: most clients send the same with every call of a kind.
  private var last: (fields: [HeaderField], head: GRPCHead, method: EtcdMethod?) = (
    [], GRPCHead([]), nil
  )
  /// Messages of which a part has come.
  private var buffers: [UInt32: MessageBuffer] = [:]
  private var bufferedByteCount = 0
  /// Responses whose header block has left.
  private var begun: Set<UInt32> = []

  package init(_ limits: HTTP2Limits = HTTP2Limits()) { connection = HTTP2Connection(limits) }

  package var nextDeadline: Instant { calls.nextDeadline }
  package var isPaused: Bool { false }

  package var heldByteCount: Int {
    connection.pendingByteCount + bufferedByteCount + calls.heldByteCount
  }

  /// A client that finds no room here may try another node at once.
  package static func rejectionResponse(_ reason: RejectionReason) -> [UInt8] {
    HTTP2Connection.goAway(reason == .tooManyConnections ? .none : .inadequateSecurity)
  }

  package mutating func refill(_ outbox: inout Outbox) {
    if connection.hasWork { connection.flush(into: &outbox) }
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

  // MARK: What the client does

  package mutating func parse(
    _ input: borrowing Span<UInt8>,
    context: inout CodecContext,
    outbox: inout Outbox,
    into output: inout CodecOutput
  ) -> Int {
    var place = 0
    while let event = connection.next(in: input, from: &place, now: context.now, outbox: &outbox) {
      switch event {
      case .request(let stream, let fields, let isEnd):
        begin(stream, fields, now: context.now, &outbox)
        if isEnd { finish(stream, &context, &output) }
      case .data(let stream, let range, let isEnd):
        handleData(input.extracting(range), of: stream, &context, &outbox, &output)
        if isEnd { finish(stream, &context, &output) }
      case .cancelled(let stream):
        discardBuffer(stream)
        begun.remove(stream)
        calls.cancel(UInt64(stream), &context, &output)
      }
      flushResponses(&outbox)
    }
    guard connection.failure != nil else { return place }
    output.shouldClose = true
    return input.count
  }

  private mutating func begin(
    _ stream: UInt32,
    _ fields: [HeaderField],
    now: Instant,
    _ outbox: inout Outbox
  ) {
    if fields != last.fields {
      let head = GRPCHead(fields)
      last = (fields, head, EtcdMethod(rawValue: head.path))
    }
    let head = last.head
    guard head.isCall else {
      return connection.end(stream, with: GRPCHead.unsupportedMediaType, into: &outbox)
    }
    guard let method = last.method else {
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
    // Who waits for the first event of a watch must know that it has begun.
    if method.isStream { open(stream, &outbox) }
  }

  private mutating func handleData(
    _ data: borrowing Span<UInt8>,
    of stream: UInt32,
    _ context: inout CodecContext,
    _ outbox: inout Outbox,
    _ output: inout CodecOutput
  ) {
    guard calls.has(UInt64(stream)) else { return }
    var buffer = takeBuffer(of: stream) ?? MessageBuffer(messageLimit: Self.messageLimit)
    do throws(MessageBuffer.FramingError) {
      try buffer.receive(data) { message in
        calls.handle(message: message, of: UInt64(stream), &context, &output)
      }
      guard buffer.byteCount > 0, calls.has(UInt64(stream)) else { return }
      buffers[stream] = buffer
      bufferedByteCount += buffer.byteCount
    } catch {
      calls.cancel(UInt64(stream), &context, &output)
      fail(stream, EtcdError(error, limit: Self.messageLimit), &outbox)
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

  // MARK: What the node says

  package mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to correlation: UInt64,
    context: inout CodecContext,
    outbox: inout Outbox,
    into output: inout CodecOutput
  ) {
    calls.reply(reply, to: correlation, &context, &output)
    flushResponses(&outbox)
  }

  package mutating func handleEvent(
    _ event: borrowing Span<UInt8>,
    about session: UInt64,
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

  /// Sends what the calls have to say.
  private mutating func flushResponses(_ outbox: inout Outbox) {
    var lastStream: UInt32 = 0
    for answer in calls.takeResponses() {
      switch answer {
      case .message(let call, let message):
        let stream = UInt32(truncatingIfNeeded: call)
        lastStream = stream
        if !begun.contains(stream) { open(stream, &outbox) }
        connection.send(message, on: stream, into: &outbox)
      case .response(let call, let message):
        let stream = UInt32(truncatingIfNeeded: call)
        discardBuffer(stream)
        if begun.contains(stream) {
          connection.send(message, on: stream, into: &outbox)
          succeed(stream, &outbox)
        } else {
          let (block, trailers) = (GRPCHead.response, GRPCHead.success)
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

  private mutating func open(_ stream: UInt32, _ outbox: inout Outbox) {
    begun.insert(stream)
    connection.begin(stream, with: GRPCHead.response, into: &outbox)
  }

  private mutating func succeed(_ stream: UInt32, _ outbox: inout Outbox) {
    if begun.remove(stream) == nil {
      connection.begin(stream, with: GRPCHead.response, into: &outbox)
    }
    connection.end(stream, with: GRPCHead.success, into: &outbox)
  }

  private mutating func fail(_ stream: UInt32, _ failure: EtcdError, _ outbox: inout Outbox) {
    let isBegun = begun.remove(stream) != nil
    let block = GRPCHead.failure(failure.code.rawValue, failure.text, isBegun: isBegun)
    connection.end(stream, with: block, into: &outbox)
  }
}

extension EtcdError {
  fileprivate init(_ refusal: MessageBuffer.FramingError, limit: Int) {
    switch refusal {
    case .compressed:
      self.init(.unimplemented, "grpc: this server reads no compressed messages")
    case .tooLong(let byteCount):
      self.init(
        .resourceExhausted,
        "grpc: received message larger than max (\(byteCount) vs. \(limit))"
      )
    }
  }
}
