import RoostBase

/// A pipelined RESP client for Redis.
///
/// With `--replicas`, each write is followed by `WAIT` and succeeds only if enough replicas
/// acknowledge it. `WAIT` blocks the connection, so those runs should use one connection per
/// client.
final class RedisConnection: BenchConnection {
  private var queue = FIFOQueue<Int>()
  /// The number of replies received for the slot at the front of the queue.
  private var replyIndex = 0
  private var allRepliesSucceeded = true

  private lazy var waitCommand: [UInt8] =
    load.options.replicas == 0
    ? [] : Self.command(["WAIT", "\(load.options.replicas)", "5000"])
  private static let unlockScript =
    "if redis.call('get',KEYS[1])==ARGV[1] then return redis.call('del',KEYS[1]) else return 0 end"

  override func reset() {
    queue.removeAll()
    replyIndex = 0
    allRepliesSucceeded = true
  }

  // MARK: Requests

  override func send(_ slot: Int) throws(LoadError) {
    let key = load.slots[slot].key
    switch load.slots[slot].work {
    case .put: sendPut(key)
    case .get, .staleGet: sendGet(key)
    case .lock:
      load.slots[slot].step = 1
      let name = load.lockName(slot)
      output.append(Self.command(["SET", name, name, "NX", "PX", "30000"]) + waitCommand)
    case .grantLease:
      output.append(
        Self.command(["SET", load.lockName(slot), "lease", "PX", "600000"]) + waitCommand
      )
    case .renewLease:
      output.append(Self.command(["PEXPIRE", load.lockName(slot), "600000"]) + waitCommand)
    case .contendedLock: throw LoadError("redis does not support blocking locks")
    }
    queue.append(slot)
  }

  private func sendPut(_ key: UInt64) {
    let keyBytes = load.options.keyBytes
    let valueBytes = load.options.valueBytes
    var cursor = output.grow(by: 2 * (keyBytes + valueBytes) + 96 + waitCommand.count)
    cursor.write("*3\r\n$3\r\nSET\r\n")
    cursor.writeBulk(keyBytes) { $0.writeKey(key, byteCount: keyBytes) }
    cursor.writeBulk(valueBytes) { cursor in
      // SAFETY: The value is copied before the closure returns.
      unsafe load.values.withNext { unsafe cursor.write($0) }
    }
    if load.options.workload == .watch {
      // Use pub/sub, because keyspace notifications don't include the value.
      cursor.write("*3\r\n$7\r\nPUBLISH\r\n$1\r\nw\r\n")
      cursor.writeBulk(valueBytes) { cursor in
        // SAFETY: The value is copied before the closure returns.
        unsafe load.values.withNext { unsafe cursor.write($0) }
      }
    }
    cursor.write(waitCommand)
    output.commit(cursor)
  }

  private func sendGet(_ key: UInt64) {
    let keyBytes = load.options.keyBytes
    var cursor = output.grow(by: keyBytes + 48)
    cursor.write("*2\r\n$3\r\nGET\r\n")
    cursor.writeBulk(keyBytes) { $0.writeKey(key, byteCount: keyBytes) }
    output.commit(cursor)
  }

  static func command(_ arguments: [String]) -> [UInt8] {
    let parts = arguments.map { "$\($0.utf8.count)\r\n\($0)\r\n" }
    return Array(("*\(arguments.count)\r\n" + parts.joined()).utf8)
  }

  override func subscribe(_ count: Int) throws(LoadError) {
    guard count == 1 else {
      throw LoadError("redis supports only one watcher per connection")
    }
    output.append(Self.command(["SUBSCRIBE", "w"]))
  }

  // MARK: Responses

  /// A RESP reply's type, integer value or length, payload range, and end offset.
  private struct ParsedReply {
    var kind: UInt8
    var number: Int
    var bytes: Range<Int>
    var end: Int
    /// The payload range of the third element, if the reply is an array.
    var thirdElement: Range<Int>?
  }

