import RoostHTTP
import RoostBase
import RoostClient
import RoostNode
import RoostPlatform
import RoostWire
import Foundation
import TestSupport
import Testing

/// Tests that malformed, oversized, or missing input affects only the offending connection.
@Suite(.realTime, .hangTimeout) struct HostilePeerTests {
  /// Runs `body` with a temporary node, checking that the node serves requests before and after.
  private static func withNode(
    _ configure: (inout NodeConfiguration) -> Void = { _ in },
    _ body: (ClusterNode) async throws -> Void
  ) async throws {
    try await withSingleNode(configure) { node in
      try await expectResponsive(node)
      try await body(node)
      try await expectResponsive(node)
    }
  }

  private static func expectResponsive(_ node: ClusterNode) async throws {
    let cluster = try ClusterClient(.patient([node.address]))
    try await cluster.put([1], [2])
    let entry = try await cluster.get([1])
    #expect(entry?.value == [2])
    await cluster.close()
  }

  /// Sends `bytes` and reads until the node closes the connection or `limit` bytes arrive.
  ///
  /// Returns the received bytes, or `nil` on timeout.
  private static func exchange(
    _ bytes: [UInt8],
    to node: ClusterNode,
    until limit: Int = .max
  ) throws -> [UInt8]? {
    let address = try #require(SocketAddress(node.address))
    let socket = try Socket.connecting(to: address)
    let deadline = ContinuousClock.now + patience
    var sent = 0
    var received: [UInt8] = []
    var buffer = [UInt8](repeating: 0, count: 1 << 16)
    while ContinuousClock.now < deadline {
      do throws(SystemError) {
        if sent < bytes.count { sent += try socket.send(bytes, from: sent) }
        switch try socket.receive(into: &buffer) {
        case .bytes(let count):
          received += buffer[..<count]
          if received.count >= limit { return received }
        case .endOfStream: return received
        case .wouldBlock: usleep(1000)
        }
      } catch  where error.isNotConnectedYet {
        usleep(1000)
      } catch {
        // The connection was reset because the node closed it with data in flight.
        return received
      }
    }
    return nil
  }

  private static let hello = Hello(role: .client, cluster: .zero).encoded()

  private static func frame(_ kind: FrameKind, _ body: [UInt8]) -> [UInt8] {
    var bytes: [UInt8] = []
    bytes.appendFrame(kind, correlationID: 1) { $0 += body }
    return bytes
  }

  // Invariants: I2.
  @Test func invalidHandshakeClosesConnection() async throws {
    try await Self.withNode { node in
      for bytes in [Array("!HELP\r\n".utf8), [0x89, 0x52, 0], [0], [0x16, 3, 1]] {
        let response = try Self.exchange(bytes, to: node)
        #expect(response == [], "\(bytes)")
      }
      var corrupted = Self.hello
      corrupted[20] ^= 1
      let response = try Self.exchange(corrupted, to: node)
      #expect(response == [])
    }
  }

  private static let metricsRequest = Array(
    "GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n".utf8
  )

  @Test func embeddedNodeServesOnlyNativeProtocolByDefault() async throws {
    let otherRequests = ["PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", "*1\r\n$4\r\nPING\r\n"].map {
      Array($0.utf8)
    }
    try await Self.withNode { node in
      for request in [Self.metricsRequest] + otherRequests {
        let response = try Self.exchange(request, to: node)
        #expect(response == [])
      }
    }
  }

  @Test func httpFrontendServesMetrics() async throws {
    try await Self.withNode {
      $0.frontends = [.http()]
    } _: { node in
      let bytes = try #require(try Self.exchange(Self.metricsRequest, to: node))
      let response = String(decoding: bytes, as: UTF8.self)
      #expect(response.hasPrefix("HTTP/1.1 200") && response.contains("# TYPE roost_"))
    }
  }

