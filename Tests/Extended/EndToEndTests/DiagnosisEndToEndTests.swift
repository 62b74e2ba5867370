import ClusterSupport
import Foundation
import TestSupport
import Testing

/// Tests what `kvctl status` and `kvctl doctor` say about real nodes after an operator's mistakes.
@Suite(.realTime, .hangTimeout, Security.skipInSecureMode)
struct DiagnosisEndToEndTests {
  @Test(.slow, .requires(.tls)) func namesHostThatIsMissingBeforeInit() async throws {
    let workspace = try Workspace()
    try workspace.expect("kvctl setup \(workspace.addresses([1, 2, 3]))")
    try workspace.start([1, 2])
    try await workspace.waitFor("kvctl doctor", code: 4, "Nodes 1 and 2 are empty and waiting")
    try workspace.expect("kvctl doctor", code: 4, "\(workspace.address(3)): connection refused")
    try workspace.expect("kvctl status | cut -f 3 | xargs", "waiting waiting unreachable")
    // A single node knows which of its peers it can't reach.
    try await workspace.waitFor(
      "kvctl status --endpoints unix:d1/admin.socket | cut -f 3 | xargs",
      "waiting unknown unreachable"
    )
  }

  @Test(.slow, .requires(.tls)) func describesLostQuorumFromSurvivor() async throws {
    let workspace = try Workspace()
    try workspace.createCluster(of: 3)
    try workspace.expect("kvctl get greeting --endpoints unix:d3/admin.socket", "hello")
    try workspace.wipe([1])
    workspace.crash([2])
    try workspace.start([1])
    let status = "kvctl status -o table"
    try await workspace.waitFor(
      status,
      code: 6,
      "Node 1 lost its data and must be replaced. Node 2 is"
    )
    try await workspace.waitFor(status, code: 6, "No leader")
    try workspace.expect(status, code: 6, "\n1 key, ")
    try await workspace.waitFor("kvctl status -o json", code: 6, "Node 2 became unreachable")
    try await workspace.waitFor(
      "kvctl put a b; kvctl status -o json | grep -v '\"errorsPerSecond\":0'",
      #""writesPerSecond":0"#
    )
  }

  @Test(.slow, .requires(.tls)) func reportsFailedReloadAndExpiringCertificates() async throws {
    let workspace = try Workspace()
    try workspace.createCluster(of: 1)
    let key = "roost-setup/\(workspace.files(of: 1))/node.key"
    try workspace.expect("cp \(key) old.key && kvctl setup --renew --days 1 && cp old.key \(key)")
    workspace.reloadCertificates([1])
    try await workspace.waitFor("kvctl doctor", code: 4, "Node 1 failed to reload its TLS files.")
    try workspace.expect("kvctl doctor", code: 4, "This client's certificate or its CA expires in")
  }
}
