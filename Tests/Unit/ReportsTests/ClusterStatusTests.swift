import RoostBase
import RoostReports
import RoostWire
import TestSupport
import Testing

/// Tests cluster status encoding and the health summary derived from it.
@Suite struct ClusterStatusTests {
  /// Returns the status of a `count`-node cluster in which only the `reachable` nodes respond.
  private static func cluster(
    _ reachable: [UInt64],
    of count: UInt64 = 3,
    leader: UInt64? = 2,
    matched: [UInt64: UInt64] = [:]
  ) -> ClusterStatus {
    let nodes = reachable.map { id in
      var status = NodeStatus()
      status.node = NodeID(id)
      status.term = Term(8)
      status.lastIndex = LogIndex(100_000)
      status.applied = LogIndex(100_000)
      status.role = id == leader ? .leader : .follower
      status.nanosecondsSinceContact = leader == nil ? 4_200_000_000 : 1
      status.members = (1...count).map { member in
        var summary = MemberSummary(
          id: NodeID(member),
          isVoter: true,
          address: "",
          matchIndex: LogIndex(matched[member] ?? 100_000)
        )
        if reachable.contains(member) { summary.nanosecondsSinceContact = 1 }
        return summary
      }
      return status
    }
    return ClusterStatus(responder: NodeID(reachable[0]), nodes: nodes)
  }

  @Test func clusterStatusRoundTrips() {
    EncodingChecks.expectRoundTrip(Self.cluster([1, 3]))
  }

  @Test(arguments: [
    (799, "ok: All three nodes agree. The cluster can lose one of them."),
    (
      800,
      """
      attention: The store uses 80% of its 1000 B quota. Writes that add data are rejected at 100%.
      """
    ),
    (
      1000,
      "attention: The store uses 100% of its 1000 B quota. Writes that add data are rejected."
    ),
  ])
  func verdictWarnsAboutQuota(used: UInt64, expected: String) {
    var nodes = Self.cluster([1, 2, 3]).nodes
    nodes[1][.quotaBytes] = 1000
    nodes[1][.quotaUsedBytes] = used
    let verdict = ClusterVerdict(ClusterStatus(responder: NodeID(1), nodes: nodes))
    #expect("\(verdict.level.rawValue): \(verdict.finding) \(verdict.outlook)" == expected)
  }

  @Test(
    arguments: [
      (0, 0, "An admin set the quota. Delete keys, or reset memory-quota."),
      (2, 5000, "Node 2 sets the quota. Delete keys, or give that node more memory."),
      (2, 1000, "Node 2 sets the quota. Delete keys, or give that node more disk space."),
      (3, 0, "Node 3 sets the quota, and is unreachable. Delete keys, or start or remove it."),
    ] as [(UInt64, UInt64, String)]
  )
  func quotaAdviceNamesMemberThatSetsQuota(member: UInt64, diskQuota: UInt64, advice: String) {
    var nodes = Self.cluster([1, 2]).nodes
    (nodes[1][.quotaBytes], nodes[1][.quotaUsedBytes]) = (1000, 1000)
    (nodes[1][.quotaMember], nodes[1][.supportedDiskQuotaBytes]) = (member, diskQuota)
    let warnings = ClusterStatus(responder: NodeID(1), nodes: nodes).storageWarnings
    #expect(warnings.map(\.advice) == ["Keys take 1000 B, and leases 0 B. " + advice])
  }

  @Test func quotaWarningReportsLeasesAndAdminReserve() {
    var nodes = Self.cluster([1, 2]).nodes
    (nodes[1][.quotaBytes], nodes[1][.quotaUsedBytes]) = (1000, 900)
    (nodes[1][.quotaReserveBytes], nodes[1][.quotaLeaseBytes]) = (125, 800)
    let warning = ClusterStatus(responder: NodeID(1), nodes: nodes).storageWarnings.first
    #expect(warning?.outlook == "Writes that add data are rejected, except those of admins.")
    #expect(warning?.advice.hasPrefix("Keys take 100 B, and leases 800 B.") == true)
    #expect(warning?.cause == .leases)
  }

