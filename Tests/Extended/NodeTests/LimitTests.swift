import RoostBase
import RoostNode
import RoostWire
import Foundation
import TestSupport
import Testing

/// Tests that the node keeps serving other clients despite connection floods, slow senders, and
/// slow readers.
///
/// The node must also limit the offending connections and count them in its metrics.
@Suite(.realTime, .hangTimeout) struct LimitTests {
  @Test func evictsPendingHandshakesDuringConnectionFlood() async throws {
    try await withSingleNode {
      $0.limits.maxConnections = 50
    } _: { node in
      var flood: [IdleSocket] = []
      for _ in 0..<300 { flood.append(try IdleSocket(to: node.address)) }
      // A client that sends its handshake promptly is still served.
      let client = try WireClient(to: node.address)
      #expect(client.hello.result == .accepted)
      _ = try client.put("k", [1])
      let status = try client.status()
      #expect(status[.connections] <= 50 && status[.timedOutConnections] >= 240, "\(status.fields)")
      #expect(status[.acceptedConnections] >= 300)
      _ = flood.count
    }
  }

  @Test func closesConnectionAfterFrameTimeout() async throws {
    try await withSingleNode {
      $0.limits.frameTimeout = .milliseconds(200)
    } _: { node in
      let client = try WireClient(to: node.address)
      var frame: [UInt8] = []
      frame.appendFrame(.status, correlationID: 1) { _ in }
      // Sending one byte at a time must not extend the frame timeout.
      for byte in frame.dropLast() {
        guard (try? client.send([byte])) != nil else { break }
        try await Task.sleep(for: .milliseconds(30))
      }
      #expect(try client.next(within: patience) == nil && client.isClosed)
      let idleClient = try WireClient(to: node.address)
      try await Task.sleep(for: .milliseconds(500))
      #expect(
        try idleClient.status()[.timedOutConnections] == 1,
        "an idle client should not time out"
      )
    }
  }

  @Test func countsClosedConnectionsByReason() async throws {
    try await withSingleNode { node in
      var corrupted: [UInt8] = []
      corrupted.appendFrame(.status, correlationID: 1) { _ in }
      corrupted[0] ^= 1
      try WireClient(to: node.address).send(corrupted)
      var oversized: [UInt8] = []
      oversized.appendFrame(.request, correlationID: 1) { _ in }
      oversized.overwrite(at: 4, littleEndian: UInt32.max)
      try WireClient(to: node.address).send(oversized)
      _ = try WireClient(to: node.address, Hello(role: .client, cluster: ClusterID(9)))
      let status = try await WireClient(to: node.address).waitForStatus {
        $0[.protocolErrors] + $0[.oversizedFrames] == 2
      }
      #expect(status[.protocolErrors] == 1 && status[.oversizedFrames] == 1)
      #expect(status[.rejectedHandshakes] == 1 && status[.rejectedAtConnectionLimit] == 0)
    }
  }

  /// The node stops reading from a client that doesn't consume its replies, which bounds memory
  /// use.
  @Test func boundsSendBufferWhenClientStopsReading() async throws {
    try await withSingleNode {
      $0.limits.maxSendBufferBytes = 1 << 20
    } _: { node in
      let writer = try WireClient(to: node.address)
      _ = try writer.put("k", [UInt8](repeating: 1, count: 200_000))
      let stalledReader = try WireClient(to: node.address)
      var query: [UInt8] = [ReadLevel.serializable.rawValue]
      Query.get(Get(key: Array("k".utf8))).encode(into: &query)
      var frames: [UInt8] = []
      for index in 0..<2000 {
        frames.appendFrame(.query, correlationID: UInt64(index)) { $0 += query }
      }
      // The replies would total 400 MB. The node may process all requests from one read before it
      // checks the limit.
      stalledReader.sendWithoutBlocking(frames)
      let status = try await WireClient(to: node.address).waitForStatus {
        $0[.readPauses] + $0[.slowReaders] > 0
      }
      #expect(status[.readPauses] + status[.slowReaders] > 0)
      #expect(status[.sendBufferBytes] < 16 << 20, "\(status[.sendBufferBytes] >> 20) MiB")
      _ = try writer.put("k", [2])
    }
  }
}