  // Invariants: B14.
  @Test func rejectsHandshakeWithWrongClusterOrMemberID() async throws {
    try await Self.withNode { node in
      let handshakes: [(Hello, HandshakeResult)] = [
        (Hello(role: .client, cluster: ClusterID(9)), .otherCluster),
        (Hello(role: .client, cluster: .zero, receiver: NodeID(2)), .otherMember),
        (Hello(role: .member, cluster: ClusterID(0xC1), sender: NodeID(7)), .unknownMember),
      ]
      for (hello, verdict) in handshakes {
        let response = try #require(try Self.exchange(hello.encoded(), to: node))
        let reply = try HelloReply(decodingAll: response)
        #expect(reply.result == verdict)
      }
    }
  }

  @Test func invalidFrameClosesConnection() async throws {
    try await Self.withNode { node in
      var corrupted = Self.frame(.status, [])
      corrupted[0] ^= 1
      var oversized = Self.frame(.request, [])
      oversized.overwrite(at: 4, littleEndian: UInt32.max)
      let frames = [
        corrupted, oversized, Self.frame(.consensus, [1, 2, 3]), Self.frame(.forward, []),
        Self.frame(.reply, []), Self.frame(.status, [1]),
      ]
      for bytes in frames {
        let response = try Self.exchange(Self.hello + bytes, to: node)
        #expect(response?.count == HelloReply.byteCount, "expected only the handshake reply")
      }
    }
  }

  // Invariants: I2.
  @Test func malformedBodyInValidFrameReturnsError() async throws {
    try await Self.withNode { node in
      let malformed = Failure(.malformed).encoded()
      let byteCount = HelloReply.byteCount + FrameHeader.byteCount + malformed.count
      for (kind, body) in [(FrameKind.query, [UInt8]()), (.query, [9]), (.query, [0, 255])] {
        let bytes = Self.hello + Self.frame(kind, body)
        let response = try #require(try Self.exchange(bytes, to: node, until: byteCount))
        #expect([UInt8](response.suffix(malformed.count)) == malformed, "\(body)")
      }
      let request = Self.frame(.request, [1, 2, 3])
      let response = try #require(
        try Self.exchange(Self.hello + request, to: node, until: byteCount)
      )
      #expect([UInt8](response.suffix(malformed.count)) == malformed)
    }
  }

  /// Writing replies to a disconnected client must not terminate the process.
  // Invariants: H3.
  @Test func survivesClientDisconnectWithPendingReplies() async throws {
    try await Self.withNode { node in
      for _ in 0..<scaled(5, full: 20) {
        let client = try WireClient(to: node.address)
        for _ in 0..<200 { try client.sendFrame(.status, []) }
      }
      try await WireClient(to: node.address).waitForStatus { $0[.connections] == 1 }
    }
  }

  // Invariants: I2.
  @Test(.timed) func closesConnectionAfterHandshakeTimeout() async throws {
    try await Self.withNode {
      $0.limits.handshakeTimeout = .milliseconds(500)
    } _: { node in
      let silent = try Self.exchange([], to: node)
      #expect(silent == [])
      let slow = try Self.exchange([UInt8](Self.hello.prefix(20)), to: node)
      #expect(slow == [])
    }
  }

  // Invariants: H6, I2.
  @Test func rejectsClientsOverConnectionLimit() async throws {
    try await Self.withNode {
      $0.limits.maxConnections = 2
    } _: { node in
      var accepted: [WireClient] = []
      // Retry, because earlier connections may not have closed yet.
      try await eventually {
        let client = try WireClient(to: node.address)
        if client.hello.result == .accepted { accepted.append(client) }
        return accepted.count == 2
      }
      let response = try #require(try Self.exchange(Self.hello, to: node))
      let reply = try HelloReply(decodingAll: response)
      #expect(reply.result == .busy)
      accepted.removeLast()
      try await accepted[0].waitForStatus { $0[.connections] == 1 }
    }
  }
}