  @Test func verdictReportsHealthAndFaultTolerance() {
    func verdict(_ cluster: ClusterStatus) -> String {
      let verdict = ClusterVerdict(cluster)
      return "\(verdict.level.rawValue): \(verdict.finding) \(verdict.outlook)"
    }
    #expect(
      verdict(Self.cluster([1, 2, 3]))
        == "ok: All three nodes agree. The cluster can lose one of them."
    )
    #expect(
      verdict(Self.cluster([1, 2, 3, 4, 5], of: 5))
        == "ok: All five nodes agree. The cluster can lose two of them."
    )
    #expect(
      verdict(Self.cluster([2, 3]))
        == "attention: Node 1 is unreachable. If another node fails, writes stop."
    )
    #expect(
      verdict(Self.cluster([1, 2, 3, 4], of: 5))
        == "attention: Node 5 is unreachable. The cluster can lose one more."
    )
    #expect(
      verdict(Self.cluster([1, 2, 3], matched: [3: 1]))
        == "attention: Node 3 is 99,999 entries behind. If another node fails, writes stall until it catches up."
    )
    #expect(
      verdict(Self.cluster([1, 3], leader: nil))
        == "failed: No leader for 4.2 s. Node 2 is unreachable. Writes resume once a leader is elected."
    )
    #expect(
      verdict(Self.cluster([3], leader: nil))
        == "failed: No leader for 4.2 s. Nodes 1 and 2 are unreachable. Writes are rejected until 2 of 3 voters are available."
    )
    #expect(
      verdict(Self.cluster([1], of: 1, leader: 1))
        == "ok: The only node is healthy. There is no fault tolerance."
    )
  }

  @Test func verdictExplainsHowToRecoverWhenAllDisksAreFull() {
    var nodes = Self.cluster([1, 2, 3]).nodes
    for index in nodes.indices { nodes[index][.fault] = UInt64(MemberFault.diskFull.rawValue) }
    let verdict = ClusterVerdict(ClusterStatus(responder: NodeID(1), nodes: nodes))
    #expect(verdict.level == .failed && verdict.outlook.contains("until keys are deleted"))
  }

  @Test(arguments: MemberFault.allCases)
  func voterCountsAsUnavailableWhenLeaderReportsFault(fault: MemberFault) throws {
    var nodes = Self.cluster([1, 2, 3]).nodes
    nodes[1][.leaderNanoseconds] = 5_000_000_000
    nodes[1].members[2].fault = fault
    let encoded = ClusterStatus(responder: NodeID(1), nodes: nodes).encoded()
    let verdict = ClusterVerdict(try ClusterStatus(decodingAll: encoded))
    #expect(verdict.level == .attention && verdict.finding == "Node 3 \(fault.summary).")
    let fix = fault == .lostData ? " Run kvctl member replace 3." : ""
    #expect(verdict.outlook == "If another node fails, writes stop." + fix)
    nodes[0][.fault] = UInt64(fault.rawValue)
    #expect(ClusterVerdict(ClusterStatus(responder: NodeID(1), nodes: nodes)).level == .failed)
  }

  @Test func verdictNamesWipedLearner() {
    var nodes = Self.cluster([1, 2, 3]).nodes
    let learner = MemberSummary(id: NodeID(3), isVoter: false, address: "c", matchIndex: .zero)
    for index in 0..<2 { nodes[index].members[2] = learner }
    nodes[2][.incarnation] = 9
    nodes[2].members = []
    let verdict = ClusterVerdict(ClusterStatus(responder: NodeID(1), nodes: nodes))
    #expect(verdict.level == .attention && verdict.outlook.hasSuffix("kvctl member replace 3."))
  }

  @Test func verdictIdentifiesWipedVoterWhenClusterHasNoLeader() {
    var nodes = Self.cluster([1, 3], leader: nil).nodes
    nodes[1][.incarnation] = 9
    nodes[1].members = []
    let outlook = ClusterVerdict(ClusterStatus(responder: NodeID(1), nodes: nodes)).outlook
    #expect(outlook.hasPrefix("Node 2 is unreachable. Node 3 lost its data and must be replaced."))
  }

  @Test func verdictReportsFaultOfNodeWithoutMembership() {
    var node = NodeStatus()
    node.node = NodeID(3)
    node[.fault] = UInt64(MemberFault.incompleteLog.rawValue)
    let verdict = ClusterVerdict(ClusterStatus(responder: node.node, nodes: [node]))
    #expect(verdict.finding == "Node 3 has an incomplete log.")
    #expect(verdict.outlook.contains("restore its missing files"))
  }

  @Test func verdictListsDivergedNodes() {
    let nodes = Self.cluster([1, 2, 3]).nodes.map { node in
      var node = node
      node[.stateHash] = node.node == NodeID(3) ? 1 : 2
      return node
    }
    let verdict = ClusterVerdict(ClusterStatus(responder: NodeID(1), nodes: nodes))
    #expect(verdict.finding == "Nodes 1, 2 and 3 have diverged.")
  }

  @Test func nodeWithoutStateHashHasNotDiverged() {
    var nodes = Self.cluster([1, 2, 3]).nodes
    (nodes[0][.stateHash], nodes[1][.stateHash]) = (2, 2)
    #expect(ClusterStatus(responder: NodeID(1), nodes: nodes).divergentNodes == [])
  }

  @Test func formatsIntegersDurationsAndSizes() {
    #expect([0, 999, 84_120_331].map(HumanFormat.count) == ["0", "999", "84,120,331"])
    let times: [UInt64] = [407_000, 12_000_000, 4_200_000_000, 41_000_000_000, 86_400_000_000_000]
    #expect(times.map(HumanFormat.time) == ["0.4 ms", "12 ms", "4.2 s", "41 s", "24 h"])
    #expect(
      [91, 1130, 1 << 20, 851_443_712].map(HumanFormat.bytes) == [
        "91 B", "1.1 KB", "1.0 MB", "812 MB",
      ]
    )
  }
}
