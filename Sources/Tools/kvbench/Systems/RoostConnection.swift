import RoostBase
import RoostWire

/// A minimal client for Roost's native protocol.
///
/// Like a real client, it opens a session. Every write carries a request ID for at-most-once
/// execution, along with the lowest sequence number that is still awaiting a reply. A request's
/// correlation ID is the index of its slot on this connection.
final class RoostConnection: BenchConnection {
  /// The maximum number of outstanding requests per session.
  static let window = 512
  private static let openCorrelationID = UInt64.max
  private static let closeCorrelationID = UInt64.max - 1
  private static let statusCorrelationID = UInt64.max - 2
  static let baseWatchCorrelationID = UInt64(1) << 40

  /// The handshake reply, which identifies the node and its leader.
  private(set) var hello: HelloReply?
  /// The version in the node's reply to a probe, which is empty if the node denied the request.
  private(set) var version: String?
  /// Whether the connection is used only to discover the node's leader and version.
  var isProbe = false

  var session = SessionID.zero
  private var nextSequence: UInt64 = 1
  private var firstIncomplete: UInt64 = 1
  /// A ring buffer that records which sequence numbers have received a reply.
  private var isCompleted = [Bool](repeating: false, count: 1024)

  override func didOpen() {
    output.append(Hello(role: .client, cluster: .zero).encoded())
    guard isProbe else { return }
    var request: [UInt8] = []
    request.appendFrame(.status, correlationID: Self.statusCorrelationID) { _ in }
    output.append(request)
  }

  override func reset() {
    hello = nil
    session = .zero
    nextSequence = 1
    firstIncomplete = 1
  }

  // MARK: Requests

  override func send(_ slot: Int) throws(LoadError) {
    switch load.slots[slot].work {
    case .put: sendPut(slot)
    case .get: sendGet(slot, level: .linearizable)
    case .staleGet: sendGet(slot, level: .serializable)
    case .lock, .contendedLock: sendAcquire(slot)
    case .grantLease: sendCommand(slot, .grantLease(ttl: 600_000))
    case .renewLease: sendCommand(slot, .renewLeases([load.slots[slot].leaseOrToken]))
    }
  }

  /// Returns the slot's index among the slots of this connection.
  private func localIndex(of slot: Int) -> UInt64 { UInt64(slot / load.workConnectionCount) }

  private func allocateSequence(for slot: Int) -> UInt64 {
    let sequence = nextSequence
    nextSequence += 1
    isCompleted[Int(sequence & 1023)] = false
    load.slots[slot].sequence = sequence
    return sequence
  }

  private func markCompleted(_ sequence: UInt64) {
    isCompleted[Int(sequence & 1023)] = true
    while firstIncomplete < nextSequence, isCompleted[Int(firstIncomplete & 1023)] {
      firstIncomplete += 1
    }
  }

  /// Encodes a put or its state machine command in place, since this is the hot path.
  private func sendPut(_ slot: Int) {
    let keyBytes = load.options.keyBytes
    let valueBytes = load.options.valueBytes
    // Both commands have eight bytes of tags and lengths.
    let bodySize = 24 + 8 + keyBytes + valueBytes
    var cursor = output.grow(by: FrameHeader.byteCount + bodySize)
    let start = unsafe cursor.position
    writeHeader(.request, bodySize: bodySize, correlationID: localIndex(of: slot), to: &cursor)
    let sequence = allocateSequence(for: slot)
    cursor.write(session.rawValue)
    cursor.write(sequence)
    cursor.write(firstIncomplete)
    if load.options.workload == .apply {
      for byte in [CommandKind.machine.rawValue, 1, 0, 0] { cursor.write(byte) }
      cursor.write(UInt32(keyBytes + valueBytes))
      cursor.writeKey(load.slots[slot].key, byteCount: keyBytes)
    } else {
      cursor.write(UInt16(1))
      cursor.write(UInt16(keyBytes))
      cursor.writeKey(load.slots[slot].key, byteCount: keyBytes)
      cursor.write(UInt32(valueBytes))
    }
    // SAFETY: The value is copied before the closure returns.
    unsafe load.values.withNext { unsafe cursor.write($0) }
    unsafe Self.writeChecksum(start, byteCount: FrameHeader.byteCount + bodySize)
    output.commit(cursor)
  }

