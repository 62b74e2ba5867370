import RoostPlatform
import Glibc

/// A connection to a server, subclassed to implement each system's protocol.
///
/// Each turn reads once, handles the responses, queues follow-up requests, and flushes them.
class BenchConnection {
  let load: Load
  /// The index in `Load.connections`, also used as the poller token.
  let index: Int
  let address: SocketAddress
  let input = ByteQueue(capacity: 1 << 18)
  let output = ByteQueue(capacity: 1 << 17)
  /// Whether requests may be sent.
  final var isReady = false
  /// Whether the connection is used only for watches.
  final var isWatcher = false
  /// The number of watches that the server has confirmed.
  final var confirmedWatches = 0
  /// The number of changes delivered to each watch, if the protocol identifies watches.
  final var eventCounts: [UInt64] = []
  /// Whether a flush is scheduled for the end of the turn.
  final var isFlushScheduled = false

  private var socket: Socket?
  /// The TLS channel, used instead of `socket` for encrypted connections.
  private var channel: SocketChannel?
  private var descriptor: Int32 = -1
  private var isConnecting = false
  private var hasWriteInterest = false
  private var hasFailed = false

  private static let receiveSize = 1 << 16

  required init(load: Load, index: Int, address: SocketAddress) {
    self.load = load
    self.index = index
    self.address = address
  }

  // MARK: Subclass hooks

  /// Starts the handshake after connecting, or marks the connection ready if there is none.
  func didOpen() { isReady = true }

  /// Discards protocol state after the connection closes.
  func reset() {}

  /// Encodes the slot's request into the output buffer.
  func send(_ slot: Int) throws(LoadError) {
    preconditionFailure("subclasses must override send(_:)")
  }

  /// Handles received data and returns the number of bytes consumed.
  func receive(_ bytes: Span<UInt8>) throws(LoadError) -> Int {
    preconditionFailure("subclasses must override receive(_:)")
  }

  /// Creates `count` watches on the key that the watch workload writes.
  func subscribe(_ count: Int) throws(LoadError) {
    throw LoadError("the watch workload is not supported for \(load.options.system)")
  }

  /// Queues a request to close the session, if the protocol has one.
  func closeSession() {}

  // MARK: Connection management

  final var isClosed: Bool { descriptor < 0 }

  final func open() throws(SystemError) {
    if let context = load.certificates?.clientContext {
      let channel = try SocketChannel.connecting(to: address, tls: context)
      descriptor = channel.descriptor
      self.channel = channel
    } else {
      let socket = try Socket.connecting(to: address)
      descriptor = socket.descriptor.rawValue
      self.socket = consume socket
    }
    isConnecting = true
    hasWriteInterest = true
    try load.poller.register(descriptor, token: UInt64(index), forWriting: true)
  }

  final func close() {
    guard descriptor >= 0 else { return }
    socket = nil
    channel = nil
    descriptor = -1
    isConnecting = false
    isReady = false
    hasFailed = false
    input.removeAll()
    output.removeAll()
    reset()
  }

  /// Marks the connection as failed and reports the disconnect.
  final func fail(_ reason: String) throws(LoadError) {
    hasFailed = true
    try load.didDisconnect(self, cause: reason)
  }

  /// Handles a poller event.
  ///
  /// If a system call fails, this method closes the connection and reports the disconnect.
  final func handle(_ ready: Readiness) throws(LoadError) {
    guard descriptor >= 0 else { return }
    do throws(SystemError) {
      if isConnecting {
        let failure = channel?.connectionError(to: address) ?? socket?.connectionError(to: address)
        if let failure { throw failure }
        isConnecting = false
        didOpen()
      }
      if ready.canRead || ready.isBroken {
        guard try receive() else {
          throw SystemError("the server closed the connection", errno: ECONNRESET)
        }
      }
    } catch {
      close()
      return try load.didDisconnect(self, cause: "\(error)")
    }
    load.readClock()
    if !input.isEmpty {
      let bytesConsumed = try input.withBytes { bytes throws(LoadError) in try receive(bytes) }
      input.remove(bytesConsumed)
    }
    // Closing clears the input buffer, so it is deferred until parsing has finished.
    if hasFailed { return close() }
    try flush()
  }

  /// Reads available data into the input buffer, returning `false` at EOF.
  private func receive() throws(SystemError) -> Bool {
    guard let channel else { return try input.receive(from: descriptor, atMost: Self.receiveSize) }
    switch try channel.receive(into: &load.buffer) {
    case .bytes(let count): input.append(load.buffer[..<count])
    case .wouldBlock: break
    case .endOfStream: return false
    }
    return true
  }

  private func send(over channel: SocketChannel) throws(SystemError) {
    try channel.flush()
    while !output.isEmpty {
      let count = try channel.send(output.bytes, from: 0)
      guard count > 0 else { return }
      output.remove(count)
    }
  }

  /// Sends as much buffered output as possible without blocking.
  final func flush() throws(LoadError) {
    guard descriptor >= 0, !isConnecting else { return }
    do throws(SystemError) {
      if let channel { try send(over: channel) } else { try output.send(to: descriptor) }
      let hasPendingOutput = channel?.isSendBufferFull ?? !output.isEmpty
      if hasPendingOutput != hasWriteInterest {
        try load.poller.update(descriptor, token: UInt64(index), forWriting: hasPendingOutput)
        hasWriteInterest = hasPendingOutput
      }
    } catch {
      close()
      try load.didDisconnect(self, cause: "\(error)")
    }
  }
}
