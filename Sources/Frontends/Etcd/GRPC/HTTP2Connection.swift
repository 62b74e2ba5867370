import RoostBase
package import RoostCodec

/// An inbound event on an HTTP/2 connection.
package enum HTTP2Event: Equatable, Sendable {
  /// The headers of a new request, which has no body if `endStream` is true.
  case request(stream: UInt32, [HeaderField], endStream: Bool)
  /// A chunk of a request body, given as a range of the input buffer.
  case data(stream: UInt32, Range<Int>, endStream: Bool)
  /// The client reset the stream.
  case cancelled(stream: UInt32)
}

/// The server side of an HTTP/2 connection (RFC 9113).
///
/// The connection handles SETTINGS, PING, and WINDOW_UPDATE frames internally and returns requests
/// as events. To respond, call ``begin(_:with:into:)``, ``send(_:on:into:)``, and
/// ``end(_:with:into:)``. Data blocked by flow control is buffered per stream, so a stalled stream
/// doesn't block the others. To receive a body that is larger than the initial window, call
/// ``openReceiveWindow(of:to:into:)``.
package struct HTTP2Connection: Sendable {
  /// The connection preface that a client sends before its first frame.
  package static let preface = Array("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".utf8)

  /// Returns the SETTINGS and GOAWAY frames that reject a new connection.
  ///
  /// If `reason` is `.none`, the client may reconnect or try another server.
  package static func goAway(_ reason: HTTP2Error) -> [UInt8] {
    var bytes: [UInt8] = []
    bytes.appendFrameHeader(.settings, stream: 0, length: 0)
    bytes.appendFrameHeader(.goAway, stream: 0, length: 8)
    bytes.append(bigEndian: 0)
    bytes.append(bigEndian: reason.rawValue)
    return bytes
  }

  /// The outbox size at which parsing stops.
  ///
  /// A large response keeps the outbox full. The margin lets the client's other frames through.
  private static let outboxByteLimit = Outbox.highWaterMark + (128 << 10)

  private enum State: Equatable, Sendable {
    case preface
    case settings
    case frames
    /// A header block is incomplete, so only CONTINUATION frames are allowed.
    case headers(stream: UInt32, endStream: Bool)
  }

  let limits: HTTP2Limits
  private var state = State.preface
  private var decoder: HeaderDecoder
  private var partialHeaderBlock: [UInt8] = []

  var streams = SortedTable<HTTP2Stream>()
  /// The highest stream ID that the client has opened.
  private(set) var lastStreamID: UInt32 = 0
  /// The connection error that stopped input processing, if any.
  package private(set) var failure: HTTP2Error?
  /// Whether a GOAWAY frame has been sent to begin a graceful shutdown.
  private(set) var isShuttingDown = false
  /// Whether the client has yet to acknowledge the PING frame that followed that GOAWAY frame.
  private(set) var isAwaitingPingAcknowledgment = false

  private var receiveWindow = 65_535
  private var consumedByteCount = 0
  private var isReceiveWindowWithheld = false
  /// The number of bytes left in a DATA frame for a closed stream.
  private var discardedByteCount = 0

  /// The connection-level send window in bytes.
  var sendWindow = 65_535
  private var initialSendWindow = 65_535
  var maxOutboundFrameSize = 16_384
  /// The round-robin queue of streams that have buffered data and an open send window.
  var readyStreams = WaitQueue()
  /// The open streams whose buffered data has been sent, which the caller removes.
  var drainedStreams = WaitQueue()
  /// The total number of unsent bytes buffered in all streams.
  package internal(set) var pendingByteCount = 0
  /// The memory that those bytes keep allocated.
  var bufferByteCount = 0

  private var overheadFrameBudget: Int
  private var lastBudgetRefill = Instant(nanoseconds: 0)

  package init(_ limits: HTTP2Limits = HTTP2Limits()) {
    self.limits = limits
    decoder = HeaderDecoder(maxListSize: limits.maxHeaderListSize)
    overheadFrameBudget = limits.overheadFramesPerSecond
  }

  /// The number of open streams.
  package var streamCount: Int { streams.count }

  /// Whether the handshake is complete, and no stream, header block, or skipped frame is open.
  var isIdle: Bool { state == .frames && streams.count == 0 && discardedByteCount == 0 }

  /// The size of the buffered response data and partial headers.
  var heldByteCount: Int { bufferByteCount + partialHeaderBlock.count }

  /// The memory of the header decoder and of the tables and queues that have a slot per stream.
  var retainedByteCount: Int { decoder.retainedByteCount + 256 * streams.capacity }

  // MARK: Inbound frames

  /// Processes frames in `input`, advancing `offset`, until one produces an event.
  ///
  /// Returns `nil` if no complete frame remains, the budget is exhausted, the outbox is full, or a
  /// connection error has set ``failure``.
  package mutating func nextEvent(
    in input: borrowing Span<UInt8>,
    from offset: inout Int,
    context: inout CodecContext,
    outbox: inout Outbox
  ) -> HTTP2Event? {
    do throws(HTTP2Error) {
      while failure == nil, !context.budget.isExhausted,
        outbox.pendingByteCount < Self.outboxByteLimit
      {
        guard state != .preface else {
          guard try parsePreface(input, &offset, &outbox) else { return nil }
          continue
        }
        let count = min(discardedByteCount, input.count - offset)
        offset += count
        discardedByteCount -= count
        guard input.count - offset >= HTTP2FrameHeader.byteCount else { return nil }
        let start = offset + HTTP2FrameHeader.byteCount
        let header = HTTP2FrameHeader(input.extracting(offset..<start))
        guard header.length <= limits.maxFrameSize else { throw .frameSize }
        guard input.count - start >= header.length else {
          guard try discardIfUnwanted(header, &outbox) else { return nil }
          offset = start
          continue
        }
        offset = start + header.length
        context.budget.charge(steps: 2)
        if let event = try handleFrame(header, start..<offset, in: input, &context, &outbox) {
          return event
        }
      }
    } catch {
      fail(error, into: &outbox)
    }
    return nil
  }

  /// Starts skipping an incomplete DATA frame for a closed stream, so that it is never buffered.
  private mutating func discardIfUnwanted(
    _ header: HTTP2FrameHeader,
    _ outbox: inout Outbox
  ) throws(HTTP2Error) -> Bool {
    guard state == .frames, header.kind == HTTP2FrameKind.data.rawValue, header.stream != 0,
      header.stream <= lastStreamID, streams[header.stream] == nil
    else { return false }
    try consumeReceiveWindow(header.length, &outbox)
    discardedByteCount = header.length
    return true
  }

  private mutating func parsePreface(
    _ input: borrowing Span<UInt8>,
    _ offset: inout Int,
    _ outbox: inout Outbox
  ) throws(HTTP2Error) -> Bool {
    let count = min(input.count - offset, Self.preface.count)
    for index in 0..<count where input[offset + index] != Self.preface[index] { throw .protocol }
    guard count == Self.preface.count else { return false }
    offset += count
    state = .settings
    sendInitialSettings(&outbox)
    return true
  }

  /// Sends the initial SETTINGS frame, which clients wait for before using the connection.
  private mutating func sendInitialSettings(_ outbox: inout Outbox) {
    let settings: [(UInt16, Int)] = [
      (3, limits.maxConcurrentStreams), (4, limits.streamWindow), (5, limits.maxFrameSize),
      (6, limits.maxHeaderListSize),
    ]
    let increment = limits.connectionWindow - receiveWindow
    receiveWindow = limits.connectionWindow
    outbox.append { bytes in
      bytes.appendFrameHeader(.settings, stream: 0, length: 6 * settings.count)
      for (identifier, value) in settings {
        bytes.append(littleEndian: identifier.byteSwapped)
        bytes.append(bigEndian: UInt32(value))
      }
      bytes.appendFrame(.windowUpdate, stream: 0, payload: UInt32(increment))
    }
  }

  private mutating func handleFrame(
    _ header: HTTP2FrameHeader,
    _ payload: Range<Int>,
    in input: borrowing Span<UInt8>,
    _ context: inout CodecContext,
    _ outbox: inout Outbox
  ) throws(HTTP2Error) -> HTTP2Event? {
    let kind = HTTP2FrameKind(rawValue: header.kind)
    let now = context.now
    switch state {
    case .settings:
      guard kind == .settings, !header.has(HTTP2FrameHeader.Flag.ack) else { throw .protocol }
      state = .frames
    case .headers(let stream, _):
      guard kind == .continuation, header.stream == stream else { throw .protocol }
    case .preface, .frames: break
    }
    switch kind {
    case .data: return try handleData(header, payload, in: input, now: now, &outbox)
    case .headers:
      let fragment = try contentRange(of: header, payload, in: input)
      state = .headers(
        stream: header.stream,
        endStream: header.has(HTTP2FrameHeader.Flag.endStream)
      )
      return try handleHeaders(header, fragment, in: input, &context.budget, &outbox)
    case .continuation:
      if payload.isEmpty { try chargeOverheadFrame(now) }
      return try handleHeaders(header, payload, in: input, &context.budget, &outbox)
    case .reset:
      guard header.stream != 0, payload.count == 4 else { throw .protocol }
      guard header.stream <= lastStreamID else { throw .protocol }
      try chargeOverheadFrame(now)
      context.budget.charge(requests: 1)
      return removeStream(header.stream) ? .cancelled(stream: header.stream) : nil
    case .windowUpdate:
      guard payload.count == 4 else { throw .frameSize }
      try increaseSendWindow(
        header.stream,
        by: Int(input.bigEndianUInt32(at: payload.lowerBound) & 0x7FFF_FFFF)
      )
      context.budget.charge(keys: flush(into: &outbox))
    case .pushPromise: throw .protocol
    case .settings, .ping, .priority, .goAway, nil:
      try chargeOverheadFrame(now)
      // A change to the initial window visits every stream.
      context.budget.charge(keys: kind == .settings ? 1 + streams.count : 1)
      try handleControlFrame(kind, header, payload, in: input, &outbox)
    }
    return nil
  }

  /// Counts a frame without request data toward the rate limit for such frames.
  ///
  /// These frames cost the server more than the client, which makes them a denial-of-service risk.
  private mutating func chargeOverheadFrame(_ now: Instant) throws(HTTP2Error) {
    if now.nanoseconds(since: lastBudgetRefill) >= 1_000_000_000 {
      lastBudgetRefill = now
      overheadFrameBudget = max(overheadFrameBudget, limits.overheadFramesPerSecond)
    }
    overheadFrameBudget -= 1
    guard overheadFrameBudget >= 0 else { throw .enhanceYourCalm }
  }

  /// Raises the overhead frame budget, because some clients send a PING for every response.
  mutating func didRespond() {
    overheadFrameBudget = min(overheadFrameBudget + 4, 4 * limits.overheadFramesPerSecond)
  }

  /// Returns the range of a frame's payload, excluding padding and priority fields.
  private func contentRange(
    of header: HTTP2FrameHeader,
    _ payload: Range<Int>,
    in input: borrowing Span<UInt8>
  ) throws(HTTP2Error) -> Range<Int> {
    guard header.stream != 0 else { throw .protocol }
    var start = payload.lowerBound
    var end = payload.upperBound
    if header.has(HTTP2FrameHeader.Flag.padded) {
      guard start < end else { throw .frameSize }
      end -= Int(input[start])
      start += 1
    }
    if header.kind == HTTP2FrameKind.headers.rawValue, header.has(HTTP2FrameHeader.Flag.priority) {
      start += 5
    }
    guard start <= end else { throw .protocol }
    return start..<end
  }

  private mutating func handleHeaders(
    _ header: HTTP2FrameHeader,
    _ fragment: Range<Int>,
    in input: borrowing Span<UInt8>,
    _ budget: inout WorkBudget,
    _ outbox: inout Outbox
  ) throws(HTTP2Error) -> HTTP2Event? {
    guard case .headers(let stream, let endStream) = state else { throw .protocol }
    let isLastFragment = header.has(HTTP2FrameHeader.Flag.endHeaders)
    guard !isLastFragment || !partialHeaderBlock.isEmpty else {
      return try openStream(
        stream,
        decode(input.extracting(fragment), &budget),
        endStream: endStream,
        &outbox
      )
    }
    guard partialHeaderBlock.count + fragment.count <= limits.maxHeaderListSize else {
      throw .enhanceYourCalm
    }
    partialHeaderBlock.append(contentsOf: input.extracting(fragment))
    guard isLastFragment else { return nil }
    let headerBlock = partialHeaderBlock
    partialHeaderBlock = []
    return try openStream(stream, decode(headerBlock.span, &budget), endStream: endStream, &outbox)
  }

  private mutating func decode(
    _ block: borrowing Span<UInt8>,
    _ budget: inout WorkBudget
  ) throws(HTTP2Error) -> [HeaderField]? {
    state = .frames
    // Each byte can be a field, and Huffman decoding is slow.
    budget.charge(steps: block.count)
    do throws(HeaderDecoder.CompressionError) {
      return try decoder.decode(block)
    } catch {
      throw .compression
    }
  }

  private mutating func openStream(
    _ id: UInt32,
    _ fields: [HeaderField]?,
    endStream: Bool,
    _ outbox: inout Outbox
  ) throws(HTTP2Error) -> HTTP2Event? {
    if streams[id] != nil {
      // A second header block holds the trailers, which end the request. Ignore their contents.
      guard endStream, streams[id]?.isHalfClosed == false else { throw .protocol }
      streams[id]?.isHalfClosed = true
      return .data(stream: id, 0..<0, endStream: true)
    }
    guard id & 1 == 1 else { throw .protocol }
    // Ignore streams that the server has already closed.
    guard id > lastStreamID else { return nil }
    lastStreamID = id
    guard let fields, streams.count < limits.maxConcurrentStreams else {
      let error: HTTP2Error = fields == nil ? .enhanceYourCalm : .refusedStream
      outbox.append { $0.appendFrame(.reset, stream: id, payload: error.rawValue) }
      return nil
    }
    var stream = HTTP2Stream(receiveWindow: limits.streamWindow, sendWindow: initialSendWindow)
    stream.isHalfClosed = endStream
    streams.insert(consume stream, for: id)
    return .request(stream: id, fields, endStream: endStream)
  }

  private mutating func handleData(
    _ header: HTTP2FrameHeader,
    _ payload: Range<Int>,
    in input: borrowing Span<UInt8>,
    now: Instant,
    _ outbox: inout Outbox
  ) throws(HTTP2Error) -> HTTP2Event? {
    let data = try contentRange(of: header, payload, in: input)
    let id = header.stream
    guard id <= lastStreamID else { throw .protocol }
    try consumeReceiveWindow(payload.count, &outbox)
    let endStream = header.has(HTTP2FrameHeader.Flag.endStream)
    if data.isEmpty, !endStream { try chargeOverheadFrame(now) }
    // Ignore data for a closed stream, since the client may not have seen it close yet.
    guard let isOpen = streams[id]?.receive(payload.count, isLast: endStream) else { return nil }
    guard isOpen else { throw .streamClosed }
    return .data(stream: id, data, endStream: endStream)
  }

  private mutating func consumeReceiveWindow(
    _ count: Int,
    _ outbox: inout Outbox
  ) throws(HTTP2Error) {
    guard count <= receiveWindow else { throw .flowControl }
    receiveWindow -= count
    consumedByteCount += count
    withholdReceiveWindow(isReceiveWindowWithheld, into: &outbox)
  }

  /// Sets whether to stop replenishing the connection's receive window.
  package mutating func withholdReceiveWindow(_ isWithheld: Bool, into outbox: inout Outbox) {
    isReceiveWindowWithheld = isWithheld
    guard !isWithheld, consumedByteCount >= limits.connectionWindow / 2 else { return }
    let count = consumedByteCount
    receiveWindow += count
    consumedByteCount = 0
    outbox.append { $0.appendFrame(.windowUpdate, stream: 0, payload: UInt32(count)) }
  }

  /// Lets the client send at least `byteCount` more bytes on a stream.
  ///
  /// This also restores the initial window once half of it has been used.
  package mutating func openReceiveWindow(
    of id: UInt32,
    to byteCount: Int,
    into outbox: inout Outbox
  ) {
    guard let stream = streams[id], !stream.isHalfClosed,
      stream.receiveWindow < max(byteCount, limits.streamWindow / 2)
    else { return }
    let increment = min(max(byteCount, limits.streamWindow) - stream.receiveWindow, 1 << 30)
    streams[id]?.receiveWindow += increment
    outbox.append { $0.appendFrame(.windowUpdate, stream: id, payload: UInt32(increment)) }
  }

  private mutating func handleControlFrame(
    _ kind: HTTP2FrameKind?,
    _ header: HTTP2FrameHeader,
    _ payload: Range<Int>,
    in input: borrowing Span<UInt8>,
    _ outbox: inout Outbox
  ) throws(HTTP2Error) {
    switch kind {
    case .settings:
      guard header.stream == 0 else { throw .protocol }
      if header.has(HTTP2FrameHeader.Flag.ack) {
        guard payload.isEmpty else { throw .frameSize }
        return
      }
      try applySettings(input.extracting(payload))
      let flags = HTTP2FrameHeader.Flag.ack
      outbox.append { $0.appendFrameHeader(.settings, flags: flags, stream: 0, length: 0) }
      flush(into: &outbox)
    case .ping:
      guard header.stream == 0 else { throw .protocol }
      guard payload.count == 8 else { throw .frameSize }
      guard !header.has(HTTP2FrameHeader.Flag.ack) else {
        isAwaitingPingAcknowledgment = false
        return
      }
      let opaqueData = input.extracting(payload).copied()
      let flags = HTTP2FrameHeader.Flag.ack
      outbox.append { $0.appendFrame(.ping, flags: flags, stream: 0, opaqueData) }
    case .priority:
      guard header.stream != 0 else { throw .protocol }
      guard payload.count == 5 else { throw .frameSize }
    default:
      // Ignore unknown frame types. Also ignore GOAWAY, since the client still reads its responses.
      break
    }
  }

  private mutating func applySettings(_ payload: borrowing Span<UInt8>) throws(HTTP2Error) {
    guard payload.count % 6 == 0 else { throw .frameSize }
    var window = initialSendWindow
    for offset in stride(from: 0, to: payload.count, by: 6) {
      let value = Int(payload.bigEndianUInt32(at: offset + 2))
      switch Int(payload[offset]) << 8 | Int(payload[offset + 1]) {
      case 4:
        guard value < 1 << 31 else { throw .flowControl }
        window = value
      case 5:
        guard (16_384..<1 << 24).contains(value) else { throw .protocol }
        // Cap the frame size so that one stream can't delay the others.
        maxOutboundFrameSize = min(value, 64 << 10)
      default: break
      }
    }
    guard window != initialSendWindow else { return }
    // Resizing visits every open stream, so it counts as one overhead frame per 64 streams.
    overheadFrameBudget -= streams.count / 64
    guard overheadFrameBudget >= 0 else { throw .enhanceYourCalm }
    try adjustSendWindows(by: window - initialSendWindow)
    initialSendWindow = window
  }

  // MARK: Shutdown and errors

  /// Records a connection error and reports it to the client in a GOAWAY frame.
  private mutating func fail(_ error: HTTP2Error, into outbox: inout Outbox) {
    failure = error
    sendGoAway(error, naming: lastStreamID, into: &outbox)
  }

  /// Sends GOAWAY so that the client opens no new streams, while letting open streams finish.
  ///
  /// The frame excludes no stream, so the caller must answer or refuse each one that is in flight.
  /// All of those arrive before the acknowledgment of the PING frame (RFC 9113, section 6.8).
  package mutating func beginGracefulShutdown(into outbox: inout Outbox) {
    guard !isShuttingDown, state != .preface else { return }
    isShuttingDown = true
    isAwaitingPingAcknowledgment = true
    sendGoAway(.none, naming: 0x7FFF_FFFF, into: &outbox)
    outbox.append { $0.appendFrame(.ping, stream: 0, [UInt8](repeating: 0, count: 8)) }
  }

  private func sendGoAway(_ error: HTTP2Error, naming streamID: UInt32, into outbox: inout Outbox) {
    outbox.append { bytes in
      bytes.appendFrameHeader(.goAway, stream: 0, length: 8)
      bytes.append(bigEndian: streamID)
      bytes.append(bigEndian: error.rawValue)
    }
  }
}
