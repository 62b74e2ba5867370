import RoostBase
import RoostClient
import RoostNode
import RoostPlatform
import RoostWire
import Foundation
import Synchronization
import TestSupport
import Testing

/// A node that encrypts, and what it says to those who do something else.
@Suite(.inTurn, .enabled(if: Authority.absence == nil, "\(Authority.absence ?? "")"))
struct TLSNodeTests {
  private let authority: Authority

  init() throws { authority = try Authority() }

  /// A node with a certificate, on a free port.
  private func withNode(
    _ change: (inout NodeConfiguration) -> Void = { _ in },
    _ body: (ClusterNode) async throws -> Void
  ) async throws {
    let folder = "/tmp/roost-\(UUID().uuidString.prefix(8))"
    defer { try? FileManager.default.removeItem(atPath: folder) }
    let identity = try authority.identity("node 1", file: "node")
    var configuration = NodeConfiguration.singleNode(in: folder)
    configuration.tls = NodeTLS(
      certificate: identity.certificate,
      key: identity.key,
      authority: authority.certificate
    )
    change(&configuration)
    let node = try await ClusterNode(configuration)
    do {
      try await node.client().put("begun", "yes")
      try await body(node)
      // Whatever was done to it, it still serves.
      try await put(client(of: node, identity))
    } catch {
      await node.stop()
      throw error
    }
    await node.stop()
  }

  private func client(
    of node: ClusterNode,
    _ identity: Authority.Identity? = nil
  ) -> ClientConfiguration {
    var configuration = ClientConfiguration(endpoints: [node.address])
    configuration.failsFast = true
    configuration.tls = ClientTLS(
      authority: authority.certificate,
      certificate: identity?.certificate,
      key: identity?.key
    )
    return configuration
  }

  private func put(_ configuration: ClientConfiguration) async throws {
    _ = try await Cluster.with(configuration) { try await $0.put("greeting", "hello") }
  }

  /// Why a client does not get through.
  private func complaint(_ configuration: ClientConfiguration) async -> String {
    do {
      try await put(configuration)
      return "none"
    } catch {
      return (error as? ClientError)?.endpoints.compactMap(\.failure).first ?? "\(error)"
    }
  }

  /// Says hello over TLS, and answers what the node thinks of it.
  private func greet(
    _ hello: Hello,
    at node: ClusterNode,
    as identity: Authority.Identity?
  ) throws -> HelloVerdict {
    let tls = client(of: node, identity).tls
    let address = try #require(SocketAddress(node.address))
    let channel = try SocketChannel.connecting(
      to: address,
      provedBy: try tls?.certificates().dialing
    )
    let bytes = hello.encoded()
    var (sent, received, buffer) = (0, [UInt8](), [UInt8](repeating: 0, count: 1 << 16))
    let deadline = SystemClock.monotonicNanoseconds() + 10_000_000_000
    while received.count < HelloReply.byteCount, SystemClock.monotonicNanoseconds() < deadline {
      usleep(1000)
      do throws(SystemError) {
        if sent < bytes.count { sent += try channel.send(bytes, from: sent) }
        if case .bytes(let count) = try channel.receive(into: &buffer) {
          received += buffer[..<count]
        }
      } catch {
        guard error.isNotConnectedYet else { throw error }
      }
    }
    return try HelloReply(decodingAll: received).verdict
  }

  @Test(.timeLimit(.minutes(5)))
  func clientsAreServedAndLongValuesPass() async throws {
    try await withNode { node in
      let cluster = try Cluster(client(of: node))
      // Many records, and more than a read takes.
      let long = repeatElement([UInt8](0..<250), count: 4800).flatMap { $0 }
      try await cluster.put("long", long)
      let found = try await cluster.get("long", as: [UInt8].self)
      #expect(found?.value == long)
      try await cluster.withLock("one") { grant in
        try await cluster.put("greeting", "bye", under: grant)
      }
      await cluster.close()
    }
  }

  @Test(.timeLimit(.minutes(5)))
  func onlyAMembersCertificateGreetsAsAMember() async throws {
    try await withNode { node in
      let member = Hello(
        role: .member,
        cluster: ClusterID(0xC1),
        sender: NodeID(2),
        receiver: NodeID(1)
      )
      let user = try authority.identity("billing", uses: "clientAuth")
      #expect(try greet(member, at: node, as: user) == .wrongCertificate)
      #expect(try greet(member, at: node, as: nil) == .wrongCertificate)
      // This one may be a member's, and no such member is known.
      let other = try authority.identity("node 2")
      #expect(try greet(member, at: node, as: other) == .unknownMember)
      #expect(try greet(Hello(role: .client, cluster: .zero), at: node, as: user) == .accepted)
    }
  }