  override func receive(_ bytes: Span<UInt8>) throws(LoadError) -> Int {
    var offset = 0
    while offset < bytes.count, let reply = Self.parseReply(in: bytes, at: offset) {
      offset = reply.end
      if isWatcher {
        if let value = reply.thirdElement, !value.isEmpty {
          load.recordWatchEvent(bytes.extracting(value))
        } else {
          confirmedWatches += 1
        }
      } else {
        try handleReply(reply, in: bytes)
      }
    }
    return offset
  }

  private static func parseReply(in bytes: Span<UInt8>, at start: Int) -> ParsedReply? {
    guard let lineEnd = bytes.firstIndex(of: UInt8(ascii: "\n"), from: start) else { return nil }
    let number = bytes.decimal(from: start + 1)
    let text = (start + 1)..<max(start + 1, lineEnd - 1)
    var reply = ParsedReply(kind: bytes[start], number: number, bytes: text, end: lineEnd + 1)
    switch reply.kind {
    case UInt8(ascii: "$") where number >= 0:
      guard bytes.count - reply.end >= number + 2 else { return nil }
      reply.bytes = reply.end..<(reply.end + number)
      reply.end += number + 2
    case UInt8(ascii: "*") where number > 0:
      for element in 0..<number {
        guard reply.end < bytes.count, let nestedReply = Self.parseReply(in: bytes, at: reply.end)
        else {
          return nil
        }
        if element == 2, nestedReply.kind == UInt8(ascii: "$") {
          reply.thirdElement = nestedReply.bytes
        }
        reply.end = nestedReply.end
      }
    default: break
    }
    return reply
  }

  private func handleReply(_ reply: ParsedReply, in bytes: Span<UInt8>) throws(LoadError) {
    guard let slot = queue.first else { throw LoadError("\(address) sent an unexpected reply") }
    let work = load.slots[slot].work
    let isWrite = work != .get && work != .staleGet
    let publishReplyCount = load.options.workload == .watch ? 1 : 0
    let lastReplyIndex = isWrite ? publishReplyCount + (load.options.replicas > 0 ? 1 : 0) : 0
    if reply.kind == UInt8(ascii: "-") {
      allRepliesSucceeded = false
      load.statistics.lastError = bytes.extracting(reply.bytes).text()
    }
    let isNull = reply.kind == UInt8(ascii: "$") && reply.number < 0
    if replyIndex == 0, isNull, !isWrite || work == .lock {
      allRepliesSucceeded = false
      load.statistics.lastError = isWrite ? "lock is already held" : "key not found"
    }
    if replyIndex == lastReplyIndex, isWrite, load.options.replicas > 0,
      reply.number < load.options.replicas
    {
      allRepliesSucceeded = false
      load.statistics.lastError = "too few replicas acknowledged the write"
    }
    guard replyIndex == lastReplyIndex else {
      replyIndex += 1
      return
    }
    let succeeded = allRepliesSucceeded
    replyIndex = 0
    allRepliesSucceeded = true
    _ = queue.popFirst()
    if work == .lock, succeeded, load.slots[slot].step == 1 {
      load.slots[slot].step = 2
      let name = load.lockName(slot)
      output.append(Self.command(["EVAL", Self.unlockScript, "1", name, name]) + waitCommand)
      return queue.append(slot)
    }
    try load.finish(slot, succeeded, on: self)
  }
}

extension Cursor {
  /// Writes a RESP bulk string whose contents are produced by `body`.
  @inline(__always)
  fileprivate mutating func writeBulk(_ byteCount: Int, _ body: (inout Cursor) -> Void) {
    write(UInt8(ascii: "$"))
    var width = 1
    var remaining = byteCount
    while remaining > 9 {
      remaining /= 10
      width += 1
    }
    write(decimal: UInt64(byteCount), width: width)
    write("\r\n")
    body(&self)
    write("\r\n")
  }
}
