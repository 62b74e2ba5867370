import RoostClient
import ClusterSupport
import Foundation
import TestSupport
import Testing

/// Tests disk write failures on a real server.
@Suite(.realTime, .hangTimeout) struct FailingDiskTests {
  @Test(.requires(.immutableFiles)) func nodeExitsOnWriteFailureAndRecoversOnRestart() async throws
  {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let cluster = try servers.client()
    for index in 0..<20 {
      try await cluster.put(Array("key \(index)".utf8), Array("\(index)".utf8))
    }
    let log = servers.directory + "/d1/0000000000000001.log"
    try #require(setImmutable(true, log))
    defer { setImmutable(false, log) }
    let write = Task { try await cluster.put("lost", "lost") }
    try await eventually { !servers.isRunning(1) }
    #expect(servers.waitForExit(of: 1) == 74)
    await cluster.close()
    await #expect(throws: RoostError.self) { try await write.value }
    #expect(servers.log(1).contains("cannot write the log"))
    #expect(setImmutable(false, log))
    try servers.start(1)
    _ = try await servers.leader()
    let newClient = try servers.client()
    for index in 0..<20 {
      let entry = try await newClient.get(Array("key \(index)".utf8))
      #expect(entry?.value == Array("\(index)".utf8))
    }
  }
}