  @Test(.timeLimit(.minutes(5)))
  func eachMistakeIsTold() async throws {
    try await withNode {
      $0.tls?.clientsNeedCertificate = true
    } _: { node in
      let user = try authority.identity("billing")
      #expect(await complaint(client(of: node, user)) == "none")
      #expect(
        await complaint(client(of: node))
          == "it wants a certificate: say --tls-certificate and --tls-key"
      )
      var plain = client(of: node)
      plain.tls = nil
      #expect(
        await complaint(plain)
          == "it takes TLS alone: name the authority of its certificate (--tls-ca)"
      )
      var stranger = client(of: node, user)
      // Its folder goes with it.
      let other = try Authority(named: "stranger")
      stranger.tls?.authority = other.certificate
      #expect(
        await complaint(stranger)
          == "its certificate is signed by somebody whom this side does not know ('test authority')"
      )
      var elsewhere = client(of: node, user)
      elsewhere.endpoints = [node.address.replacing("127.0.0.1", with: "localhost")]
      #expect(
        await complaint(elsewhere) == "its certificate is valid for 127.0.0.1, not for localhost"
      )
    }
  }

  @Test(.timeLimit(.minutes(5)))
  func aNodeWithoutTLSIsKnownForIt() async throws {
    try await withLoneNode { node in
      let complaint = await complaint(client(of: node))
      #expect(
        complaint
          == "it ended the connection instead of speaking TLS: give it a certificate, or leave the --tls options out on this side"
      )
    }
  }

  @Test(.timeLimit(.minutes(5)))
  func plainClientsAreServedWhileAClusterChangesOver() async throws {
    try await withNode {
      $0.tls?.acceptsPlain = true
    } _: { node in
      #expect(await complaint(ClientConfiguration(endpoints: [node.address])) == "none")
      #expect(await complaint(client(of: node)) == "none")
    }
  }

  @Test(.timeLimit(.minutes(5)))
  func whoStopsInTheHandshakeIsLeftAlone() async throws {
    try await withNode {
      $0.limits.handshakeTimeout = .seconds(1)
    } _: { node in
      let address = try #require(SocketAddress(node.address))
      let socket = try Socket.connecting(to: address)
      // The head of a record that never comes.
      try await eventually { (try? socket.send([22, 3, 1, 2, 0, 1, 0], from: 0)) == 7 }
      var buffer = [UInt8](repeating: 0, count: 100)
      try await eventually({ try socket.receive(into: &buffer) }) { $0 == .end }
    }
  }

  @Test(.timeLimit(.minutes(5)))
  func aFloodOfHandshakesKeepsNobodyWaiting() async throws {
    try await withNode { node in
      let known = try Cluster(client(of: node))
      try await known.put("count", 0)
      let address = try #require(SocketAddress(node.address))
      let context = try #require(try client(of: node).tls?.certificates().dialing)
      let flood = try (0..<scaled(100, full: 400)).map { _ in
        try SocketChannel.connecting(to: address, provedBy: context)
      }
      usleep(100_000)
      for channel in flood { _ = try? channel.send([], from: 0) }
      var longest = Duration.zero
      for number in 1...20 {
        let start = ContinuousClock.now
        try await known.put("count", number)
        longest = max(longest, ContinuousClock.now - start)
      }
      // 400 handshakes at once would be half a second, and much more on a busy machine.
      #expect(longest < .seconds(2))
      withExtendedLifetime(flood) {}
      await known.close()
    }
  }

  @Test(.timeLimit(.minutes(5)))
  func newCertificatesNeedNoRestart() async throws {
    let lines = Lines()
    try await withNode {
      $0.log = { lines.add("\($0): \($1)") }
    } _: { node in
      let old = try Cluster(client(of: node))
      try await old.put("greeting", "hello")
      // Half of the new ones are there: the old ones stay, and a line says why.
      let kept = try Data(contentsOf: URL(filePath: authority.folder + "/node.key"))
      _ = try authority.identity("node 1", days: 5, file: "node")
      let new = try Data(contentsOf: URL(filePath: authority.folder + "/node.key"))
      try kept.write(to: URL(filePath: authority.folder + "/node.key"))
      await node.refreshCertificates()
      #expect(
        lines.contains("the new certificates can't be used, so the old ones stay: the key in")
      )
      #expect(await complaint(client(of: node)) == "none")
      try new.write(to: URL(filePath: authority.folder + "/node.key"))
      await node.refreshCertificates()
      #expect(lines.contains("info: new certificates are in use, until 20"))
      #expect(lines.contains("warning: this node's certificate ends on 20"))
      #expect(await complaint(client(of: node)) == "none")
      try await old.put("greeting", "still here")
      await old.close()
    }
  }

  @Test func certificatesThatOthersWouldRefuseAreRefusedAtTheStart() async throws {
    let elsewhere = try authority.identity("node", hosts: ["IP:10.0.4.12"])
    var configuration = NodeConfiguration(
      id: 1,
      cluster: 0xC1,
      peers: [1: "127.0.0.1:0"],
      dataDirectory: "/tmp/roost-never-made"
    )
    configuration.tls = NodeTLS(
      certificate: elsewhere.certificate,
      key: elsewhere.key,
      authority: authority.certificate
    )
    let error = #expect(throws: NodeError.self) { try configuration.check() }
    #expect(
      error?.description
        == "other members would refuse \(elsewhere.certificate): it is valid for 10.0.4.12, and this member's address is 127.0.0.1"
    )
  }
}

/// What a node has logged.
private final class Lines: Sendable {
  private let lines = Mutex<[String]>([])

  func add(_ line: String) { lines.withLock { $0.append(line) } }
  func contains(_ words: String) -> Bool { lines.withLock { $0.contains { $0.contains(words) } } }
}
