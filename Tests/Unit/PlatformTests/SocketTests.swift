import RoostPlatform
import Foundation
import Testing

/// Where a unix socket is to be made something may lie already.
@Suite struct SocketTests {
  private static func withPath(_ body: (String, SocketAddress) throws -> Void) throws {
    // Short, since the path of a unix socket is.
    let path = "/tmp/roost-\(UUID().uuidString.prefix(8))"
    defer { try? FileManager.default.removeItem(atPath: path) }
    try body(path, try #require(SocketAddress("unix:" + path)))
  }

  /// `--listen unix:PATH` removed whatever lay there.
  // Invariants: K15.
  @Test func aFileThatIsNoSocketStays() throws {
    try Self.withPath { path, address in
      try Data("precious".utf8).write(to: URL(filePath: path))
      #expect(throws: SystemError.self) { _ = try Socket.listening(at: address).descriptor.number }
      #expect(try String(contentsOfFile: path, encoding: .utf8) == "precious")
    }
  }

  // Invariants: K15.
  @Test func aSocketThatSomebodyListensAtStays() throws {
    try Self.withPath { _, address in
      let first = try Socket.listening(at: address)
      let error = #expect(throws: SystemError.self) {
        _ = try Socket.listening(at: address).descriptor.number
      }
      #expect(error?.isAddressInUse == true)
      _ = try Socket.connecting(to: address).descriptor.number
      var accepted = 0
      while try first.accept() != nil { accepted += 1 }
      #expect(accepted > 0, "the first one still listens there")
    }
  }

  // Invariants: K15.
  @Test func aSocketThatADeadProcessLeftBehindIsReplaced() throws {
    try Self.withPath { path, address in
      for _ in 0..<2 { _ = try Socket.listening(at: address).descriptor.number }
      #expect(FileManager.default.fileExists(atPath: path))
    }
  }
}
