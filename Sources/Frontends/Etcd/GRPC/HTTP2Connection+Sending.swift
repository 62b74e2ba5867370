package import RoostCodec

/// Responses: sent at once where the client has room, else kept until it has.
extension HTTP2Connection {
  /// How much of responses lies ready to leave; the rest waits here, so that answers to pings come soon.
  private static let outboxByteLimit = 256 << 10

  /// Sends the header block that begins a response.
  package mutating func begin(
    _ stream: UInt32,
    with block: [UInt8],
    into outbox: inout Outbox
  ) {
    guard streams[stream] != nil else { return }
    outbox.append { bytes in
      let flags = HTTP2FrameHeader.Flag.endHeaders
      bytes.appendHTTP2(.headers, flags: flags, stream: stream, length: block.count)
      bytes += block
    }
  }

  /// Sends some of a response's body.
  package mutating func send(_ data: [UInt8], on id: UInt32, into outbox: inout Outbox) {
    guard let (room, hasWork) = streams[id].map({ ($0.sendWindow, $0.hasWork) }) else { return }
    if !hasWork, data.count <= min(sendWindow, room, frameByteLimit),
      outbox.pendingByteCount < Self.outboxByteLimit
    {
      sendWindow -= data.count
      streams[id]?.sendWindow -= data.count
      return outbox.append { bytes in
        bytes.appendHTTP2(.data, stream: id, length: data.count)
        bytes += data
      }
    }
    pendingByteCount += data.count
    streams[id]?.pending += data
    queue(id)
    flush(into: &outbox)
  }

  /// Sends a whole response: its header block, its body, and the block that ends it.
  ///
  /// Where the client has room for all of it, as it mostly has, nothing is kept here.
  package mutating func respond(
    _ id: UInt32,
    with block: [UInt8],
    _ data: [UInt8],
    _ trailers: [UInt8],
    into outbox: inout Outbox
  ) {
    guard let place = streams.index(forKey: id) else { return }
    let room = min(sendWindow, streams.values[place].sendWindow, frameByteLimit)
    guard data.count <= room, outbox.pendingByteCount < Self.outboxByteLimit else {
      begin(id, with: block, into: &outbox)
      send(data, on: id, into: &outbox)
      return end(id, with: trailers, into: &outbox)
    }
    let isHalfClosed = streams.remove(at: place).value.isHalfClosed
    sendWindow -= data.count
    didRespond()
    outbox.append { bytes in
      let flags = HTTP2FrameHeader.Flag.endHeaders
      bytes.appendHTTP2(.headers, flags: flags, stream: id, length: block.count)
      bytes += block
      bytes.appendHTTP2(.data, stream: id, length: data.count)
      bytes += data
      bytes.appendEnd(of: id, trailers, isHalfClosed: isHalfClosed)
    }
  }

  /// Marks what was sent last on a stream as the end of an event of watches that counts for so many bytes.
  package mutating func markEvent(
    _ byteCount: Int,
    on id: UInt32,
    into outbox: inout Outbox
  ) {
    if let stream = streams[id], stream.pendingByteCount > 0 {
      streams[id]?.events.append((stream.pending.count, byteCount))
    } else {
      // Nothing of it waits here, or nobody is left to read it.
      outbox.markEvent(byteCount)
    }
  }

  /// Ends a response by a header block: behind its body, or in place of it.
  package mutating func end(
    _ stream: UInt32,
    with block: [UInt8],
    into outbox: inout Outbox
  ) {
    guard streams[stream] != nil else { return }
    streams[stream]?.trailers = block
    if streams[stream]?.pendingByteCount == 0 { return close(stream, into: &outbox) }
    queue(stream)
    flush(into: &outbox)
  }

  private mutating func close(_ id: UInt32, into outbox: inout Outbox) {
    guard let stream = streams.removeValue(forKey: id), let block = stream.trailers else { return }
    didRespond()
    outbox.append { $0.appendEnd(of: id, block, isHalfClosed: stream.isHalfClosed) }
  }

