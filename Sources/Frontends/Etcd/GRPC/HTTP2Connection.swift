package import RoostBase
package import RoostCodec

/// What a client has done on a connection of HTTP/2.
package enum HTTP2Event: Equatable, Sendable {
  /// A request has begun; if it has ended too, it has no body.
  case request(stream: UInt32, [HeaderField], isEnd: Bool)
  /// More of a request's body, which lies in the input.
  case data(stream: UInt32, Range<Int>, isEnd: Bool)
  /// The client wants no response any more.
  case cancelled(stream: UInt32)
}

/// The server's side of one connection of HTTP/2 (RFC 9113).
///
/// It reads frames and answers what the protocol itself asks for: settings, pings, room for more bytes. Requests come out as
/// events. Responses go in by ``begin(_:with:into:)``, ``send(_:on:into:)`` and ``end(_:with:into:)``, and wait here while the
/// client has no room for them, each for itself: who does not read one response still gets the others.
package struct HTTP2Connection: Sendable {
  /// What a client sends before its first frame.
  package static let preface = Array("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".utf8)

  /// What a client is told that is not served; without an error it may go elsewhere, or come again.
  package static func goAway(_ reason: HTTP2Error) -> [UInt8] {
    var bytes: [UInt8] = []
    bytes.appendHTTP2(.settings, stream: 0, length: 0)
    bytes.appendHTTP2(.goAway, stream: 0, length: 8)
    bytes.append(bigEndian: 0)
    bytes.append(bigEndian: reason.rawValue)
    return bytes
  }

  private enum State: Equatable, Sendable {
    case preface
    case settings
    case frames
    /// The rest of a header block, and nothing else.
    case headers(stream: UInt32, isEnd: Bool)
  }

  let limits: HTTP2Limits
  private var expected = State.preface
  private var decoder: HeaderDecoder
  private var block: [UInt8] = []

  var streams: [UInt32: HTTP2Stream] = [:]
  /// The newest stream that the client has opened.
  private(set) var lastStreamID: UInt32 = 0
  /// Why nothing more is read; nil while all is well.
  package private(set) var failure: HTTP2Error?
  /// The client was told to open no further streams.
  private(set) var isShuttingDown = false

  private var receiveWindow = 65_535
  private var consumedByteCount = 0

  /// What the client takes, for all streams together and for a new one.
  var sendWindow = 65_535
  private var initialSendWindow = 65_535
  var frameByteLimit = 16_384
  /// Streams that have something to send and room for it, in turn.
  var ready: [UInt32] = []
  /// Bytes that wait for room on the client's side.
  package internal(set) var pendingByteCount = 0
  /// Events of streams that ended before they could leave: nobody waits for them any more.
  var unsentEvents = 0

  private var idleFramesLeft: Int
  private var idleFramesSince = Instant(nanoseconds: 0)

  package init(_ limits: HTTP2Limits = HTTP2Limits()) {
    self.limits = limits
    decoder = HeaderDecoder(listLimit: limits.headerByteCount)
    idleFramesLeft = limits.idleFrames
  }

  /// Requests that are under way.
  package var streamCount: Int { streams.count }

  package func has(_ stream: UInt32) -> Bool { streams[stream] != nil }

  // MARK: What comes

  /// Takes the next frames from `input`, from `place` on, up to one that the caller must know of.
  ///
  /// Answers nil when no whole frame is left, or when nothing that follows can be trusted (``failure``).
  package mutating func next(
    in input: borrowing Span<UInt8>,
    from place: inout Int,
    now: Instant,
    outbox: inout Outbox
  ) -> HTTP2Event? {
    do throws(HTTP2Error) {
      while failure == nil {
        guard expected != .preface else {
          guard try parsePreface(input, &place, &outbox) else { return nil }
          continue
        }
        guard input.count - place >= HTTP2FrameHeader.byteCount else { return nil }
        let start = place + HTTP2FrameHeader.byteCount
        let header = HTTP2FrameHeader(input.extracting(place..<start))
        guard header.length <= limits.frameByteCount else { throw .frameSize }
        guard input.count - start >= header.length else { return nil }
        place = start + header.length
        let payload = start..<place
        if let event = try handleFrame(header, payload, in: input, now: now, &outbox) {
          return event
        }
      }
    } catch {
      fail(error, into: &outbox)
    }
    return nil
  }

  private mutating func parsePreface(
    _ input: borrowing Span<UInt8>,
    _ place: inout Int,
    _ outbox: inout Outbox
  ) throws(HTTP2Error) -> Bool {
    let count = min(input.count - place, Self.preface.count)
    for offset in 0..<count where input[place + offset] != Self.preface[offset] { throw .protocol }
    guard count == Self.preface.count else { return false }
    place += count
    expected = .settings
    sendInitialSettings(&outbox)
    return true
  }

  /// Clients wait for the server's settings before they take a connection for good.
  private mutating func sendInitialSettings(_ outbox: inout Outbox) {
    let settings: [(UInt16, Int)] = [
      (3, limits.streams), (4, limits.streamWindow), (5, limits.frameByteCount),
      (6, limits.headerByteCount),
    ]
    let more = limits.connectionWindow - receiveWindow
    receiveWindow = limits.connectionWindow
    outbox.append { bytes in
      bytes.appendHTTP2(.settings, stream: 0, length: 6 * settings.count)
      for (name, value) in settings {
        bytes.append(littleEndian: name.byteSwapped)
        bytes.append(bigEndian: UInt32(value))
      }
      bytes.appendHTTP2(.windowUpdate, stream: 0, number: UInt32(more))
    }
  }

  private mutating func handleFrame(
    _ header: HTTP2FrameHeader,
    _ payload: Range<Int>,
    in input: borrowing Span<UInt8>,
    now: Instant,
    _ outbox: inout Outbox
  ) throws(HTTP2Error) -> HTTP2Event? {
    let kind = HTTP2FrameKind(rawValue: header.kind)
    switch expected {
    case .settings:
      guard kind == .settings, !header.has(HTTP2FrameHeader.Flag.ack) else { throw .protocol }
      expected = .frames
    case .headers(let stream, _):
      guard kind == .continuation, header.stream == stream else { throw .protocol }
    case .preface, .frames: break
    }
    switch kind {
    case .data: return try handleData(header, payload, in: input, now: now, &outbox)
    case .headers:
      let fragment = try body(of: header, payload, in: input)
      block.removeAll(keepingCapacity: true)
      expected = .headers(
        stream: header.stream,
        isEnd: header.has(HTTP2FrameHeader.Flag.endStream)
      )
      return try handleHeaders(header, fragment, in: input, &outbox)
    case .continuation:
      if payload.isEmpty { try countIdleFrame(now) }
      return try handleHeaders(header, payload, in: input, &outbox)
    case .reset:
      guard header.stream != 0, payload.count == 4 else { throw .protocol }
      guard header.stream <= lastStreamID else { throw .protocol }
      try countIdleFrame(now)
      guard removeStream(header.stream) else { return nil }
      // What it was told and never read makes room for the other watches.
      flush(into: &outbox)
      return .cancelled(stream: header.stream)
    case .windowUpdate:
      guard payload.count == 4 else { throw .frameSize }
      try increaseSendWindow(
        header.stream,
        by: Int(input.number(at: payload.lowerBound) & 0x7FFF_FFFF)
      )
      flush(into: &outbox)
    case .pushPromise: throw .protocol
    case .settings, .ping, .priority, .goAway, nil:
      try countIdleFrame(now)
      try handleControlFrame(kind, header, payload, in: input, &outbox)
    }
    return nil
  }

  /// Counts a frame that brings no request further: floods of them cost the server more than the client.
  private mutating func countIdleFrame(_ now: Instant) throws(HTTP2Error) {
    if now.nanoseconds(since: idleFramesSince) >= 1_000_000_000 {
      idleFramesSince = now
      idleFramesLeft = max(idleFramesLeft, limits.idleFrames)
    }
    idleFramesLeft -= 1
    guard idleFramesLeft >= 0 else { throw .enhanceYourCalm }
  }

  /// Lets a client that is served send more frames besides: some measure the way at each response.
  mutating func didRespond() { idleFramesLeft = min(idleFramesLeft + 4, 4 * limits.idleFrames) }

  /// Where the content lies in a frame that may be padded, and may begin with a priority.
  private func body(
    of header: HTTP2FrameHeader,
    _ payload: Range<Int>,
    in input: borrowing Span<UInt8>
  ) throws(HTTP2Error) -> Range<Int> {
    guard header.stream != 0 else { throw .protocol }
    var (start, end) = (payload.lowerBound, payload.upperBound)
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
    _ outbox: inout Outbox
  ) throws(HTTP2Error) -> HTTP2Event? {
    guard case .headers(let stream, let isEnd) = expected else { throw .protocol }
    let isWhole = header.has(HTTP2FrameHeader.Flag.endHeaders)
    guard !isWhole || !block.isEmpty else {
      return try open(stream, decode(input.extracting(fragment)), isEnd: isEnd, &outbox)
    }
    guard block.count + fragment.count <= limits.headerByteCount else { throw .enhanceYourCalm }
    block.append(contentsOf: input.extracting(fragment))
    guard isWhole else { return nil }
    let whole = block
    return try open(stream, decode(whole.span), isEnd: isEnd, &outbox)
  }

  private mutating func decode(
    _ block: borrowing Span<UInt8>
  ) throws(HTTP2Error) -> [HeaderField]? {
    expected = .frames
    do throws(HeaderDecoder.CompressionError) {
      return try decoder.decode(block)
    } catch {
      throw .compression
    }
  }

  private mutating func open(
    _ id: UInt32,
    _ fields: [HeaderField]?,
    isEnd: Bool,
    _ outbox: inout Outbox
  ) throws(HTTP2Error) -> HTTP2Event? {
    if streams[id] != nil {
      // Trailers end a request; what they say matters to nobody here.
      guard isEnd, streams[id]?.isHalfClosed == false else { throw .protocol }
      streams[id]?.isHalfClosed = true
      return .data(stream: id, 0..<0, isEnd: true)
    }
    guard id & 1 == 1 else { throw .protocol }
    // Of a stream that this side has ended, or of one that came after the farewell.
    guard id > lastStreamID, !isShuttingDown else { return nil }
    lastStreamID = id
    guard let fields, streams.count < limits.streams else {
      reset(id, fields == nil ? .enhanceYourCalm : .refusedStream, into: &outbox)
      return nil
    }
    var stream = HTTP2Stream(receiveWindow: limits.streamWindow, sendWindow: initialSendWindow)
    stream.isHalfClosed = isEnd
    streams[id] = stream
    return .request(stream: id, fields, isEnd: isEnd)
  }

  private mutating func handleData(
    _ header: HTTP2FrameHeader,
    _ payload: Range<Int>,
    in input: borrowing Span<UInt8>,
    now: Instant,
    _ outbox: inout Outbox
  ) throws(HTTP2Error) -> HTTP2Event? {
    let data = try body(of: header, payload, in: input)
    let id = header.stream
    guard id <= lastStreamID || isShuttingDown else { throw .protocol }
    guard payload.count <= receiveWindow else { throw .flowControl }
    receiveWindow -= payload.count
    consumedByteCount += payload.count
    if consumedByteCount >= limits.connectionWindow / 2 {
      let count = consumedByteCount
      receiveWindow += count
      consumedByteCount = 0
      outbox.append { $0.appendHTTP2(.windowUpdate, stream: 0, number: UInt32(count)) }
    }
    let isEnd = header.has(HTTP2FrameHeader.Flag.endStream)
    if data.isEmpty, !isEnd { try countIdleFrame(now) }
    // The client may not know yet that the stream has ended.
    guard var stream = streams[id] else { return nil }
    guard !stream.isHalfClosed else { throw .streamClosed }
    guard payload.count <= stream.receiveWindow else { throw .flowControl }
    stream.receiveWindow -= payload.count
    stream.consumedByteCount += payload.count
    stream.isHalfClosed = isEnd
    if !isEnd, stream.consumedByteCount >= limits.streamWindow / 2 {
      let count = stream.consumedByteCount
      stream.receiveWindow += count
      stream.consumedByteCount = 0
      outbox.append { $0.appendHTTP2(.windowUpdate, stream: id, number: UInt32(count)) }
    }
    streams[id] = stream
    return .data(stream: id, data, isEnd: isEnd)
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
      outbox.append { $0.appendHTTP2(.settings, flags: flags, stream: 0, length: 0) }
      flush(into: &outbox)
    case .ping:
      guard header.stream == 0 else { throw .protocol }
      guard payload.count == 8 else { throw .frameSize }
      guard !header.has(HTTP2FrameHeader.Flag.ack) else { return }
      let opaque = input.extracting(payload).copied()
      outbox.append { bytes in
        bytes.appendHTTP2(.ping, flags: HTTP2FrameHeader.Flag.ack, stream: 0, length: 8)
        bytes += opaque
      }
    case .priority:
      guard header.stream != 0 else { throw .protocol }
      guard payload.count == 5 else { throw .frameSize }
    default:
      // A client that says farewell still reads its responses; frames of unknown kinds mean nothing.
      break
    }
  }

  private mutating func applySettings(_ payload: borrowing Span<UInt8>) throws(HTTP2Error) {
    guard payload.count % 6 == 0 else { throw .frameSize }
    var window = initialSendWindow
    for place in stride(from: 0, to: payload.count, by: 6) {
      let value = Int(payload.number(at: place + 2))
      switch Int(payload[place]) << 8 | Int(payload[place + 1]) {
      case 4:
        guard value < 1 << 31 else { throw .flowControl }
        window = value
      case 5:
        guard (16_384..<1 << 24).contains(value) else { throw .protocol }
        // Long frames would hold up the other responses.
        frameByteLimit = min(value, 64 << 10)
      default: break
      }
    }
    guard window != initialSendWindow else { return }
    // Every open stream is looked at, so it counts for more where there are many.
    idleFramesLeft -= streams.count / 64
    guard idleFramesLeft >= 0 else { throw .enhanceYourCalm }
    try adjustSendWindows(by: window - initialSendWindow)
    initialSendWindow = window
  }

  // MARK: Ends

  /// Ends the connection for a reason that lies with the client.
  private mutating func fail(_ error: HTTP2Error, into outbox: inout Outbox) {
    failure = error
    sendGoAway(error, into: &outbox)
  }

  /// Tells the client to open no further streams here; those that it has opened go on.
  package mutating func beginGracefulShutdown(into outbox: inout Outbox) {
    guard !isShuttingDown, expected != .preface else { return }
    isShuttingDown = true
    sendGoAway(.none, into: &outbox)
  }

  private func sendGoAway(_ error: HTTP2Error, into outbox: inout Outbox) {
    let newest = lastStreamID
    outbox.append { bytes in
      bytes.appendHTTP2(.goAway, stream: 0, length: 8)
      bytes.append(bigEndian: newest)
      bytes.append(bigEndian: error.rawValue)
    }
  }

  /// Ends a stream at once.
  package mutating func reset(
    _ stream: UInt32,
    _ error: HTTP2Error,
    into outbox: inout Outbox
  ) {
    removeStream(stream)
    outbox.append { $0.appendHTTP2(.reset, stream: stream, number: error.rawValue) }
  }
}
