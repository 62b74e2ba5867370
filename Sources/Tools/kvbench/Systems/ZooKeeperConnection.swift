import RoostBase

/// A pipelined client for ZooKeeper's Jute protocol.
///
/// As the ZooKeeper manual recommends, a linearizable read is a `sync` followed by a read. Locks
/// use the standard recipe of creating a sequential ephemeral node and watching its predecessor.
final class ZooKeeperConnection: BenchConnection {
  private typealias Bytes = [UInt8]

  private enum Expectation {
    case ignored
    case completion
    case lockNodeCreated
    case children
    case predecessorCheck
    case watch
    case watchedValue
  }

  private enum Opcode: Int32 {
    case create = 1
    case delete = 2
    case exists = 3
    case getData = 4
    case setData = 5
    case getChildren = 8
    case sync = 9
    case addWatch = 106
  }

  private var expectations = FIFOQueue<(expectation: Expectation, slot: Int)>()
  private var nextXID: UInt32 = 1
  private var isHandshakeComplete = false
  /// The path of the lock node that each slot created.
  private var lockNodes: [Int: [UInt8]] = [:]
  private var slotByWatchedPath: [[UInt8]: Int] = [:]

  override func reset() {
    expectations.removeAll()
    isHandshakeComplete = false
    lockNodes = [:]
    slotByWatchedPath = [:]
  }

  override func didOpen() {
    var cursor = output.grow(by: 64)
    cursor.write(bigEndian: UInt32(45))
    cursor.write(bigEndian: UInt32(0))
    cursor.write(bigEndian: UInt64(0))
    cursor.write(bigEndian: UInt32(40_000))
    cursor.write(bigEndian: UInt64(0))
    cursor.write(bigEndian: UInt32(16))
    cursor.write([UInt8](repeating: 0, count: 17))
    output.commit(cursor)
  }

  // MARK: Requests

  private func sendRequest(
    _ opcode: Opcode,
    _ expectation: Expectation,
    _ slot: Int = 0,
    body: [UInt8]
  ) {
    var cursor = output.grow(by: 12 + body.count)
    cursor.write(bigEndian: UInt32(8 + body.count))
    cursor.write(bigEndian: nextXID)
    cursor.write(bigEndian: UInt32(bitPattern: opcode.rawValue))
    cursor.write(body)
    output.commit(cursor)
    nextXID &+= 1
    expectations.append((expectation, slot))
    load.scheduleFlush(self)
  }

  private static func buffer(_ bytes: [UInt8]) -> [UInt8] {
    Bytes(bigEndian: UInt32(bytes.count)) + bytes
  }

  private static func path(_ text: String) -> [UInt8] { buffer(Array(text.utf8)) }

  private func keyPath(_ key: UInt64) -> [UInt8] { Array("/b/".utf8) + load.keyBytes(key) }

  /// Returns the lock's parent path, which all slots share if the lock is contended.
  ///
  /// Slashes in the lock name are replaced so that the path has a single component.
  private func lockDirectory(_ slot: Int) -> [UInt8] {
    Array(("/" + load.lockName(slot).split(separator: "/").joined(separator: "-")).utf8)
  }

  /// Creates a znode with an open ACL.
  ///
  /// `flags` is a bit mask in which 1 means ephemeral and 2 means sequential.
  private func create(
    _ path: [UInt8],
    _ data: [UInt8],
    flags: UInt32,
    _ expectation: Expectation,
    _ slot: Int
  ) {
    let acl =
      Bytes(bigEndian: 1) + Bytes(bigEndian: 31) + Self.path("world") + Self.path("anyone")
    let body = Self.buffer(path) + Self.buffer(data) + acl + Bytes(bigEndian: flags)
    sendRequest(.create, expectation, slot, body: body)
  }

  private func nextValue() -> [UInt8] {
    // SAFETY: The value is copied before the closure returns.
    unsafe load.values.withNext { unsafe [UInt8]($0) }
  }

  override func send(_ slot: Int) throws(LoadError) {
    let path = keyPath(load.slots[slot].key)
    switch load.slots[slot].work {
    case .put where load.isFilling: create(path, nextValue(), flags: 0, .completion, slot)
    case .put:
      let body = Self.buffer(path) + Self.buffer(nextValue()) + Bytes(bigEndian: .max)
      sendRequest(.setData, .completion, slot, body: body)
    case .get:
      sendRequest(.sync, .ignored, body: Self.buffer(path))
      sendRequest(.getData, .completion, slot, body: Self.buffer(path) + [0])
    case .staleGet: sendRequest(.getData, .completion, slot, body: Self.buffer(path) + [0])
    case .lock, .contendedLock:
      let directory = lockDirectory(slot)
      if lockNodes[slot] == nil {
        // Create the parent on first use, ignoring the error if it already exists.
        lockNodes[slot] = []
        create(directory, [], flags: 0, .ignored, slot)
      }
      create(directory + Array("/n-".utf8), [], flags: 3, .lockNodeCreated, slot)
    case .grantLease, .renewLease: throw LoadError("zookeeper does not support leases")
    }
  }