  /// Forgets a stream; answers whether it was there.
  @discardableResult
  mutating func removeStream(_ id: UInt32) -> Bool {
    guard let stream = streams.removeValue(forKey: id) else { return false }
    pendingByteCount -= stream.pendingByteCount
    unsentEvents += stream.events.reduce(0) { $0 + $1.byteCount }
    return true
  }

  private mutating func queue(_ id: UInt32) {
    guard let stream = streams[id], stream.hasWork, !stream.isQueued,
      stream.sendWindow > 0 || stream.pendingByteCount == 0
    else { return }
    streams[id]?.isQueued = true
    ready.append(id)
  }

  // MARK: Room

  /// The client takes more: on one stream, or with 0 on all together.
  mutating func increaseSendWindow(_ id: UInt32, by count: Int) throws(HTTP2Error) {
    guard count > 0 else { throw .protocol }
    if id == 0 {
      sendWindow += count
      guard sendWindow < 1 << 31 else { throw .flowControl }
    } else if let window = streams[id]?.sendWindow {
      guard window + count < 1 << 31 else { throw .flowControl }
      streams[id]?.sendWindow = window + count
      queue(id)
    } else if id > lastStreamID, !isShuttingDown {
      throw .protocol
    }
  }

  /// The client has changed what it takes on each stream, which holds for those that are open too.
  mutating func adjustSendWindows(by difference: Int) throws(HTTP2Error) {
    for id in streams.keys.sorted() {
      guard let window = streams[id]?.sendWindow else { continue }
      guard window + difference < 1 << 31 else { throw .flowControl }
      streams[id]?.sendWindow = window + difference
      queue(id)
    }
  }

  /// Whether something could leave if the outbox had room.
  package var hasWork: Bool { !ready.isEmpty && sendWindow > 0 }

  /// Sends what waits, as far as the client and the outbox have room: a frame of each response in turn.
  package mutating func flush(into outbox: inout Outbox) {
    if unsentEvents > 0 {
      outbox.markEvent(unsentEvents)
      unsentEvents = 0
    }
    var place = 0
    while place < ready.count, sendWindow > 0, outbox.pendingByteCount < Self.outboxByteLimit {
      let id = ready[place]
      place += 1
      guard streams[id] != nil else { continue }
      streams[id]?.isQueued = false
      sendFrame(of: id, into: &outbox)
      queue(id)
    }
    ready.removeFirst(place)
  }

  private mutating func sendFrame(of id: UInt32, into outbox: inout Outbox) {
    guard var stream = streams.removeValue(forKey: id) else { return }
    let count = min(stream.pendingByteCount, sendWindow, stream.sendWindow, frameByteLimit)
    if count > 0 {
      let range = stream.sentByteCount..<(stream.sentByteCount + count)
      outbox.append { bytes in
        bytes.appendHTTP2(.data, stream: id, length: count)
        bytes += stream.pending[range]
      }
      sendWindow -= count
      stream.sendWindow -= count
      stream.sentByteCount += count
      pendingByteCount -= count
      while let event = stream.events.first, event.end <= stream.sentByteCount {
        outbox.markEvent(event.byteCount)
        stream.events.removeFirst()
      }
      stream.dropSentBytes()
    }
    let isOver = stream.pendingByteCount == 0 && stream.trailers != nil
    streams[id] = stream
    if isOver { close(id, into: &outbox) }
  }
}

extension [UInt8] {
  /// Appends the header block that ends a response.
  fileprivate mutating func appendEnd(of stream: UInt32, _ block: [UInt8], isHalfClosed: Bool) {
    let flags = HTTP2FrameHeader.Flag.endHeaders | HTTP2FrameHeader.Flag.endStream
    appendHTTP2(.headers, flags: flags, stream: stream, length: block.count)
    self += block
    // Nobody would read what the client still has to say.
    if !isHalfClosed { appendHTTP2(.reset, stream: stream, number: HTTP2Error.none.rawValue) }
  }
}

extension HTTP2Stream {
  /// Gives back the memory of what was sent, from time to time.
  fileprivate mutating func dropSentBytes() {
    guard pendingByteCount == 0 || sentByteCount > 1 << 20 else { return }
    pending.removeFirst(sentByteCount)
    events = events.map { ($0.end - sentByteCount, $0.byteCount) }
    sentByteCount = 0
  }
}
