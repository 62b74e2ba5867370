import RoostBase
import RoostReplica
import RoostReports
import RoostWire
@testable import RoostServer
import Testing

@Suite struct ServerDiagnosisTests {
  @Test(arguments: [(true, false), (false, false), (false, true)])
  func diagnosesUnprotectedNetworkAddress(isLoopback: Bool, hasUsers: Bool) throws {
    var node = try SingleNode {
      $0.listenAddress = "host:7401"
      $0.isLoopback = { $0 != "host:7401" || isLoopback }
    }
    if hasUsers { try node.run(.user(.setAuthEnabled(true, initialAdmin: Credential(token: "a")))) }
    let cluster = ClusterStatus(responder: NodeID(1), nodes: [node.driver.server.status()])
    let codes = Diagnosis(cluster).problems.map(\.code)
    #expect(codes.contains(.plaintextClients) == !isLoopback)
    #expect(codes.contains(.anonymousClients) == (!isLoopback && !hasUsers))
  }
}
