import RoostBase

/// A minimal gRPC client for etcd.
///
/// Response headers aren't decoded. A call counts as successful if it returns a message, because a
/// failed call returns only trailers.
final class EtcdConnection: BenchConnection {
  private static let preface: StaticString = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
  /// The HTTP/2 receive window, in bytes.
  static let window = 1 << 28
  private static let putPath = "/etcdserverpb.KV/Put"
  private static let rangePath = "/etcdserverpb.KV/Range"

  /// An in-flight gRPC call.
  struct Call {
    /// The request slot, or `nil` for a long-lived stream.
    var slot: Int?
    /// The buffered bytes of an incomplete message.
    var message: [UInt8] = []
    var hasMessage = false
  }

  /// A large request that is sent in pieces as the server opens its flow control windows.
  private struct Upload {
    let stream: UInt32
    var remaining: ArraySlice<UInt8>
    /// The bytes sent minus the window updates received, for this stream.
    var usedWindow = 0
  }

  private static let maxFrameSize = 16_384

  private var uploads: [Upload] = []
  private var initialStreamWindow = 16_384
  private(set) var headers = HeaderBlocks()
  private var calls: [UInt32: Call] = [:]
  private var nextStream: UInt32 = 1
  private var renewalStream: UInt32?
  private var renewals = FIFOQueue<Int>()
  private var watchStream: UInt32?
  /// The remaining connection-level send window, in bytes.
  private var sendWindow = 65_535
  private var blockedSlots = FIFOQueue<Int>()
  /// The number of bytes received since the last `WINDOW_UPDATE`.
  private var unacknowledgedBytes = 0

  override func reset() {
    headers = HeaderBlocks()
    calls = [:]
    nextStream = 1
    renewalStream = nil
    renewals.removeAll()
    watchStream = nil
    sendWindow = 65_535
    blockedSlots.removeAll()
    uploads = []
    unacknowledgedBytes = 0
  }

  override func didOpen() {
    var cursor = output.grow(by: 128)
    cursor.write(Self.preface)
    // Disable server push (setting 2) and set the initial stream window (setting 4).
    cursor.writeFrame(.settings, 0, stream: 0, byteCount: 12)
    cursor.write(bigEndian: UInt16(2))
    cursor.write(bigEndian: UInt32(0))
    cursor.write(bigEndian: UInt16(4))
    cursor.write(bigEndian: UInt32(Self.window))
    cursor.writeFrame(.windowUpdate, 0, stream: 0, byteCount: 4)
    cursor.write(bigEndian: UInt32(Self.window - 65_535))
    output.commit(cursor)
    isReady = true
  }

  // MARK: Requests

  override func send(_ slot: Int) throws(LoadError) {
    // Queue behind requests that are blocked on flow control so that they don't starve.
    guard blockedSlots.isEmpty, hasCapacity else { return blockedSlots.append(slot) }
    sendNow(slot)
  }

  private var hasCapacity: Bool {
    sendWindow >= min(load.options.keyBytes + load.options.valueBytes + 512, Self.maxFrameSize)
  }

  private func sendNow(_ slot: Int) {
    let key = load.slots[slot].key
    switch load.slots[slot].work {
    case .put: sendPut(slot, key)
    case .get, .staleGet:
      var message: [UInt8] = []
      message.append(field: 1, load.keyBytes(key))
      if load.slots[slot].work == .staleGet { message.append(field: 7, 1) }
      call(Self.rangePath, message, slot: slot)
    case .lock, .contendedLock:
      // etcd locks require a lease. Each slot reuses one lease for the entire run.
      if load.slots[slot].leaseOrToken == 0 { sendGrant(slot, seconds: 60) } else { sendLock(slot) }
    case .grantLease: sendGrant(slot, seconds: 600)
    case .renewLease: sendRenewal(slot)
    }
  }

