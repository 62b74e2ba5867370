import RoostPlatform
import Foundation
import Testing

/// Tests listening on a Unix socket path that already exists, and the options of sockets.
@Suite struct SocketTests {
  private static func withPath(_ body: (String, SocketAddress) throws -> Void) throws {
    // Keep the path short enough to fit in `sun_path`.
    let path = "/tmp/roost-\(UUID().uuidString.prefix(8))"
    defer { try? FileManager.default.removeItem(atPath: path) }
    try body(path, try #require(SocketAddress("unix:" + path)))
  }

  /// Regression test: `--listen unix:PATH` deleted any existing file at that path.
  // Invariants: K15.
  @Test func listenDoesNotDeleteRegularFile() throws {
    try Self.withPath { path, address in
      try Data("precious".utf8).write(to: URL(filePath: path))
      #expect(throws: SystemError.self) {
        _ = try Socket.listening(at: address).descriptor.rawValue
      }
      #expect(try String(contentsOfFile: path, encoding: .utf8) == "precious")
    }
  }

  // Invariants: K15.
  @Test func listenDoesNotReplaceActiveSocket() throws {
    try Self.withPath { _, address in
      let listener = try Socket.listening(at: address)
      let error = #expect(throws: SystemError.self) {
        _ = try Socket.listening(at: address).descriptor.rawValue
      }
      #expect(error?.isAddressInUse == true)
      _ = try Socket.connecting(to: address).descriptor.rawValue
      var accepted = 0
      while try listener.accept() != nil { accepted += 1 }
      #expect(accepted > 0, "the original listener must still accept connections")
    }
  }

  // Invariants: K15.
  @Test func listenReplacesStaleSocket() throws {
    try Self.withPath { path, address in
      for _ in 0..<2 { _ = try Socket.listening(at: address).descriptor.rawValue }
      #expect(FileManager.default.fileExists(atPath: path))
    }
  }

  @Test func pollerDistinguishesResetFromClose() throws {
    let listener = try Socket.listening(at: try #require(SocketAddress("127.0.0.1:0")))
    let address = try #require(SocketAddress("127.0.0.1:\(try listener.localPort())"))
    let client = try Socket.connecting(to: address)
    var accepted = try listener.accept()
    while accepted == nil { accepted = try listener.accept() }
    guard let server = accepted.take() else { return }
    let poller = try Poller()
    try poller.register(server.descriptor.rawValue, token: 1)
    _ = consume client
    #expect(poller.wait(atMost: 60_000_000_000) == 1 && poller[0].isBroken && !poller[0].hasFailed)
    // The client's kernel answers with a reset.
    _ = try server.send([1], from: 0)
    let deadline = ContinuousClock.now + .seconds(60)
    while poller.wait(atMost: 0) == 1, !poller[0].hasFailed, ContinuousClock.now < deadline {}
    #expect(poller[0].hasFailed)
    _ = consume server
  }

  #if os(Linux)
  @Test func kernelBuffersLittleForClientThatDoesNotRead() throws {
    let listener = try Socket.listening(at: try #require(SocketAddress("127.0.0.1:0")))
    let port = try listener.localPort()
    let client = try Socket.connecting(to: try #require(SocketAddress("127.0.0.1:\(port)")))
    var byteCount = 0
    while byteCount == 0 {
      guard let server = try listener.accept() else { continue }
      let bytes = [UInt8](repeating: 0, count: 1 << 20)
      for _ in 0..<8 { byteCount += try server.send(bytes, from: 0) }
    }
    // This includes the client's receive buffer.
    #expect(byteCount < 1 << 20)
    _ = consume client
  }
  #endif
}
