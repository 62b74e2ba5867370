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

  private func diagnose(through id: UInt64, in network: ServerNetwork) throws -> Diagnosis {
    Diagnosis(try ClusterStatus(decodingAll: try network.call(.clusterStatus, [], on: id)))
  }

  /// Makes node 3 forward a put that its leader, node 1, takes seconds to receive.
  private func delayStatusOfLeader(in network: ServerNetwork) throws {
    network.slowLinks[1] = 500
    let put = Put(key: [1], value: Array(repeating: 2, count: 500_000))
    let frame = [UInt8].frame(.request, 1, network.request(.operation(.put(put))).encoded())
    network.write(frame, to: 3, over: try network.connect(to: 3).id)
    try network.run(for: .milliseconds(200))
  }

  @Test func waitsForStatusesOfDistantMembers() throws {
    let network = try ServerNetwork()
    try network.createCluster()
    network.latency = .milliseconds(110)
    try network.run(for: .seconds(15))
    for id: UInt64 in 1...3 {
      let diagnosis = try diagnose(through: id, in: network)
      #expect(diagnosis.problems == [] && diagnosis.cluster.nodes.count == 3)
    }
  }

  @Test(arguments: [false, true]) func reportsLateStatusOfLeader(isFollowerDown: Bool) throws {
    let network = try ServerNetwork()
    try network.createCluster()
    if isFollowerDown { network.stop(2) }
    try delayStatusOfLeader(in: network)
    // Only the first round waits for the leader.
    for _ in 0..<3 {
      let diagnosis = try diagnose(through: 3, in: network)
      #expect(diagnosis.isAvailable && diagnosis.json["leader"]?.unsigned == 1)
      let messages = diagnosis.problems.map(\.message)
      let faults = isFollowerDown ? ["Node 2 is unreachable."] : []
      #expect(messages == faults + ["The status of node 1 is late."])
      try network.run(for: .milliseconds(200))
    }
  }

  /// A member that node 3 has long failed to reach is down, unless the leader would need it.
  @Test(arguments: [[2], [2, 4, 5]] as [[UInt64]])
  func blamesSilentFollowersOnlyIfLateLeaderCanSpareThem(silent: [UInt64]) throws {
    let network = try ServerNetwork(count: 5)
    try network.createCluster()
    network.cutLinks = Set(silent.map { [3, $0] })
    try network.run(for: .seconds(12))
    try delayStatusOfLeader(in: network)
    let diagnosis = try diagnose(through: 3, in: network)
    #expect(diagnosis.isAvailable && diagnosis.cluster.leader == nil)
    #expect(diagnosis.cluster.faultyVoters.map(\.id.rawValue) == (silent == [2] ? [2] : []))
  }

  @Test(arguments: [[1], [2, 4, 5]] as [[UInt64]], [false, true])
  func reportsLossOfLeaderOrMajorityPromptly(victims: [UInt64], freezes: Bool) throws {
    let network = try ServerNetwork(count: 5)
    try network.createCluster()
    for id in victims {
      if freezes { network.frozen.insert(id) } else { network.stop(id) }
    }
    // The leader vouches for a member for 250 ms.
    if victims != [1] { try network.run(for: .milliseconds(250)) }
    let diagnosis = try diagnose(through: 3, in: network)
    #expect(!diagnosis.isAvailable && diagnosis.severity == .critical)
  }
}