  /// Encodes a put directly into the output buffer, since this is the hot path.
  private func sendPut(_ slot: Int, _ key: UInt64) {
    let keyBytes = load.options.keyBytes
    let valueBytes = load.options.valueBytes
    let keyFieldSize = 1 + Cursor.varintByteCount(keyBytes) + keyBytes
    let messageSize = keyFieldSize + 1 + Cursor.varintByteCount(valueBytes) + valueBytes
    guard 5 + messageSize <= Self.maxFrameSize else { return sendLargePut(slot, key) }
    let block = headers.block(path: Self.putPath)
    let stream = openStream(Call(slot: slot))
    var cursor = output.grow(by: 9 + block.count + 9 + 5 + messageSize)
    cursor.writeFrame(.headers, 4, stream: stream, byteCount: block.count)
    cursor.write(block)
    cursor.writeFrame(.data, 1, stream: stream, byteCount: 5 + messageSize)
    cursor.write(UInt8(0))
    cursor.write(bigEndian: UInt32(messageSize))
    cursor.write(UInt8(0x0A))
    cursor.write(varint: keyBytes)
    cursor.writeKey(key, byteCount: keyBytes)
    cursor.write(UInt8(0x12))
    cursor.write(varint: valueBytes)
    // SAFETY: The value is copied before the closure returns.
    unsafe load.values.withNext { unsafe cursor.write($0) }
    output.commit(cursor)
    sendWindow -= 5 + messageSize
  }

  private func openStream(_ call: Call) -> UInt32 {
    let stream = nextStream
    nextStream += 2
    calls[stream] = call
    return stream
  }

  @discardableResult
  private func call(
    _ path: String,
    _ message: [UInt8],
    slot: Int?,
    isStreaming: Bool = false
  ) -> UInt32 {
    let stream = openStream(Call(slot: slot))
    sendFrame(.headers, flags: 4, stream: stream, headers.block(path: path))
    sendMessage(message, on: stream, endsStream: !isStreaming)
    return stream
  }

  private func sendMessage(_ message: [UInt8], on stream: UInt32, endsStream: Bool) {
    guard 5 + message.count <= Self.maxFrameSize else {
      let prefix: [UInt8] = [0] + [UInt8](bigEndian: UInt32(message.count))
      uploads.append(Upload(stream: stream, remaining: (prefix + message)[...]))
      return continueUploads()
    }
    var cursor = output.grow(by: 14 + message.count)
    cursor.writeFrame(.data, endsStream ? 1 : 0, stream: stream, byteCount: 5 + message.count)
    cursor.write(UInt8(0))
    cursor.write(bigEndian: UInt32(message.count))
    cursor.write(message)
    output.commit(cursor)
    sendWindow -= 5 + message.count
    load.scheduleFlush(self)
  }

  private func sendLargePut(_ slot: Int, _ key: UInt64) {
    var message: [UInt8] = []
    message.append(field: 1, load.keyBytes(key))
    // SAFETY: The value is copied before the closure returns.
    unsafe load.values.withNext { message.append(field: 2, unsafe [UInt8]($0)) }
    call(Self.putPath, message, slot: slot)
  }

  /// Sends as much of each large request as the connection's and the stream's windows allow.
  private func continueUploads() {
    for index in uploads.indices {
      while case let upload = uploads[index],
        case let window = min(sendWindow, initialStreamWindow - upload.usedWindow),
        case let count = min(window, Self.maxFrameSize, upload.remaining.count), count > 0
      {
        let flags: UInt8 = count == upload.remaining.count ? 1 : 0
        sendFrame(.data, flags: flags, stream: upload.stream, Array(upload.remaining.prefix(count)))
        uploads[index].remaining = upload.remaining.dropFirst(count)
        uploads[index].usedWindow += count
        sendWindow -= count
      }
    }
    uploads.removeAll { $0.remaining.isEmpty }
    load.scheduleFlush(self)
  }

  private func handleSettings(_ payload: Span<UInt8>) {
    for offset in stride(from: 0, through: payload.count - 6, by: 6) where payload[offset + 1] == 4
    {
      initialStreamWindow = Int(payload.bigEndian32(at: offset + 2))
    }
    sendFrame(.settings, flags: 1, [])
    continueUploads()
  }

  private func sendGrant(_ slot: Int, seconds: UInt64) {
    load.slots[slot].step = 0
    var message: [UInt8] = []
    message.append(field: 1, seconds)
    call("/etcdserverpb.Lease/LeaseGrant", message, slot: slot)
  }

