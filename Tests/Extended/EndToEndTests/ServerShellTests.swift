import ClusterSupport
import Foundation
import TestSupport
import Testing

/// Tests `kvd` configuration files, log formats, and service manager notifications.
@Suite(.realTime, .hangTimeout) struct ServerShellTests {
  private static func kvd(_ arguments: [String]) throws -> TestProcess.RunResult {
    try TestProcess.run(Servers.binaryDirectory + "/kvd", arguments)
  }

  /// Calls `body` with the path of a temporary file that contains `text`.
  private static func withFile(_ text: String, _ body: (String) throws -> Void) throws {
    let path = "/tmp/roost-\(UUID().uuidString).conf"
    try text.write(toFile: path, atomically: true, encoding: .utf8)
    defer { try? FileManager.default.removeItem(atPath: path) }
    try body(path)
  }

  private static let configurationText = """
    # node 1 of three
    id = 1
    cluster = 5e1f
    peers = 1=127.0.0.1:1,2=kv-2.example:1,3=127.0.0.1:3   # a name is looked up
    data-dir = /tmp/roost-none
    bootstrap

    """

  @Test func loadsAndValidatesConfigurationFile() throws {
    try Self.withFile(Self.configurationText) { path in
      let valid = try Self.kvd(["--config", path, "--check-config"])
      #expect(valid.code == 0 && valid.output == "the configuration is valid\n")
      let overridden = try Self.kvd(["--config", path, "--id", "4", "--check-config"])
      #expect(overridden.code == 78 && overridden.standardError.contains("not among the peers"))
    }
    try Self.withFile(Self.configurationText + "colour = red\n") { path in
      let unknown = try Self.kvd(["--config", path, "--check-config"])
      #expect(unknown.code == 64 && unknown.standardError.contains("unknown option --colour"))
    }
    let missing = try Self.kvd(["--config", "/tmp/roost-nowhere"])
    #expect(missing.code == 78 && missing.standardError.contains("No such file"))
  }

  @Test func textAndJSONLogsIncludeTimestamps() throws {
    let text = try Self.kvd(["--id", "0"]).standardError
    #expect(
      text.wholeMatch(of: /\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z error .*\n/) != nil,
      "\(text)"
    )
    let arguments = [
      "--id", "4", "--cluster-id", "1", "--peers", "1=127.0.0.1:1", "--data-dir", "/tmp/\"none",
    ]
    let json = try Self.kvd(arguments + ["--log-format", "json"]).standardError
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

  /// systemd waits for `READY=1` before starting units that depend on the node.
  @Test func notifiesSystemdOfStartupAndShutdown() async throws {
    let directory = "/tmp/roost-\(UUID().uuidString.prefix(8))"
    try FileManager.default.createDirectory(atPath: directory, withIntermediateDirectories: true)
    defer { try? FileManager.default.removeItem(atPath: directory) }
    let notifySocket = try DatagramSocket(at: directory + "/notify")
    let options = [
      "--id", "1", "--cluster-id", "1", "--peers", "1=unix:\(directory)/s", "--data-dir",
      "\(directory)/d",
      "--bootstrap",
    ]
    let process = try TestProcess(
      Servers.binaryDirectory + "/kvd",
      options,
      environment: ["NOTIFY_SOCKET": directory + "/notify"]
    )
    defer { process.signal(SIGTERM) }
    try notifySocket.wait(for: "READY=1")
    // `systemctl reload` must not stop a node that has no certificates to reload.
    process.signal(SIGHUP)
    process.signal(SIGTERM)
    try notifySocket.wait(for: "STOPPING=1")
    #expect(process.waitForExit() == 0)
  }
}

/// A Unix datagram socket that stands in for systemd's notification socket.
private final class DatagramSocket {
  private let descriptor: Int32

  init(at path: String) throws {
    descriptor = socket(AF_UNIX, Int32(SOCK_DGRAM.rawValue), 0)
    var address = sockaddr_un()
    address.sun_family = sa_family_t(AF_UNIX)
    let length = socklen_t(MemoryLayout<sockaddr_un>.size)
    // SAFETY: The path fits in `sun_path`, and a `sockaddr_un` can be rebound to `sockaddr`.
    unsafe withUnsafeMutableBytes(of: &address.sun_path) { buffer in
      for (index, byte) in path.utf8.enumerated() { unsafe buffer[index] = byte }
    }
    let result = unsafe withUnsafePointer(to: &address) { pointer in
      unsafe pointer.withMemoryRebound(to: sockaddr.self, capacity: 1) {
        unsafe bind(descriptor, $0, length)
      }
    }
    try #require(result == 0)
    var timeout = timeval(tv_sec: Int(patience.components.seconds), tv_usec: 0)
    let size = socklen_t(MemoryLayout<timeval>.size)
    // SAFETY: `setsockopt` reads only `size` bytes of the struct, during the call.
    _ = unsafe setsockopt(descriptor, SOL_SOCKET, SO_RCVTIMEO, &timeout, size)
  }

  deinit { close(descriptor) }

  func wait(for text: String) throws {
    var buffer = [UInt8](repeating: 0, count: 4096)
    while true {
      // SAFETY: `recv` writes at most `buffer.count` bytes.
      let count = unsafe recv(descriptor, &buffer, buffer.count, 0)
      try #require(count > 0, "timed out waiting for \(text)")
      if String(decoding: buffer[..<count], as: UTF8.self) == text { return }
    }
  }
}
