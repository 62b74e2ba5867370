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

  @Test func nodeServesNestedRequestDespiteSmallDefaultStack() async throws {
    let workspace = try Workspace()
    let address = workspace.address(1)
    try workspace.startNode("--dev --listen \(address) 2> log1", prefix: "ulimit -s 512;")
    try await workspace.waitFor("kvctl put k v --endpoints \(address)")
    let nested =
      String(repeating: "tostring(", count: 110) + "7" + String(repeating: ")", count: 110)
    try workspace.expect(
      """
      exec 3<>/dev/tcp/\(address.replacing(":", with: "/"))
      printf 'EVAL "return \(nested)" 0\\r\\n' >&3
      head -n 2 <&3
      """,
      "$1\r\n7\r\n"
    )
  }

  @Test(.requires(.tls)) func savedClusterUsesTLSFilesInPathWithSpaces() throws {
    let workspace = try Workspace()
    try workspace.expect("kvctl setup --dir 'my files%20' \(workspace.address(1))")
    try workspace.expect("ln -s 'my files%20' roost-setup")
    try workspace.start([1])
    try workspace.expect("kvctl init && kvctl auth status", "as admin")
    try workspace.expect(
      "kvctl cluster add other a:1 --tls-ca $'/line\\nbreak'",
      code: 2,
      "whitespace"
    )
  }
}
