/// A connected socket whose bytes may be encrypted: whoever reads and writes here need not know.
///
/// A byte counts as sent when the kernel has the whole record that it is in.
package final class SocketChannel {
  private enum EncryptionState {
    case plain
    /// The first byte that comes tells.
    case undecided(TLSContext)
    case encrypted(TLSSession)
  }

  /// The first byte of a handshake of TLS; no other protocol on the port begins with it.
  private static let handshake: UInt8 = 22
  /// How much is encrypted at once: what a slow reader leaves behind stays countable outside.
  private static let sealedByteLimit = 1 << 16
  /// What an idle connection keeps for bytes that go out.
  private static let keptByteCount = 1 << 13

  private let socket: Socket
  private var encryption: EncryptionState
  /// Encrypted bytes that wait for the kernel, and how many of them it has.
  private var sealed: [UInt8] = []
  private var takenByteCount = 0
  /// How many plain bytes they stand for.
  private var sealedPlainCount = 0
  /// Why nothing comes any more; told once what came before has been handed over.
  private var failure: SystemError?
  private var hasReportedPeer = false

  /// Whether the last read has left something behind, so that another one is due.
  package private(set) var hasMore = false
  /// Whether the kernel has taken less than it was given.
  package private(set) var isFull = false

  /// The numeric address of the other side; nil for a unix socket, and for who has gone already.
  package var peerHost: String? { socket.peerHost }

  /// A connection that is not encrypted.
  package init(_ socket: consuming Socket) {
    self.socket = socket
    encryption = .plain
  }

  /// A connection that was accepted, and that is encrypted if the other side begins so.
  package init(_ socket: consuming Socket, accepting context: TLSContext) {
    self.socket = socket
    encryption = .undecided(context)
  }

  /// A connection to a host, which has to prove that it is that host.
  private init(
    _ socket: consuming Socket,
    to host: String,
    provedBy context: TLSContext
  ) throws(SystemError) {
    self.socket = socket
    encryption = .encrypted(try TLSSession(context, to: host))
  }

  /// A connection on its way to `address`, whose other side has to show a certificate for `host`, or for the address itself.
  ///
  /// Without a context the connection is not encrypted. One to a path of this machine never is: the system guards it.
  package static func connecting(
    to address: SocketAddress,
    as host: String? = nil,
    provedBy context: TLSContext?
  ) throws(SystemError) -> SocketChannel {
    let socket = try Socket.connecting(to: address)
    guard let context, !address.isPath else { return SocketChannel(socket) }
    return try SocketChannel(socket, to: host ?? address.host, provedBy: context)
  }

  deinit {
    guard case .encrypted(let session) = encryption, takenByteCount == sealed.count else { return }
    session.end()
    sealed = []
    session.drainOutput(into: &sealed)
    // The last record is a courtesy: without it the other side can't tell an end from a cut.
    if !sealed.isEmpty { _ = try? socket.send(sealed, from: 0) }
  }

  /// The number by which an event loop knows it.
  package var descriptor: Int32 { socket.descriptor.number }

  /// Why the connection could not be made, once it is decided; nil if it was made.
  package func connectionError(to address: SocketAddress) -> SystemError? {
    socket.connectionError(to: address)
  }

  /// How many of the sent bytes the other side's system has not acknowledged.
  package var unacknowledgedByteCount: Int { socket.unacknowledgedByteCount }

  /// Whether nothing has come yet that could tell how the other side speaks: reading may begin a handshake, which costs a millisecond.
  package var mayBeginHandshake: Bool { if case .undecided = encryption { true } else { false } }

  /// Whether it will be encrypted, and both sides have not agreed yet.
  package var needsHandshake: Bool {
    if case .encrypted(let session) = encryption { !session.isOpen } else { false }
  }

  /// Answers once, when both sides have agreed on encryption, who the other side is.
  package func takeTLSPeer() -> TLSPeer? {
    guard !hasReportedPeer, case .encrypted(let session) = encryption, session.isOpen else {
      return nil
    }
    hasReportedPeer = true
    return session.peer()
  }

  // MARK: Bytes that come

  /// Reads what is there into the front of `buffer`, about so many bytes.
  package func receive(
    into buffer: inout [UInt8],
    upTo byteLimit: Int = .max
  ) throws(SystemError) -> ReceiveResult {
    if case .plain = encryption {
      let result = try socket.receive(into: &buffer, upTo: byteLimit)
      hasMore = result == .bytes(min(buffer.count, byteLimit))
      return result
    }
    if let failure { throw failure }
    if case .encrypted(let session) = encryption, session.hasEnded { return .end }
    // Encrypted bytes lie behind the place for what they say.
    let start = TLSSession.slack
    precondition(buffer.count >= 2 * start, "a buffer has room for encrypted bytes too")
    let limit = min(buffer.count - start, byteLimit)
    let result = try socket.receive(into: &buffer, at: start, upTo: limit)
    hasMore = result == .bytes(limit)
    switch (result, encryption) {
    case (.bytes(let count), .undecided(let context)):
      guard buffer[start] == Self.handshake else {
        encryption = .plain
        buffer.replaceSubrange(..<count, with: Array(buffer[start..<(start + count)]))
        return result
      }
      let session = try TLSSession(context)
      encryption = .encrypted(session)
      return try open(&buffer, count, session)
    case (.bytes(let count), .encrypted(let session)): return try open(&buffer, count, session)
    case (.end, .encrypted(let session)):
      if let failure = session.failureAtEnd() { throw failure }
      return result
    default: return result
    }
  }

  private func open(
    _ buffer: inout [UInt8],
    _ count: Int,
    _ session: TLSSession
  ) throws(SystemError) -> ReceiveResult {
    var (plainCount, failure) = session.open(&buffer, from: TLSSession.slack, count: count)
    // The handshake's next step, or why there is none.
    session.drainOutput(into: &sealed)
    do throws(SystemError) {
      try flush()
    } catch {
      failure = failure ?? error
    }
    if let failure {
      guard plainCount > 0 else { throw failure }
      self.failure = failure
      hasMore = true
      return .bytes(plainCount)
    }
    guard plainCount > 0 else {
      // What came is no whole record, and may have ended behind it.
      hasMore = true
      return session.hasEnded ? .end : .wouldBlock
    }
    if session.hasEnded { hasMore = true }
    return .bytes(plainCount)
  }

  // MARK: Bytes that go

  /// Sends the bytes from `offset` on, and answers how many have left; the next call gets the others again.
  package func send(_ bytes: [UInt8], from offset: Int) throws(SystemError) -> Int {
    guard case .encrypted(let session) = encryption else {
      let count = try socket.send(bytes, from: offset)
      isFull = count < bytes.count - offset
      return count
    }
    do throws(SystemError) {
      return try send(bytes, from: offset, session)
    } catch {
      throw readPendingAlert() ?? error
    }
  }

  private func send(
    _ bytes: [UInt8],
    from offset: Int,
    _ session: TLSSession
  ) throws(SystemError) -> Int {
    if !session.isOpen {
      try session.performHandshake()
      session.drainOutput(into: &sealed)
    }
    try flush()
    guard session.isOpen, !isFull else { return 0 }
    if sealedPlainCount == 0 {
      sealedPlainCount = min(bytes.count - offset, Self.sealedByteLimit)
      try session.seal(bytes, from: offset, count: sealedPlainCount, into: &sealed)
      try flush()
    }
    guard !isFull else { return 0 }
    defer { sealedPlainCount = 0 }
    return sealedPlainCount
  }

  /// Sends encrypted bytes that wait, as far as the kernel takes them.
  package func flush() throws(SystemError) {
    while takenByteCount < sealed.count {
      let count = try socket.send(sealed, from: takenByteCount)
      takenByteCount += count
      guard count > 0 else {
        isFull = true
        return
      }
    }
    guard takenByteCount > 0 else { return }
    sealed.removeAll(keepingCapacity: sealed.capacity <= Self.keptByteCount)
    takenByteCount = 0
    isFull = false
  }

  /// What the other side has said before it closed the connection.
  private func readPendingAlert() -> SystemError? {
    var buffer = [UInt8](repeating: 0, count: 2 * TLSSession.slack)
    do throws(SystemError) {
      _ = try receive(into: &buffer)
      return failure
    } catch {
      return error.isExplained ? error : nil
    }
  }
}