  private func sendGet(_ slot: Int, level: ReadLevel) {
    let keyBytes = load.options.keyBytes
    let bodySize = 1 + 1 + 2 + keyBytes + 8
    var cursor = output.grow(by: FrameHeader.byteCount + bodySize)
    let start = unsafe cursor.position
    writeHeader(.query, bodySize: bodySize, correlationID: localIndex(of: slot), to: &cursor)
    cursor.write(level.rawValue)
    cursor.write(UInt8(5))
    cursor.write(UInt16(keyBytes))
    cursor.writeKey(load.slots[slot].key, byteCount: keyBytes)
    cursor.write(UInt64(0))
    unsafe Self.writeChecksum(start, byteCount: FrameHeader.byteCount + bodySize)
    output.commit(cursor)
  }

  private func writeHeader(
    _ kind: FrameKind,
    bodySize: Int,
    correlationID: UInt64,
    to cursor: inout Cursor
  ) {
    cursor.write(UInt32(0))
    cursor.write(UInt32(bodySize))
    cursor.write(UInt32(kind.rawValue))
    cursor.write(correlationID)
  }

  /// Fills in the frame's first four bytes with the checksum of the remaining bytes.
  private static func writeChecksum(_ start: UnsafeMutableRawPointer, byteCount: Int) {
    // SAFETY: The caller has just written `byteCount` bytes at `start`.
    let contents = unsafe UnsafeBufferPointer(
      start: (start + 4).assumingMemoryBound(to: UInt8.self),
      count: byteCount - 4
    )
    let checksum = CRC32C(of: unsafe contents.span).value
    unsafe start.storeBytes(of: checksum.littleEndian, as: UInt32.self)
  }

  private func sendAcquire(_ slot: Int) {
    load.slots[slot].step = 1
    let wait: UInt64 = load.slots[slot].work == .lock ? 0 : .max
    let acquire = Acquire([.init(lockName(slot))], owner: UInt64(slot + 1), wait: wait)
    sendCommand(slot, .acquire(acquire))
  }

  private func sendRelease(_ slot: Int) {
    load.slots[slot].step = 2
    let token = load.slots[slot].leaseOrToken
    sendCommand(slot, .release(Release(token: token, name: lockName(slot))))
  }

  private func lockName(_ slot: Int) -> [UInt8] { Array(load.lockName(slot).utf8) }

  /// Sends a less frequent command using the regular encoder.
  private func sendCommand(_ slot: Int, _ command: Command) {
    let identity = RequestIdentity.session(
      session,
      SequenceNumber(allocateSequence(for: slot)),
      firstIncomplete: SequenceNumber(firstIncomplete)
    )
    sendRequest(Request(identity, command), correlationID: localIndex(of: slot))
  }

  private func sendRequest(_ request: Request, correlationID: UInt64) {
    var bytes: [UInt8] = []
    bytes.appendFrame(.request, correlationID: correlationID) { request.encode(into: &$0) }
    output.append(bytes)
    load.scheduleFlush(self)
  }

  override func closeSession() {
    guard session > .zero, isReady else { return }
    let first = SequenceNumber(firstIncomplete)
    let identity = RequestIdentity.session(
      session,
      SequenceNumber(nextSequence),
      firstIncomplete: first
    )
    sendRequest(Request(identity, .closeSession), correlationID: Self.closeCorrelationID)
  }

  // MARK: Responses

