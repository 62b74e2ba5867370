import Foundation
import TestSupport
import Testing

/// What an operator and a service manager see of `kvd`, beside its errors.
@Suite(.inTurn) struct ServerShellTests {
  private static func kvd(_ words: [String]) throws -> Program.Said {
    try Program.run(Servers.programs + "/kvd", words)
  }

  /// Calls `body` with a file that has this text.
  private static func withFile(_ text: String, _ body: (String) throws -> Void) throws {
    let path = "/tmp/roost-\(UUID().uuidString).conf"
    try text.write(toFile: path, atomically: true, encoding: .utf8)
    defer { try? FileManager.default.removeItem(atPath: path) }
    try body(path)
  }

  private static let options = """
    # node 1 of three
    id = 1
    cluster = 5e1f
    peers = 1=127.0.0.1:1,2=kv-2.example:1,3=127.0.0.1:3   # a name is looked up
    data = /tmp/roost-none
    found

    """

  @Test func aConfigurationIsReadFromAFileAndChecked() throws {
    try Self.withFile(Self.options) { path in
      let sound = try Self.kvd(["--config", path, "--check-config"])
      #expect(sound.code == 0 && sound.output == "the configuration is valid\n")
      let other = try Self.kvd(["--config", path, "--id", "4", "--check-config"])
      #expect(other.code == 78 && other.complaint.contains("not among the peers"))
    }
    try Self.withFile(Self.options + "colour = red\n") { path in
      let unknown = try Self.kvd(["--config", path, "--check-config"])
      #expect(unknown.code == 64 && unknown.complaint.contains("unknown option --colour"))
    }
    let missing = try Self.kvd(["--config", "/tmp/roost-nowhere"])
    #expect(missing.code == 78 && missing.complaint.contains("No such file"))
  }

  @Test func logLinesHaveDatesAndCanBeJSON() throws {
    let text = try Self.kvd(["--id", "0"]).complaint
    #expect(
      text.wholeMatch(of: /\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z error .*\n/) != nil,
      "\(text)"
    )
    let words = [
      "--id", "4", "--cluster", "1", "--peers", "1=127.0.0.1:1", "--data", "/tmp/\"none",
    ]
    let json = try Self.kvd(words + ["--log", "json"]).complaint
    let line = try JSONDecoder().decode([String: String].self, from: Data(json.utf8))
    #expect(line["level"] == "error" && line["text"]?.contains("not among the peers") == true)
    let time = try #require(line["time"])
    #expect(
      abs(
        try Date(
          time,
          strategy: .iso8601.year().month().day().time(includingFractionalSeconds: true)
        ).timeIntervalSinceNow
      ) < 60
    )
  }

  /// systemd starts what depends on a node once it serves.
  @Test(.timeLimit(.minutes(5)))
  func aServiceManagerIsToldOfStartAndStop() async throws {
    let folder = "/tmp/roost-\(UUID().uuidString.prefix(8))"
    try FileManager.default.createDirectory(atPath: folder, withIntermediateDirectories: true)
    defer { try? FileManager.default.removeItem(atPath: folder) }
    let manager = try DatagramSocket(at: folder + "/notify")
    let options = [
      "--id", "1", "--cluster", "1", "--peers", "1=unix:\(folder)/s", "--data", "\(folder)/d",
      "--found",
    ]
    let process = try Program(
      Servers.programs + "/kvd",
      options,
      environment: ["NOTIFY_SOCKET": folder + "/notify"]
    )
    defer { process.signal(SIGTERM) }
    try manager.wait(for: "READY=1")
    process.signal(SIGTERM)
    try manager.wait(for: "STOPPING=1")
    #expect(process.end() == 0)
  }
}

/// A socket that takes messages, as a service manager has it.
private final class DatagramSocket {
  private let descriptor: Int32

  init(at path: String) throws {
    descriptor = socket(AF_UNIX, Int32(SOCK_DGRAM.rawValue), 0)
    var address = sockaddr_un()
    address.sun_family = sa_family_t(AF_UNIX)
    let length = socklen_t(MemoryLayout<sockaddr_un>.size)
    // SAFETY: the path fits, and a sockaddr_un may be seen as a sockaddr.
    unsafe withUnsafeMutableBytes(of: &address.sun_path) { space in
      for (place, byte) in path.utf8.enumerated() { unsafe space[place] = byte }
    }
    let result = unsafe withUnsafePointer(to: &address) { pointer in
      unsafe pointer.withMemoryRebound(to: sockaddr.self, capacity: 1) {
        unsafe bind(descriptor, $0, length)
      }
    }
    try #require(result == 0)
    var patience = timeval(tv_sec: 30, tv_usec: 0)
    let size = socklen_t(MemoryLayout<timeval>.size)
    // SAFETY: the call reads the struct.
    _ = unsafe setsockopt(descriptor, SOL_SOCKET, SO_RCVTIMEO, &patience, size)
  }

  deinit { close(descriptor) }

  func wait(for text: String) throws {
    var buffer = [UInt8](repeating: 0, count: 4096)
    while true {
      // SAFETY: the call fills at most the buffer.
      let count = unsafe recv(descriptor, &buffer, buffer.count, 0)
      try #require(count > 0, "\(text) was not said within 30 s")
      if String(decoding: buffer[..<count], as: UTF8.self) == text { return }
    }
  }
}
