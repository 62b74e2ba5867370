import RoostBase
import RoostPlatform
package import RoostWire
import Foundation
import RoostLibc
package import Testing

/// A low-level native protocol client that lets tests control when frames are sent and read.
package final class WireClient {
  package struct Frame {
    package let kind: FrameKind
    package let correlationID: UInt64
    package let body: [UInt8]

    package var event: Event? { kind == .event ? try? Event(decodingAll: body) : nil }
    package var reply: Reply? { kind == .reply ? try? Reply(decodingAll: body) : nil }
  }

  package struct MissingResponseError: Error {
    package let expected: String

    package init(expected: String) { self.expected = expected }
  }

  private let transport: Transport
  private var received: [UInt8]
  /// The unsent bytes of a request that didn't fit in the socket's send buffer.
  private var unsentBytes: [UInt8] = []
  private var correlationID: UInt64 = 0
  package private(set) var isClosed = false
  package let hello: HelloReply
  private let connectedAt = SystemClock.monotonicNanoseconds()

  /// The expiry for a new one-shot ID, which must be within the next minute of cluster time.
  private var expiry: ClusterTime {
    let elapsed = SystemClock.monotonicNanoseconds() - connectedAt
    return ClusterTime(hello.clusterTime.rawValue + elapsed + 40_000_000_000)
  }

  package convenience init(
    to address: String,
    _ hello: Hello = Hello(role: .client, cluster: .zero)
  ) throws {
    try self.init(try Transport(to: address, hello: hello))
  }

  /// Opens `count` connections, sending every `Hello` before waiting for any reply.
  package static func connectMany(_ count: Int, to address: String) throws -> [WireClient] {
    let hello = Hello(role: .client, cluster: .zero)
    let transports = try (0..<count).map { _ in try Transport(to: address, hello: hello) }
    return try transports.map { try WireClient($0) }
  }

  /// Waits for the handshake to complete.
  private init(_ transport: Transport) throws {
    var input: [UInt8] = []
    let deadline = ContinuousClock.now + patience
    while input.count < HelloReply.byteCount, ContinuousClock.now < deadline {
      guard let bytes = transport.readAvailable() else {
        throw MissingResponseError(expected: "hello")
      }
      input += bytes
      if bytes.isEmpty { transport.waitUntilReadable() }
    }
    self.hello = try HelloReply(decodingAll: [UInt8](input.prefix(HelloReply.byteCount)))
    self.transport = transport
    received = [UInt8](input.dropFirst(HelloReply.byteCount))
    if hello.result == .accepted, let file = Process.environment("ROOST_TOKEN_FILE") {
      try authenticate(tokenFile: file)
    }
  }

  /// Authenticates with the token stored in `file`.
  private func authenticate(tokenFile file: String) throws {
    let token = try String(contentsOfFile: file, encoding: .utf8)
    guard try call(.authenticate, Array(token.utf8)).reply == .done else {
      throw MissingResponseError(expected: "successful authentication")
    }
  }

  /// A nonblocking socket and its receive buffer.
  private final class Transport {
    private let socket: Socket
    private var buffer = [UInt8](repeating: 0, count: 1 << 16)

    init(to address: String, hello: Hello) throws {
      let socketAddress = try #require(SocketAddress(address))
      socket = try Socket.connecting(to: socketAddress)
      try sendAll(hello.encoded())
    }

    func sendAll(_ bytes: [UInt8]) throws {
      var sent = 0
      let deadline = ContinuousClock.now + patience
      while sent < bytes.count {
        do throws(SystemError) {
          let count = try socket.send(bytes, from: sent)
          sent += count
          if count == 0 { usleep(500) }
        } catch {
          guard error.isNotConnectedYet else { throw error }
          usleep(500)
        }
        guard ContinuousClock.now < deadline else {
          throw MissingResponseError(expected: "send buffer space")
        }
      }
    }

    /// Sends as many bytes as possible without blocking and returns the number sent.
    func sendNonblocking(_ bytes: [UInt8]) -> Int { (try? socket.send(bytes, from: 0)) ?? 0 }

    /// Blocks until the socket is readable, for at most 50 ms.
    func waitUntilReadable() {
      var request = pollfd(fd: socket.descriptor.rawValue, events: Int16(POLLIN), revents: 0)
      // SAFETY: the count matches the single request.
      _ = unsafe poll(&request, 1, 50)
    }

    /// Returns the available bytes, or `nil` if the connection is closed.
    func readAvailable() -> [UInt8]? {
      do throws(SystemError) {
        switch try socket.receive(into: &buffer) {
        case .bytes(let count): return [UInt8](buffer[..<count])
        case .wouldBlock: return []
        case .endOfStream: return nil
        }
      } catch {
        return error.isNotConnectedYet ? [] : nil
      }
    }
  }

  package func send(_ bytes: [UInt8]) throws { try transport.sendAll(bytes) }

  /// Sends as many bytes as fit in the socket's send buffer, and drops the rest.
  package func sendWithoutBlocking(_ bytes: [UInt8]) { _ = transport.sendNonblocking(bytes) }

  /// Sends a frame and returns its correlation ID.
  @discardableResult
  package func sendFrame(_ kind: FrameKind, _ body: [UInt8]) throws -> UInt64 {
    correlationID += 1
    var bytes: [UInt8] = []
    bytes.appendFrame(kind, correlationID: correlationID) { $0 += body }
    try send(bytes)
    return correlationID
  }

  /// Returns the next frame, or `nil` if the timeout expires or the connection is closed.
  package func next(within timeout: Duration = patience) throws -> Frame? {
    let deadline = ContinuousClock.now + timeout
    while true {
      if let frame = try takeFrame() { return frame }
      if let bytes = transport.readAvailable() {
        received += bytes
        if !bytes.isEmpty { continue }
      } else {
        isClosed = true
      }
      guard !isClosed, ContinuousClock.now < deadline else { return nil }
      transport.waitUntilReadable()
    }
  }

  private func takeFrame() throws -> Frame? {
    guard let total = FrameHeader.totalByteCount(of: received.span), received.count >= total else {
      return nil
    }
    let bytes = [UInt8](received[..<total])
    received.removeFirst(total)
    var input = bytes.span
    guard let header = try FrameHeader.next(in: &input, bodyLimit: FrameHeader.bodyLimit) else {
      return nil
    }
    let body = [UInt8](bytes[FrameHeader.byteCount...])
    return Frame(kind: header.kind, correlationID: header.correlationID, body: body)
  }

  /// Sends a frame and returns its reply, passing any frames that arrive first to `event`.
  package func call(
    _ kind: FrameKind,
    _ body: [UInt8],
    event: (Frame) -> Void = { _ in }
  ) throws -> Frame {
    let requestID = try sendFrame(kind, body)
    while let frame = try next() {
      if frame.kind == .reply, frame.correlationID == requestID { return frame }
      event(frame)
    }
    throw MissingResponseError(expected: "reply \(requestID)")
  }

  /// Sends a command without blocking, and returns `false` if the send buffer is full.
  ///
  /// If an earlier request is still incomplete, this resumes that request and ignores `command`.
  package func trySend(_ command: Command) -> Bool {
    if unsentBytes.isEmpty {
      correlationID += 1
      let id = OneShotID(high: .random(in: 0...(.max)), low: correlationID)
      unsentBytes.appendFrame(.request, correlationID: correlationID) {
        Request(.oneShot(id, expiry: expiry), command).encode(into: &$0)
      }
    }
    unsentBytes.removeFirst(transport.sendNonblocking(unsentBytes))
    return unsentBytes.isEmpty
  }

  /// Returns the next event, discarding other frames.
  package func event(within timeout: Duration = patience) throws -> Event {
    while let frame = try next(within: timeout) {
      if let event = frame.event { return event }
    }
    throw MissingResponseError(expected: "event")
  }

  package func status() throws -> NodeStatus {
    try NodeStatus(decodingAll: try call(.status, []).body)
  }

  /// Polls the node's status until it satisfies `condition`, and returns that status.
  @discardableResult
  package func waitForStatus(
    sourceLocation: SourceLocation = #_sourceLocation,
    _ condition: (NodeStatus) -> Bool
  ) async throws -> NodeStatus {
    try await eventually(sourceLocation: sourceLocation, { try status() }, satisfies: condition)
  }

  // MARK: Commands

  /// Runs a command without a session.
  package func runOneShot(_ command: Command) throws -> Reply {
    let id = OneShotID(high: .random(in: 0...(.max)), low: .random(in: 0...(.max)))
    return try Reply(
      decodingAll: try call(.request, Request(.oneShot(id, expiry: expiry), command).encoded()).body
    )
  }

  package func put(_ key: String, _ value: [UInt8]) throws -> Revision {
    guard
      case .written(let written) = try runOneShot(
        .operation(.put(Put(key: Array(key.utf8), value: value)))
      )
    else { throw MissingResponseError(expected: "put") }
    return written.revision
  }

  package func openSession(ttl: UInt64 = 600_000) throws -> SessionID {
    guard
      case .sessionOpened(let opened) = try runOneShot(
        .openSession(OpenSession(ttl: ttl, label: []))
      )
    else { throw MissingResponseError(expected: "session") }
    return opened.session
  }

  /// Sends a command in a session and returns its correlation ID.
  @discardableResult
  package func send(_ command: Command, of session: SessionID, _ sequence: UInt64) throws -> UInt64
  {
    let identity = RequestIdentity.session(
      session,
      SequenceNumber(sequence),
      firstIncomplete: SequenceNumber(sequence == 0 ? 0 : 1)
    )
    return try sendFrame(.request, Request(identity, command).encoded())
  }

  package func run(_ command: Command, of session: SessionID, _ sequence: UInt64) throws -> Reply {
    let requestID = try send(command, of: session, sequence)
    while let frame = try next() {
      if frame.correlationID == requestID, let reply = frame.reply { return reply }
    }
    throw MissingResponseError(expected: "reply \(requestID)")
  }
}

/// A connection that never sends any data.
package final class IdleSocket {
  private let socket: Socket

  package init(to address: String) throws {
    socket = try Socket.connecting(to: try #require(SocketAddress(address)))
  }
}
