import Foundation
import TestSupport
import Testing

@Suite(.realTime, .hangTimeout) struct TestProcessTests {
  @Test func reapsProcessThatNoTestWaitsFor() async throws {
    let process = try TestProcess("/bin/sh", ["-c", "exit 3"])
    try await eventually { kill(process.id, 0) != 0 }
    #expect(process.waitForExit() == 3)
  }
}
