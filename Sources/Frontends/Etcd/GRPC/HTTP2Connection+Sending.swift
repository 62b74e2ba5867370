import RoostBase
package import RoostCodec

/// Response framing and outbound flow control.
extension HTTP2Connection {
  /// Sends the header block that begins a response.
  package mutating func begin(
    _ stream: UInt32,
    with block: [UInt8],
    into outbox: inout Outbox
  ) {
    guard streams[stream] != nil else { return }
    let flags = HTTP2FrameHeader.Flag.endHeaders
    outbox.append { $0.appendFrame(.headers, flags: flags, stream: stream, block) }
  }

  /// Sends body data, buffering whatever doesn't fit in the flow-control windows or the outbox.
  package mutating func send(_ data: [UInt8], on id: UInt32, into outbox: inout Outbox) {
    guard let window = streams[id]?.sendWindow else { return }
    let capacity = min(sendWindow, window, maxOutboundFrameSize)
    if pendingByteCount(on: id) == 0, data.count <= capacity, !outbox.isFull {
      sendWindow -= data.count
      streams[id]?.sendWindow -= data.count
      return outbox.append { $0.appendFrame(.data, stream: id, data) }
    }
    pendingByteCount += data.count
    bufferByteCount -= streams[id]?.heldByteCount ?? 0
    streams[id]?.buffer(data)
    bufferByteCount += streams[id]?.heldByteCount ?? 0
    let isBehindOthers = hasSendableData
    enqueueIfReady(id)
    if !isBehindOthers { flush(into: &outbox) }
  }

  /// Sends a complete response consisting of headers, a body, and trailers.
  ///
  /// In the common case, the body fits in the send windows and is written without buffering.
  package mutating func respond(
    _ id: UInt32,
    with block: [UInt8],
    _ data: [UInt8],
    _ trailers: [UInt8],
    into outbox: inout Outbox
  ) {
    guard let stream = streams.remove(id) else { return }
    let capacity = min(sendWindow, stream.sendWindow, maxOutboundFrameSize)
    guard data.count <= capacity, !outbox.isFull else {
      streams.insert(stream, for: id)
      begin(id, with: block, into: &outbox)
      send(data, on: id, into: &outbox)
      return end(id, with: trailers, into: &outbox)
    }
    sendWindow -= data.count
    didRespond()
    outbox.append { bytes in
      bytes.appendFrame(.headers, flags: HTTP2FrameHeader.Flag.endHeaders, stream: id, block)
      bytes.appendFrame(.data, stream: id, data)
      bytes.appendTrailers(on: id, trailers, isHalfClosed: stream.isHalfClosed)
    }
  }

  /// Returns the number of bytes buffered for a stream.
  func pendingByteCount(on id: UInt32) -> Int {
    pendingByteCount == 0 ? 0 : streams[id]?.pendingByteCount ?? 0
  }

  /// Sends the trailers and closes the stream once any buffered body data has been sent.
  package mutating func end(
    _ stream: UInt32,
    with block: [UInt8],
    into outbox: inout Outbox
  ) {
    guard streams[stream] != nil else { return }
    streams[stream]?.trailers = block
    if streams[stream]?.pendingByteCount == 0 { close(stream, into: &outbox) }
  }

  /// Resets a stream in a way that tells the client that its request had no effect.
  mutating func refuse(_ id: UInt32, into outbox: inout Outbox) {
    guard removeStream(id) else { return }
    didRespond()
    outbox.append { $0.appendFrame(.reset, stream: id, payload: HTTP2Error.refusedStream.rawValue) }
  }

  private mutating func close(_ id: UInt32, into outbox: inout Outbox) {
    guard let stream = streams.remove(id), let block = stream.trailers else { return }
    didRespond()
    outbox.append { $0.appendTrailers(on: id, block, isHalfClosed: stream.isHalfClosed) }
  }

  /// Removes a stream, discarding its buffered data, and returns whether it existed.
  @discardableResult
  mutating func removeStream(_ id: UInt32) -> Bool {
    guard let stream = streams.remove(id) else { return false }
    pendingByteCount -= stream.pendingByteCount
    bufferByteCount -= stream.heldByteCount
    readyStreams.remove(UInt64(id))
    return true
  }