  override func receive(_ bytes: Span<UInt8>) throws(LoadError) -> Int {
    var remaining = bytes
    do throws(WireError) {
      if hello == nil {
        guard remaining.count >= HelloReply.byteCount else { return 0 }
        let reply = try HelloReply(decoding: &remaining)
        hello = reply
        guard reply.result == .accepted else {
          throw WireError.invalid("hello: \(reply.result)")
        }
        if isProbe || isWatcher { isReady = true } else { openSession(reply) }
      }
    } catch {
      try fail("handshake failed: \(error)")
      return 0
    }
    while true {
      let header: FrameHeader
      do throws(WireError) {
        guard let next = try FrameHeader.next(in: &remaining, bodyLimit: FrameHeader.bodyLimit)
        else {
          break
        }
        header = next
      } catch {
        throw LoadError("\(address) sent an invalid frame: \(error)")
      }
      try handleFrame(header, remaining.extracting(first: header.bodyByteCount))
      remaining = remaining.extracting(droppingFirst: header.bodyByteCount)
    }
    return bytes.count - remaining.count
  }

  private func openSession(_ hello: HelloReply) {
    let identity = RequestIdentity.oneShot(
      OneShotID(high: load.random.next(), low: load.random.next()),
      expiry: ClusterTime(hello.clusterTime.rawValue + 45_000_000_000)
    )
    let open = OpenSession(ttl: 600_000, label: Array("kvbench".utf8))
    sendRequest(Request(identity, .openSession(open)), correlationID: Self.openCorrelationID)
  }

  private func handleFrame(_ header: FrameHeader, _ body: Span<UInt8>) throws(LoadError) {
    switch header.kind {
    case .reply: break
    case .event: return try handleEvent(body)
    default: throw LoadError("\(address) sent an unexpected frame of kind \(header.kind)")
    }
    guard header.correlationID < Self.baseWatchCorrelationID else {
      return try handleControlReply(header.correlationID, body)
    }
    let slot = Int(header.correlationID) * load.workConnectionCount + index
    guard slot < load.slotCount, body.count >= 3 else {
      throw LoadError("\(address) sent an unexpected reply")
    }
    let succeeded = body[0] == 0 && body[1] == 0
    if !succeeded { load.statistics.lastError = Self.errorName(body) }
    switch load.slots[slot].work {
    case .get, .staleGet:
      // A value reply has kind 3, followed by a revision and a flag for whether the key exists.
      let isFound = succeeded && body.count > 11 && body[2] == 3 && body[11] == 1
      if succeeded, !isFound { load.statistics.lastError = "key not found" }
      try load.finish(slot, isFound, on: self)
    case .put:
      markCompleted(load.slots[slot].sequence)
      try load.finish(slot, succeeded, on: self)
    case .grantLease:
      markCompleted(load.slots[slot].sequence)
      if succeeded { load.slots[slot].leaseOrToken = Self.readUInt64(in: body, at: 3) }
      try load.finish(slot, succeeded, on: self)
    case .renewLease:
      markCompleted(load.slots[slot].sequence)
      try load.finish(slot, succeeded && body.count > 7 && body[7] == 1, on: self)
    case .lock, .contendedLock:
      markCompleted(load.slots[slot].sequence)
      try handleLockReply(slot, body, succeeded)
    }
  }

  private func handleLockReply(
    _ slot: Int,
    _ body: Span<UInt8>,
    _ succeeded: Bool
  ) throws(LoadError) {
    let isGrant = load.slots[slot].step == 1 && succeeded && body.count >= 12 && body[2] == 9
    guard isGrant else { return try load.finish(slot, succeeded, on: self) }
    // State 0 means that the request is queued. The grant arrives later as an event.
    guard body[3] == 1 else { return }
    load.slots[slot].leaseOrToken = Self.readUInt64(in: body, at: 4)
    load.didAcquire(slot)
    sendRelease(slot)
    load.didRelease(slot)
  }

  private func handleEvent(_ body: Span<UInt8>) throws(LoadError) {
    guard body.count > 9 else { throw LoadError("\(address) sent a truncated event") }
    if body[0] == 1 {
      let sequence = Self.readUInt64(in: body, at: 1)
      for slot in stride(from: index, to: load.slotCount, by: load.workConnectionCount)
      where load.slots[slot].sequence == sequence && load.slots[slot].step == 1 {
        let reply = body.extracting(droppingFirst: 9)
        let succeeded = reply.count >= 3 && reply[0] == 0 && reply[1] == 0
        if !succeeded { load.statistics.lastError = Self.errorName(reply) }
        return try handleLockReply(slot, reply, succeeded)
      }
    } else if body[0] == 16 {
      try handleWatchEvent(body)
    }
  }