  override func subscribe(_ count: Int) throws(LoadError) {
    guard count == 1 else { throw LoadError("zookeeper supports only one watcher per session") }
    // Watch events don't include the value, so it is fetched after each event.
    sendRequest(.addWatch, .watch, body: Self.buffer(keyPath(0)) + Bytes(bigEndian: 0))
  }

  // MARK: Responses

  override func receive(_ bytes: Span<UInt8>) throws(LoadError) -> Int {
    var offset = 0
    while bytes.count - offset >= 4 {
      let length = Int(bytes.bigEndian32(at: offset))
      guard bytes.count - offset >= 4 + length else { break }
      let message = bytes.extracting((offset + 4)..<(offset + 4 + length))
      offset += 4 + length
      if isHandshakeComplete {
        guard message.count >= 16 else { throw LoadError("\(address) sent a truncated reply") }
        try handleMessage(message)
      } else {
        isHandshakeComplete = true
        if load.isFilling { create(Array("/b".utf8), [], flags: 0, .ignored, 0) }
        isReady = true
      }
    }
    return offset
  }

  private func handleMessage(_ message: Span<UInt8>) throws(LoadError) {
    let xid = Int32(bitPattern: message.bigEndian32(at: 0))
    let errorCode = Int32(bitPattern: message.bigEndian32(at: 12))
    if xid == -2 { return }
    if xid == -1 { return try handleEvent(message) }
    guard let (expectation, slot) = expectations.popFirst() else {
      throw LoadError("\(address) sent an unexpected reply")
    }
    // Ignore `NODEEXISTS` (-110), since an earlier fill may have created the key.
    if errorCode == -110, load.isFilling, expectation == .completion {
      return try load.finish(slot, true, on: self)
    }
    if errorCode != 0, expectation != .ignored, expectation != .predecessorCheck {
      load.statistics.lastError = "zookeeper returned error \(errorCode)"
      if expectation == .watch || expectation == .watchedValue {
        throw LoadError(load.statistics.lastError)
      }
      return try load.finish(slot, false, on: self)
    }
    switch expectation {
    case .ignored: break
    case .completion: try load.finish(slot, true, on: self)
    case .lockNodeCreated:
      lockNodes[slot] = Self.string(in: message, at: 16)
      requestChildren(slot)
    case .children: try handleChildren(message, slot)
    case .predecessorCheck where errorCode == -101:
      slotByWatchedPath = slotByWatchedPath.filter { $0.value != slot }
      requestChildren(slot)
    case .predecessorCheck: break
    case .watch: confirmedWatches += 1
    case .watchedValue:
      let value = Self.string(in: message, at: 16)
      load.recordWatchEvent(value.span)
    }
  }

  private static func string(in message: Span<UInt8>, at offset: Int) -> [UInt8] {
    guard message.count >= offset + 4 else { return [] }
    let length = Int(message.bigEndian32(at: offset))
    guard message.count >= offset + 4 + length else { return [] }
    return message.extracting((offset + 4)..<(offset + 4 + length)).copied()
  }

  private func requestChildren(_ slot: Int) {
    sendRequest(.getChildren, .children, slot, body: Self.buffer(lockDirectory(slot)) + [0])
  }

  private func handleEvent(_ message: Span<UInt8>) throws(LoadError) {
    let path = Self.string(in: message, at: 24)
    if isWatcher {
      // Event type 3 is `NodeDataChanged`.
      if message.count >= 20, message.bigEndian32(at: 16) == 3 {
        sendRequest(.getData, .watchedValue, body: Self.buffer(path) + [0])
      }
    } else if let slot = slotByWatchedPath.removeValue(forKey: path) {
      requestChildren(slot)
    }
  }

  private func handleChildren(_ message: Span<UInt8>, _ slot: Int) throws(LoadError) {
    let directory = lockDirectory(slot) + [UInt8(ascii: "/")]
    let ownName = Array((lockNodes[slot] ?? []).dropFirst(directory.count))
    var predecessor: [UInt8]?
    var offset = 20
    for _ in 0..<message.bigEndian32(at: 16) {
      let name = Self.string(in: message, at: offset)
      offset += 4 + name.count
      let isBefore = name.lexicographicallyPrecedes(ownName)
      if isBefore, predecessor.map({ $0.lexicographicallyPrecedes(name) }) ?? true {
        predecessor = name
      }
    }
    if let predecessor {
      slotByWatchedPath[directory + predecessor] = slot
      return sendRequest(
        .exists,
        .predecessorCheck,
        slot,
        body: Self.buffer(directory + predecessor) + [1]
      )
    }
    load.didAcquire(slot)
    sendRequest(
      .delete,
      .completion,
      slot,
      body: Self.buffer(directory + ownName) + Bytes(bigEndian: .max)
    )
    load.didRelease(slot)
  }
}
