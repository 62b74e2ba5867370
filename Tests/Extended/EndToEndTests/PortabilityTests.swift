import ClusterSupport
import Foundation
import Synchronization
import TestSupport
import Testing

/// Runs `kvd` and `kvctl` under conditions that they meet on other systems.
@Suite(.realTime, .hangTimeout, Security.skipInSecureMode) struct PortabilityTests {
  @Test func nodeRunsWithoutAdminSocketIfChmodFails() async throws {
    let workspace = try Workspace()
    let directory = workspace.directory
    let arguments = ["--dev", "--data-dir", "\(directory)/d1", "--listen", "unix:\(directory)/n1"]
    let started = Mutex<TestProcess?>(nil)
    try withoutChmod {
      let kvd = Servers.binaryDirectory + "/kvd"
      let node = try? TestProcess(kvd, arguments, standardError: .file("\(directory)/log1"))
      started.withLock { $0 = node }
    }
    let node = try #require(started.withLock { $0 })
    defer {
      node.signal(SIGKILL)
      node.waitForExit()
    }
    try await workspace.waitFor("cat log1", "admin.socket")
    try workspace.expect("cat log1", "admin socket disabled")
    try await workspace.waitFor("kvctl put k v --endpoints unix:n1")
    try workspace.expect("test ! -e d1/admin.socket")
  }
}