  /// Handles a watch event, which contains watch IDs, 17 bytes of metadata, and the shared changes.
  private func handleWatchEvent(_ body: Span<UInt8>) throws(LoadError) {
    let watchCount = Int(body.littleEndian32(at: 1))
    guard body.count >= 5 + 8 * watchCount + 21 else {
      throw LoadError("\(address) sent a truncated event")
    }
    let changes = body.extracting(droppingFirst: 5 + 8 * watchCount + 17)
    let changeCount = handleChanges(changes, ofWatches: UInt64(watchCount))
    for position in 0..<watchCount {
      let watch = body.littleEndian64(at: 5 + 8 * position)
      guard watch > 0, watch <= eventCounts.count else {
        throw LoadError("\(address) sent an event for unknown watch \(watch)")
      }
      eventCounts[Int(watch) - 1] += changeCount
    }
  }

  /// Records the latency of each change and returns the number of changes.
  ///
  /// Each change has a flags byte, a key with a 2-byte length, a value with a 4-byte length, three
  /// 8-byte integers, and a lease ID.
  private func handleChanges(_ body: Span<UInt8>, ofWatches watchCount: UInt64) -> UInt64 {
    var offset = 4
    var count: UInt64 = 0
    for _ in 0..<body.littleEndian32(at: 0) {
      guard body.count >= offset + 3 else { break }
      let hasPrevious = body[offset] & 2 != 0
      let keyBytes = Int(body[offset + 1]) | Int(body[offset + 2]) << 8
      offset += 3 + keyBytes
      guard body.count >= offset + 4 else { break }
      let valueBytes = Int(body.littleEndian32(at: offset))
      guard body.count >= offset + 4 + valueBytes + 32 else { break }
      load.recordWatchEvent(
        body.extracting((offset + 4)..<(offset + 4 + valueBytes)),
        times: watchCount
      )
      count += 1
      offset += 4 + valueBytes + 32
      // Previous values are never requested, so they aren't parsed.
      if hasPrevious { break }
    }
    return count
  }

  override func subscribe(_ count: Int) throws(LoadError) {
    let key = load.keyBytes(0)
    var bytes: [UInt8] = []
    eventCounts = [UInt64](repeating: 0, count: count)
    for watch in 1...UInt64(count) {
      let request = WatchRequest(watch: watch, range: KeyRange(from: key, to: key + [0]))
      bytes.appendFrame(.watch, correlationID: Self.baseWatchCorrelationID + watch) {
        request.encode(into: &$0)
      }
    }
    output.append(bytes)
  }

  private func handleControlReply(_ correlationID: UInt64, _ body: Span<UInt8>) throws(LoadError) {
    if correlationID == Self.statusCorrelationID {
      version = (try? NodeStatus(decodingAll: body.copied()))?.version ?? ""
      return
    }
    if correlationID < Self.closeCorrelationID {
      guard body.count >= 3, body[0] == 0, body[1] == 0 else {
        throw LoadError("\(address) rejected the watch: \(Self.errorName(body))")
      }
      confirmedWatches += 1
      return
    }
    guard correlationID == Self.openCorrelationID else { return }
    guard let reply = try? Reply(decodingAll: body.copied()),
      case .sessionOpened(let opened) = reply
    else {
      return try fail("failed to open a session: \(Self.errorName(body))")
    }
    session = opened.session
    isReady = true
  }

  private static func readUInt64(in body: Span<UInt8>, at offset: Int) -> UInt64 {
    body.count >= offset + 8 ? body.littleEndian64(at: offset) : 0
  }

  private static func errorName(_ body: Span<UInt8>) -> String {
    guard let reply = try? Reply(decodingAll: body.copied()), case .failure(let failure) = reply
    else {
      return "unexpected reply"
    }
    return failure.code.name
  }
}
