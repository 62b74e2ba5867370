import RoostPlatform
import Glibc

/// A connection to one server, without words: subclasses speak the language of their system.
///
/// A turn is one receive, all answers that came with it, the requests that follow from them, and one send.
class BenchLink {
  let load: Load
  /// Its place among the load's links, and its token in the poller.
  let number: Int
  let address: SocketAddress
  let input = ByteQueue(capacity: 1 << 18)
  let out = ByteQueue(capacity: 1 << 17)
  /// Whether requests may be sent.
  final var isReady = false
  /// Whether it only listens to what others change.
  final var isWatcher = false
  /// How many of its watches the server has confirmed.
  final var confirmedWatches = 0
  /// How many changes each of its watches was told, if the system names the watch.
  final var eventCounts: [UInt64] = []
  /// Whether it waits for the end of the turn to be flushed.
  final var isTouched = false

  private var socket: Socket?
  /// Instead of the socket, if connections are encrypted.
  private var channel: SocketChannel?
  private var descriptor: Int32 = -1
  private var isConnecting = false
  private var isWatchedForWriting = false
  private var isLost = false

  private static let receiveSize = 1 << 16

  required init(load: Load, number: Int, address: SocketAddress) {
    self.load = load
    self.number = number
    self.address = address
  }

  // MARK: For subclasses

  /// The connection stands: greet, or be ready.
  func didOpen() { isReady = true }

  /// Forgets what belonged to a connection that is gone.
  func reset() {}

  /// Appends what asks for the work of a slot.
  func send(_ slot: Int) throws(LoadError) {
    preconditionFailure("a system says how it asks")
  }

  /// Takes what has come, and answers how many bytes of it are done with.
  func receive(_ bytes: Span<UInt8>) throws(LoadError) -> Int {
    preconditionFailure("a system says how it answers")
  }

  /// Asks for so many watches of the key that the watch load writes.
  func subscribe(_ count: Int) throws(LoadError) {
    throw LoadError("\(load.options.system) has no watches that this load knows")
  }

  /// Appends a goodbye, if the system knows one.
  func closeSession() {}

  // MARK: The connection

  final var isOpen: Bool { descriptor >= 0 && !isConnecting }
  final var isClosed: Bool { descriptor < 0 }

  final func open() throws(SystemError) {
    if let context = load.certificates?.dialing {
      let channel = try SocketChannel.connecting(to: address, provedBy: context)
      descriptor = channel.descriptor
      self.channel = channel
    } else {
      let socket = try Socket.connecting(to: address)
      descriptor = socket.descriptor.number
      self.socket = consume socket
    }
    isConnecting = true
    isWatchedForWriting = true
    try load.poller.register(descriptor, token: UInt64(number), forWriting: true)
  }

  final func close() {
    guard descriptor >= 0 else { return }
    socket = nil
    channel = nil
    descriptor = -1
    isConnecting = false
    isReady = false
    isLost = false
    input.removeAll()
    out.removeAll()
    reset()
  }

  /// Gives the connection up, as if it had broken.
  final func fail(_ reason: String) throws(LoadError) {
    isLost = true
    try load.didLose(self, because: reason)
  }

  /// Takes what the poller has seen; a system error closes the connection and is handed on.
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
      return try load.didLose(self, because: "\(error)")
    }
    load.readClock()
    if !input.isEmpty {
      let taken = try input.withBytes { bytes throws(LoadError) in try receive(bytes) }
      input.remove(taken)
    }
    // What is being read must not be freed meanwhile, so that the end waits until here.
    if isLost { return close() }
    try flush()
  }

  /// Takes what has come; false at the end of the connection.
  private func receive() throws(SystemError) -> Bool {
    guard let channel else {
      return try input.receive(from: descriptor, atMost: Self.receiveSize) != nil
    }
    switch try channel.receive(into: &load.buffer) {
    case .bytes(let count): input.append(load.buffer[..<count])
    case .wouldBlock: break
    case .end: return false
    }
    return true
  }

  private func send(over channel: SocketChannel) throws(SystemError) {
    try channel.flush()
    while !out.isEmpty {
      let count = try channel.send(out.bytes, from: 0)
      guard count > 0 else { return }
      out.remove(count)
    }
  }

  /// Sends what waits, as far as the kernel takes it.
  final func flush() throws(LoadError) {
    guard descriptor >= 0, !isConnecting else { return }
    do throws(SystemError) {
      if let channel { try send(over: channel) } else { try out.send(to: descriptor) }
      let waits = channel?.isFull ?? !out.isEmpty
      if waits != isWatchedForWriting {
        try load.poller.update(descriptor, token: UInt64(number), forWriting: waits)
        isWatchedForWriting = waits
      }
    } catch {
      close()
      try load.didLose(self, because: "\(error)")
    }
  }
}