  private func sendLock(_ slot: Int) {
    load.slots[slot].step = 1
    var message: [UInt8] = []
    message.append(field: 1, Array(load.lockName(slot).utf8))
    message.append(field: 2, load.slots[slot].leaseOrToken)
    call("/v3lockpb.Lock/Lock", message, slot: slot)
  }

  private func sendRenewal(_ slot: Int) {
    var message: [UInt8] = []
    message.append(field: 1, load.slots[slot].leaseOrToken)
    renewals.append(slot)
    if let renewalStream { return sendMessage(message, on: renewalStream, endsStream: false) }
    let path = "/etcdserverpb.Lease/LeaseKeepAlive"
    renewalStream = call(path, message, slot: nil, isStreaming: true)
  }

  override func subscribe(_ count: Int) throws(LoadError) {
    for _ in 0..<count {
      var createRequest: [UInt8] = []
      var message: [UInt8] = []
      createRequest.append(field: 1, load.keyBytes(0))
      message.append(field: 1, createRequest)
      if let watchStream {
        sendMessage(message, on: watchStream, endsStream: false)
      } else {
        watchStream = call("/etcdserverpb.Watch/Watch", message, slot: nil, isStreaming: true)
      }
    }
  }

  // MARK: Responses

  override func receive(_ bytes: Span<UInt8>) throws(LoadError) -> Int {
    var offset = 0
    while bytes.count - offset >= 9 {
      let length = Int(bytes.bigEndian32(at: offset) >> 8)
      guard bytes.count - offset >= 9 + length else { break }
      let kind = bytes[offset + 3]
      let flags = bytes[offset + 4]
      let stream = bytes.bigEndian32(at: offset + 5) & 0x7FFF_FFFF
      let payload = bytes.extracting((offset + 9)..<(offset + 9 + length))
      offset += 9 + length
      try handleFrame(kind, flags, stream, payload)
    }
    return offset
  }

  private func handleFrame(
    _ kind: UInt8,
    _ flags: UInt8,
    _ stream: UInt32,
    _ payload: Span<UInt8>
  ) throws(LoadError) {
    switch HTTP2Frame(rawValue: kind) {
    case .data:
      try handleData(stream, payload, isPadded: flags & 8 != 0)
      if flags & 1 != 0 { try endStream(stream, error: nil) }
    case .headers:
      if flags & 1 != 0 { try endStream(stream, error: nil) }
    case .reset: try endStream(stream, error: "the server reset the stream")
    case .settings where flags & 1 == 0: handleSettings(payload)
    case .ping where flags & 1 == 0: sendFrame(.ping, flags: 1, payload.copied())
    case .goAway:
      throw LoadError("\(address) sent GOAWAY: \(payload.text())")
    case .windowUpdate where stream == 0 && payload.count == 4:
      sendWindow += Int(payload.bigEndian32(at: 0) & 0x7FFF_FFFF)
      if !uploads.isEmpty { continueUploads() }
      while hasCapacity, let slot = blockedSlots.popFirst() { sendNow(slot) }
    case .windowUpdate where payload.count == 4:
      guard let index = uploads.firstIndex(where: { $0.stream == stream }) else { break }
      uploads[index].usedWindow -= Int(payload.bigEndian32(at: 0) & 0x7FFF_FFFF)
      continueUploads()
    default: break
    }
  }

  private func sendFrame(_ kind: HTTP2Frame, flags: UInt8, stream: UInt32 = 0, _ payload: [UInt8]) {
    var cursor = output.grow(by: 9 + payload.count)
    cursor.writeFrame(kind, flags, stream: stream, byteCount: payload.count)
    cursor.write(payload)
    output.commit(cursor)
  }

