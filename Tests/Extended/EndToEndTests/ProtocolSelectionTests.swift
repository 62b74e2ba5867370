import RoostPlatform
import ClusterSupport
import TestSupport
import Testing

@Suite(.realTime, .hangTimeout) struct ProtocolSelectionTests {
  @Test(arguments: ["native", "http,redis", "http,etcd"])
  func servesOnlyNativeAndListedProtocols(list: String) async throws {
    let servers = try Servers(1, ["--protocols", list])
    defer { servers.shutDown() }
    _ = try await servers.leader()
    #expect(try Kvctl(["put", "k", "v"], endpoints: servers.endpoints).code == 0)

    let address = try #require(SocketAddress(servers.endpoint(1)))
    let redis = try await reply(to: "PING\r\n", from: address)
    let grpc = try await reply(to: "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", from: address)
    let http = try await reply(
      to: "GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n",
      from: address
    )
    #expect((redis != nil) == list.contains("redis"))
    #expect((grpc != nil) == list.contains("etcd"))
    #expect((http != nil) == list.contains("http"))
    // `/version` belongs to the etcd JSON gateway.
    #expect((http?.hasPrefix("HTTP/1.1 200") == true) == (list == "http,etcd"))
    if list == "http,redis" {
      let login = Security.isEnabled ? "Authorization: Bearer \(Security.token)\r\n" : ""
      let post =
        "POST /v3/kv/range HTTP/1.1\r\nHost: localhost\r\n\(login)Content-Length: 0\r\n\r\n"
      #expect(try await reply(to: post, from: address)?.hasPrefix("HTTP/1.1 404") == true)
    }
  }

  /// Returns the start of the reply, or `nil` if the node closes the connection without one.
  private func reply(to request: String, from address: SocketAddress) async throws -> String? {
    let socket = try Socket.connecting(to: address)
    let sent = try socket.send(Array(request.utf8), from: 0)
    try #require(sent == request.utf8.count)
    var buffer = [UInt8](repeating: 0, count: 256)
    while true {
      switch try socket.receive(into: &buffer) {
      case .bytes(let count): return String(decoding: buffer[..<count], as: UTF8.self)
      case .endOfStream: return nil
      case .wouldBlock: try await Task.sleep(for: .milliseconds(5))
      }
    }
  }
}