  private mutating func enqueueIfReady(_ id: UInt32) {
    guard let stream = streams[id], stream.pendingByteCount > 0, stream.sendWindow > 0 else {
      return
    }
    readyStreams.insert(UInt64(id))
  }

  // MARK: Flow control

  /// Applies a WINDOW_UPDATE to a stream, or to the connection if `id` is 0.
  mutating func increaseSendWindow(_ id: UInt32, by count: Int) throws(HTTP2Error) {
    guard count > 0 else { throw .protocol }
    if id == 0 {
      sendWindow += count
      guard sendWindow < 1 << 31 else { throw .flowControl }
    } else if let window = streams[id]?.sendWindow {
      guard window + count < 1 << 31 else { throw .flowControl }
      streams[id]?.sendWindow = window + count
      enqueueIfReady(id)
    } else if id > lastStreamID {
      throw .protocol
    }
  }

  /// Applies a change in `SETTINGS_INITIAL_WINDOW_SIZE` to all open streams.
  mutating func adjustSendWindows(by delta: Int) throws(HTTP2Error) {
    for id in streams.ids.map({ UInt32($0) }) {
      guard let window = streams[id]?.sendWindow else { continue }
      guard window + delta < 1 << 31 else { throw .flowControl }
      streams[id]?.sendWindow = window + delta
      enqueueIfReady(id)
    }
  }

  /// Whether any stream has buffered data that flow control allows it to send.
  package var hasSendableData: Bool { !readyStreams.isEmpty && sendWindow > 0 }

  /// Sends buffered frames round-robin until the send windows are exhausted or the outbox is full.
  ///
  /// - Returns: The number of frames, which is limited because many streams may have tiny ones.
  @discardableResult
  package mutating func flush(into outbox: inout Outbox) -> Int {
    if hasSendableData, !outbox.isFull {
      // Growing the outbox one frame at a time would copy most of the data a second time.
      let room = Outbox.highWaterMark - outbox.pendingByteCount + maxOutboundFrameSize
      let byteCount = min(pendingByteCount, sendWindow, room)
      if byteCount > 2 * maxOutboundFrameSize {
        outbox.append { $0.reserveCapacity($0.count + byteCount + byteCount / 64) }
      }
    }
    var count = 0
    while count < 256, sendWindow > 0, !outbox.isFull, let id = readyStreams.popFirst() {
      sendFrame(on: UInt32(id), into: &outbox)
      count += 1
    }
    return count
  }

  private mutating func sendFrame(on id: UInt32, into outbox: inout Outbox) {
    guard var stream = streams.remove(id) else { return }
    let count = min(stream.pendingByteCount, sendWindow, stream.sendWindow, maxOutboundFrameSize)
    if count > 0 {
      bufferByteCount -= stream.heldByteCount
      outbox.append { bytes in
        bytes.appendFrameHeader(.data, stream: id, length: count)
        stream.drain(count, into: &bytes)
      }
      sendWindow -= count
      pendingByteCount -= count
      bufferByteCount += stream.heldByteCount
    }
    streams.insert(stream, for: id)
    if stream.pendingByteCount > 0 {
      enqueueIfReady(id)
    } else if stream.trailers != nil {
      close(id, into: &outbox)
    } else {
      drainedStreams.insert(UInt64(id))
    }
  }
}

extension [UInt8] {
  /// Appends the trailers that end a response.
  fileprivate mutating func appendTrailers(on stream: UInt32, _ block: [UInt8], isHalfClosed: Bool)
  {
    let flags = HTTP2FrameHeader.Flag.endHeaders | HTTP2FrameHeader.Flag.endStream
    appendFrame(.headers, flags: flags, stream: stream, block)
    // Reset the stream so that the client stops sending a request body that won't be read.
    if !isHalfClosed { appendFrame(.reset, stream: stream, payload: HTTP2Error.none.rawValue) }
  }
}