  private func handleData(
    _ stream: UInt32,
    _ payload: Span<UInt8>,
    isPadded: Bool
  ) throws(LoadError) {
    unacknowledgedBytes += payload.count
    if unacknowledgedBytes > Self.window / 4 {
      let increment = [UInt8](bigEndian: UInt32(unacknowledgedBytes))
      sendFrame(.windowUpdate, flags: 0, increment)
      // Long-lived streams receive most of the data, so replenish their windows too.
      for streamID in [renewalStream, watchStream].compactMap({ $0 }) {
        sendFrame(.windowUpdate, flags: 0, stream: streamID, increment)
      }
      unacknowledgedBytes = 0
    }
    var data = payload
    if isPadded, payload.count > 0 {
      data = payload.extracting(1..<max(1, payload.count - Int(payload[0])))
    }
    guard var call = calls[stream] else { return }
    call.hasMessage = true
    if let slot = call.slot {
      // Put responses aren't used, so avoid copying them.
      if load.slots[slot].work != .put { call.message += data.copied() }
      calls[stream] = call
      return
    }
    call.message += data.copied()
    let bytesConsumed = try handleMessages(call.message.span, stream)
    call.message.removeFirst(bytesConsumed)
    calls[stream] = call
  }

  /// Handles the complete messages on a long-lived stream and returns the number of bytes consumed.
  private func handleMessages(_ bytes: Span<UInt8>, _ stream: UInt32) throws(LoadError) -> Int {
    var offset = 0
    while bytes.count - offset >= 5 {
      let length = Int(bytes.bigEndian32(at: offset + 1))
      guard bytes.count - offset >= 5 + length else { break }
      let message = bytes.extracting((offset + 5)..<(offset + 5 + length))
      offset += 5 + length
      if stream == watchStream {
        handleWatchResponse(message)
      } else if let slot = renewals.popFirst() {
        let isAlive = (ProtobufField.first(3, in: message)?.value ?? 0) > 0
        if !isAlive { load.statistics.lastError = "lease expired" }
        try load.finish(slot, isAlive, on: self)
      }
    }
    return offset
  }

  private func handleWatchResponse(_ message: Span<UInt8>) {
    var offset = 0
    while let field = ProtobufField.next(in: message, at: &offset) {
      if field.number == 3, field.value == 1 { confirmedWatches += 1 }
      guard field.number == 11 else { continue }
      let event = message.extracting(field.bytes)
      guard let pair = ProtobufField.first(2, in: event) else { continue }
      let entry = event.extracting(pair.bytes)
      if let value = ProtobufField.first(5, in: entry) {
        load.recordWatchEvent(entry.extracting(value.bytes))
      }
    }
  }

  private func endStream(_ stream: UInt32, error reason: String?) throws(LoadError) {
    guard let call = calls.removeValue(forKey: stream) else { return }
    uploads.removeAll { $0.stream == stream }
    guard let slot = call.slot else {
      throw LoadError("\(address) unexpectedly closed a long-lived stream")
    }
    guard call.hasMessage, reason == nil else {
      load.statistics.lastError = reason ?? "gRPC call failed"
      return try load.finish(slot, false, on: self)
    }
    let span = call.message.span
    let message = span.extracting(droppingFirst: min(5, span.count))
    switch load.slots[slot].work {
    case .put, .renewLease: try load.finish(slot, true, on: self)
    case .get, .staleGet:
      let isFound = ProtobufField.first(2, in: message) != nil
      if !isFound { load.statistics.lastError = "key not found" }
      try load.finish(slot, isFound, on: self)
    case .grantLease:
      load.slots[slot].leaseOrToken = ProtobufField.first(2, in: message)?.value ?? 0
      try load.finish(slot, load.slots[slot].leaseOrToken != 0, on: self)
    case .lock, .contendedLock: try handleLockResponse(slot, message)
    }
  }

  private func handleLockResponse(_ slot: Int, _ message: Span<UInt8>) throws(LoadError) {
    switch load.slots[slot].step {
    case 0:
      load.slots[slot].leaseOrToken = ProtobufField.first(2, in: message)?.value ?? 0
      sendLock(slot)
    case 1:
      guard let key = ProtobufField.first(2, in: message) else {
        load.statistics.lastError = "lock response is missing its key"
        return try load.finish(slot, false, on: self)
      }
      load.didAcquire(slot)
      load.slots[slot].step = 2
      var release: [UInt8] = []
      release.append(field: 1, message.extracting(key.bytes).copied())
      call("/v3lockpb.Lock/Unlock", release, slot: slot)
      load.didRelease(slot)
    default: try load.finish(slot, true, on: self)
    }
  }
}
