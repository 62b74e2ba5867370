import RoostClient
import Foundation
import TestSupport
import Testing

/// Tests disk write failures on a real server, if the test process has the privileges to cause
/// them.
@Suite(.realTime) struct FailingDiskTests {
  /// Clears or sets a file's immutable attribute and returns whether that succeeded.
  ///
  /// Writes to an immutable file fail even through open descriptors, which simulates a disk
  /// failure.
  private static func setMutable(_ isMutable: Bool, _ path: String) -> Bool {
    let arguments = [isMutable ? "-i" : "+i", path]
    return (try? TestProcess("/usr/bin/chattr", arguments))?.waitForExit() == 0
  }

  @Test(.timeLimit(.minutes(2)))
  func nodeExitsOnWriteFailureAndRecoversOnRestart() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let cluster = try servers.client()
    for index in 0..<20 {
      try await cluster.put(Array("key \(index)".utf8), Array("\(index)".utf8))
    }
    let log = servers.directory + "/d1/0000000000000001.log"
    guard Self.setMutable(false, log) else { return print("skipped: chattr +i is unavailable") }
    defer { _ = Self.setMutable(true, log) }
    await #expect(throws: (any Error).self) {
      try await servers.client(timeout: .seconds(2)).put(Array("lost".utf8), Array("lost".utf8))
    }
    #expect(servers.waitForExit(of: 1) == 74)
    #expect(servers.log(1).contains("cannot write the log"))
    #expect(Self.setMutable(true, log))
    try servers.start(1)
    _ = try await servers.leader()
    let newClient = try servers.client()
    for index in 0..<20 {
      let entry = try await newClient.get(Array("key \(index)".utf8))
      #expect(entry?.value == Array("\(index)".utf8))
    }
  }
}
