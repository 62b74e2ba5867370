import Foundation
import RoostBase
import RoostReports
import RoostWire
import TestSupport
import Testing

/// Tests cluster status encoding and the diagnosis derived from it.
@Suite struct DiagnosisTests {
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
      status[.leaderChanges] = 1
      status[.leaderNanoseconds] = 5_000_000_000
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

  /// Returns the diagnosis of a cluster after a change to the statuses of its nodes.
  private static func diagnose(
    _ cluster: ClusterStatus = cluster([1, 2, 3]),
    after change: (inout [NodeStatus]) -> Void
  ) -> Diagnosis {
    var nodes = cluster.nodes
    change(&nodes)
    return Diagnosis(ClusterStatus(responder: cluster.responder, nodes: nodes))
  }

  private static func headline(_ diagnosis: Diagnosis) -> String {
    "\(diagnosis.severity?.rawValue ?? "ok"): \(diagnosis.summary) \(diagnosis.impact)"
  }

  /// Returns the diagnosis of a cluster in which nodes have detected a fault in themselves.
  private static func diagnose(_ fault: MemberFault, on indices: [Int] = [2]) -> Diagnosis {
    diagnose { nodes in for index in indices { nodes[index][.fault] = UInt64(fault.rawValue) } }
  }

  private static func wipe(_ node: inout NodeStatus) {
    node[.incarnation] = 9
    node[.leaderChanges] = 0
    node.members = []
    node.applied = .zero
  }

  /// The failures in FAILURES.md that the cluster handles without an operator, or that end with a
  /// process that is down.
  private static let failuresWithoutOwnProblem: Set = [
    "The leader's process exits", "The leader's host fails or hangs", "The hosts are overloaded",
    "A follower is loading a snapshot from the leader", "A disk returns corrupt data",
    "A data directory is replaced with an older copy", "The last log segment is missing at startup",
    "A client's host vanishes", "The name server is slow or down", "`kvd` crashes",
    "The reader of a node's log stops reading", "A sector of the last log write turns to zeros",
  ]

  /// The other failures, each with its first problem and part of the recommended action.
  private static var failures: [String: (Diagnosis, Problem.Code, action: String)] {
    let isolated = cluster([3], leader: nil)
    let full = diagnose {
      $0[1][.quotaBytes] = 1000
      $0[1][.quotaUsedBytes] = 1000
      $0[1][.quotaMember] = 3
    }
    return [
      "A follower fails": (Diagnosis(cluster([1, 2])), .memberUnreachable, "the node's log"),
      "A majority fails": (Diagnosis(isolated), .noLeader, "Restart the missing voters"),
      "The network is partitioned": (Diagnosis(isolated), .noLeader, "RECOVERY.md"),
      "The leader's disk stalls": (diagnose(.lagging), .memberLagging, "check its disk"),
      "A follower's disk or link can't keep up": (
        diagnose { $0[1].members[2].fault = .lagging }, .memberLagging, "check its disk"
      ),
      "A minority of the disks is full": (diagnose(.diskFull), .memberDiskFull, "enlarge the disk"),
      "A majority of the disks is full": (
        diagnose(.diskFull, on: [0, 1]), .memberDiskFull, "Delete keys"
      ),
      "A voter has less memory or disk space than the others": (full, .quota, "Node 3 sets"),
      "The store reaches its quota": (full, .quota, "Delete keys"),
      "A file is corrupted or removed while its node is running": (
        diagnose { $0[2][.corruptFiles] = 1 }, .corruptFiles, "Keep it running"
      ),
      "A majority is stopped with damaged logs or snapshots": (
        diagnose(cluster([1, 2, 3], leader: nil)) {
          for index in 0..<2 { $0[index][.fault] = UInt64(MemberFault.incompleteLog.rawValue) }
        }, .noLeader, "--salvage"
      ),
      "A member loses entries that it acknowledged to the current leader": (
        diagnose { $0[1].members[2].fault = .incompleteLog }, .memberIncompleteLog, "repairs it"
      ),
      "A snapshot is missing or unreadable at startup": (
        diagnose(.incompleteLog), .memberIncompleteLog, "restore its missing files"
      ),
      "A new member can't load its snapshot": (
        diagnose {
          for index in 0..<3 {
            $0[index].members[2] = MemberSummary(
              id: NodeID(3),
              isVoter: false,
              address: "",
              matchIndex: LogIndex(100_000)
            )
            $0[index].members[2].targetRole = .voter
          }
          $0[1].members[2].fault = .lagging
        }, .memberLagging, "If it doesn't catch up"
      ),
      "A node's state diverges": (
        diagnose { for index in 0..<3 { $0[index][.stateHash] = index == 2 ? 1 : 2 } },
        .diverged, "Preserve their data directories"
      ),
      "An application's state machine traps": (
        diagnose {
          $0[2][.fault] = UInt64(MemberFault.halted.rawValue)
          $0[2][.haltedEntry] = 7
        },
        .memberHalted, "can apply log entry 7"
      ),
      "A data directory is lost": (
        diagnose { wipe(&$0[2]) }, .memberLostData, "kvctl member replace 3"
      ),
      "A node starts with another cluster's data": (
        diagnose(cluster([1, 2])) { $0[0].members[2].fault = .otherCluster },
        .memberOtherCluster, "right data directory"
      ),
    ]
  }

  @Test func diagnosesEveryDocumentedFailure() throws {
    let page = repositoryRoot.appendingPathComponent("Docs/reference/FAILURES.md")
    let rows = try String(contentsOf: page, encoding: .utf8).split(separator: "\n")
      .drop { $0 != "## Failure modes" }.dropFirst().prefix { !$0.hasPrefix("## ") }
      .filter { $0.hasPrefix("|") && !$0.hasPrefix("| Failure |") && !$0.hasPrefix("| --- |") }
    let names = rows.map { String($0.dropFirst(2).prefix { $0 != "|" }.dropLast()) }
    #expect(Set(names) == Self.failuresWithoutOwnProblem.union(Self.failures.keys))
    for (name, (diagnosis, code, action)) in Self.failures {
      let actions = diagnosis.problems.flatMap { [$0.advice, $0.command] }.compactMap(\.self)
      #expect(diagnosis.problems.first?.code == code && diagnosis.severity != nil, "\(name)")
      #expect(actions.contains { $0.contains(action) }, "\(name): \(actions)")
    }
  }

  @Test func givesReasonForEveryUnreachableMember() {
    var nodes = Self.cluster([3], leader: nil).nodes
    nodes[0].members = (1...3).map {
      MemberSummary(id: NodeID($0), isVoter: true, address: "h\($0):1", matchIndex: .zero)
    }
    let cluster = ClusterStatus(responder: NodeID(3), nodes: nodes)
    let problems = Diagnosis(cluster, failures: ["h1:1": "refused", "h2:1": "timed out"]).problems
    #expect(
      problems.dropFirst().map { $0.advice?.prefix { $0 != "." } } == [
        "h1:1: refused", "h2:1: timed out",
      ]
    )
    #expect(problems.last?.command == nil, "nothing shows where the node writes its log")
  }

  @Test func takesSizeOfDataFromSurvivor() {
    let diagnosis = Self.diagnose(Self.cluster([1, 3], leader: nil)) {
      Self.wipe(&$0[0])
      $0[1][.keys] = 2408
    }
    #expect(diagnosis.json["keyCount"]?.unsigned == 2408)
    let restarted = Self.diagnose(Self.cluster([3], leader: nil)) { $0[0][.leaderChanges] = 0 }
    #expect(restarted.json["keyCount"] == nil)
  }

  @Test(
    arguments: [
      ([3], [.nodeRemoved, .partialView]), ([1, 2, 3], [.nodeRemoved, .evenVoterCount]),
    ] as [([UInt64], [Problem.Code])]
  )
  func recognizesRemovedNode(responders: [UInt64], codes: [Problem.Code]) {
    let diagnosis = Self.diagnose(Self.cluster(responders, of: 2)) { _ in }
    #expect(Array(diagnosis.problems.map(\.code).prefix(2)) == codes)
  }

  @Test func doesNotSuggestQuorumRecoveryThroughEmptyNode() {
    let diagnosis = Self.diagnose(Self.cluster([1], leader: nil)) {
      Self.wipe(&$0[0])
      $0[0][.fault] = UInt64(MemberFault.lostData.rawValue)
    }
    #expect(diagnosis.problems.map(\.code) == [.memberLostData, .partialView])
    #expect(diagnosis.mainProblem?.command == "kvctl member replace 1")
  }

  @Test func doesNotSuggestInitThroughEmptyNodeThatHasLeader() {
    let diagnosis = Self.diagnose(Self.cluster([1])) {
      Self.wipe(&$0[0])
      $0[0].leader = NodeID(2)
    }
    #expect(diagnosis.problems.map(\.code) == [.partialView] && diagnosis.severity == .warning)
  }

  @Test func takesElectionFromItsWinner() {
    let diagnosis = Self.diagnose {
      for (index, age) in [(0, 1), (1, 9)] {
        $0[index].historyEvents = [NodeHistoryEvent(.elected, subject: NodeID(2), value: 8)]
        $0[index].historyEvents[0].ageNanoseconds = UInt64(age)
      }
      $0[0].uptimeNanoseconds = 100
    }
    #expect(diagnosis.cluster.historyEvents.map(\.ageNanoseconds) == [9])
  }

  @Test func countsJoiningMemberAsVoter() {
    let diagnosis = Self.diagnose {
      for index in 0..<3 {
        $0[index].members[2] = MemberSummary(
          id: NodeID(3),
          isVoter: false,
          address: "",
          matchIndex: LogIndex(100_000)
        )
        $0[index].members[2].targetRole = .voter
      }
    }
    #expect(diagnosis.problems == [])
    #expect(Diagnosis(Self.cluster([1, 2], of: 2)).problems.map(\.code) == [.evenVoterCount])
  }

  @Test func clusterStatusRoundTrips() {
    EncodingChecks.expectRoundTrip(Self.cluster([1, 3]))
  }

  @Test(arguments: [
    (799, "ok: All three nodes agree. The cluster can lose one of them."),
    (
      800,
      """
      warning: The store uses 80% of its 1000 B quota. Writes that add data are rejected at 100%.
      """
    ),
    (
      1000,
      "warning: The store uses 100% of its 1000 B quota. Writes that add data are rejected."
    ),
  ])
  func warnsAboutQuota(used: UInt64, expected: String) {
    var nodes = Self.cluster([1, 2, 3]).nodes
    nodes[1][.quotaBytes] = 1000
    nodes[1][.quotaUsedBytes] = used
    #expect(Self.headline(Diagnosis(ClusterStatus(responder: NodeID(1), nodes: nodes))) == expected)
  }

  @Test(
    arguments: [
      (0, 0, "An admin set the quota. Delete keys, or reset storage-quota."),
      (2, 5000, "Node 2 sets the quota. Delete keys, or give that node more memory."),
      (2, 1000, "Node 2 sets the quota. Delete keys, or give that node more disk space."),
      (3, 0, "Node 3 sets the quota, and is unreachable. Delete keys, or start or remove it."),
    ] as [(UInt64, UInt64, String)]
  )
  func quotaAdviceNamesMemberThatSetsQuota(member: UInt64, diskQuota: UInt64, advice: String) {
    var nodes = Self.cluster([1, 2]).nodes
    nodes[1][.quotaBytes] = 1000
    nodes[1][.quotaUsedBytes] = 1000
    nodes[1][.quotaMember] = member
    nodes[1][.supportedDiskQuotaBytes] = diskQuota
    let problem = Diagnosis(ClusterStatus(responder: NodeID(1), nodes: nodes)).problems.last
    #expect(problem?.advice?.hasPrefix("Keys take 1000 B, and leases 0 B. " + advice) == true)
  }

  @Test func quotaWarningReportsLeasesAndAdminReserve() {
    var nodes = Self.cluster([1, 2]).nodes
    nodes[1][.quotaBytes] = 1000
    nodes[1][.quotaUsedBytes] = 900
    nodes[1][.quotaReserveBytes] = 125
    nodes[1][.quotaLeaseBytes] = 800
    let warning = Diagnosis(ClusterStatus(responder: NodeID(1), nodes: nodes)).problems.last
    #expect(warning?.impact == "Writes that add data are rejected, except those of admins.")
    #expect(warning?.advice?.hasPrefix("Keys take 100 B, and leases 800 B.") == true)
    #expect(warning?.command == "kvctl lease list")
  }

  @Test func reportsHealthAndFaultTolerance() {
    func headline(_ cluster: ClusterStatus) -> String { Self.headline(Diagnosis(cluster)) }
    #expect(
      headline(Self.cluster([1, 2, 3]))
        == "ok: All three nodes agree. The cluster can lose one of them."
    )
    #expect(
      headline(Self.cluster([1, 2, 3, 4, 5], of: 5))
        == "ok: All five nodes agree. The cluster can lose two of them."
    )
    #expect(
      headline(Self.cluster([2, 3]))
        == "warning: Node 1 is unreachable. If another node fails, writes stop."
    )
    #expect(
      headline(Self.cluster([1, 2, 3, 4], of: 5))
        == "warning: Node 5 is unreachable. The cluster can lose one more."
    )
    #expect(
      headline(Self.cluster([1, 2, 3], matched: [3: 1]))
        == "warning: Node 3 is 99,999 entries behind. If another node fails, writes may stall."
    )
    #expect(
      headline(Self.cluster([1, 3], leader: nil))
        == "critical: No leader for 4.2 s. Node 2 is unreachable. Writes resume once a leader is elected."
    )
    #expect(
      headline(Self.cluster([3], leader: nil))
        == "critical: No leader for 4.2 s. Nodes 1 and 2 are unreachable. Writes are rejected until 2 of 3 voters are available."
    )
    #expect(
      headline(Self.cluster([1], of: 1, leader: 1))
        == "ok: The only node is healthy. There is no fault tolerance."
    )
  }

  /// Changes to the statuses of a leader, node 2, and its followers, and the resulting headlines.
  private static var slowLinks: [(change: (inout [NodeStatus]) -> Void, headline: String)] {
    func follow(_ nodes: inout [NodeStatus], seeing alive: [Int]) {
      nodes[0].leader = NodeID(2)
      for index in alive { nodes[0].members[index].appearsAlive = true }
    }
    func lag(_ nodes: inout [NodeStatus], committed: UInt64) {
      nodes[1].lastIndex = LogIndex(100_002)
      nodes[1].committed = LogIndex(committed)
      for index in [0, 2] { nodes[1].members[index].fault = .lagging }
    }
    let unknown = "The cluster has a leader, but its fault tolerance is unknown."
    let lagging = "Node 1 is lagging. Node 3 is lagging."
    return [
      (
        { nodes in
          follow(&nodes, seeing: [1, 2])
          nodes.removeLast(2)
        }, "ok: The statuses of nodes 2 and 3 are late. \(unknown)"
      ),
      (
        { nodes in
          follow(&nodes, seeing: [1])
          nodes[1].role = .candidate
        }, "ok: The status of node 2 is late. \(unknown)"
      ),
      (
        { nodes in
          follow(&nodes, seeing: [1])
          nodes[1].role = .follower
        }, "critical: No leader. Writes resume once a leader is elected."
      ),
      (
        { lag(&$0, committed: 100_000) },
        "warning: \(lagging) Writes wait for a backlog to replicate."
      ),
      (
        { lag(&$0, committed: 100_001) },
        "critical: \(lagging) Too few voters are available to commit writes."
      ),
    ]
  }

  @Test func distinguishesSlowLinkFromOutage() {
    for (change, headline) in Self.slowLinks {
      let diagnosis = Self.diagnose(after: change)
      #expect(Self.headline(diagnosis) == headline)
      #expect(diagnosis.isAvailable == !headline.hasPrefix("critical"))
      #expect(diagnosis.failureTolerance == 0)
    }
  }

  @Test func explainsHowToRecoverWhenAllDisksAreFull() {
    var nodes = Self.cluster([1, 2, 3]).nodes
    for index in nodes.indices { nodes[index][.fault] = UInt64(MemberFault.diskFull.rawValue) }
    let diagnosis = Diagnosis(ClusterStatus(responder: NodeID(1), nodes: nodes))
    #expect(diagnosis.severity == .critical && diagnosis.impact.contains("until keys are deleted"))
  }

  @Test(arguments: MemberFault.allCases)
  func voterCountsAsUnavailableWhenLeaderReportsFault(fault: MemberFault) throws {
    var nodes = Self.cluster([1, 2, 3]).nodes
    nodes[1].members[2].fault = fault
    let encoded = ClusterStatus(responder: NodeID(1), nodes: nodes).encoded()
    let diagnosis = Diagnosis(try ClusterStatus(decodingAll: encoded))
    #expect(diagnosis.severity == .warning && diagnosis.summary == "Node 3 \(fault.summary).")
    #expect(
      diagnosis.impact == "If another node fails, writes stop." && diagnosis.failureTolerance == 0
    )
    nodes[0][.fault] = UInt64(fault.rawValue)
    #expect(Diagnosis(ClusterStatus(responder: NodeID(1), nodes: nodes)).severity == .critical)
  }

  @Test func namesWipedLearner() {
    var nodes = Self.cluster([1, 2, 3]).nodes
    let learner = MemberSummary(id: NodeID(3), isVoter: false, address: "c", matchIndex: .zero)
    for index in 0..<2 { nodes[index].members[2] = learner }
    nodes[2][.incarnation] = 9
    nodes[2].members = []
    let diagnosis = Diagnosis(ClusterStatus(responder: NodeID(1), nodes: nodes))
    #expect(
      diagnosis.severity == .warning && diagnosis.mainProblem?.command == "kvctl member replace 3"
    )
  }

  @Test func identifiesWipedVoterWhenClusterHasNoLeader() {
    var nodes = Self.cluster([1, 3], leader: nil).nodes
    nodes[1][.incarnation] = 9
    nodes[1].members = []
    let impact = Diagnosis(ClusterStatus(responder: NodeID(1), nodes: nodes)).impact
    #expect(impact.hasPrefix("Node 2 is unreachable. Node 3 lost its data and must be replaced."))
  }

  @Test func reportsFaultOfNodeWithoutMembership() {
    var node = NodeStatus()
    node.node = NodeID(3)
    node[.fault] = UInt64(MemberFault.incompleteLog.rawValue)
    let diagnosis = Diagnosis(ClusterStatus(responder: node.node, nodes: [node]))
    #expect(diagnosis.summary == "Node 3 has an incomplete log.")
    #expect(diagnosis.mainProblem?.advice?.contains("restore its missing files") == true)
  }

  @Test func listsDivergedNodes() {
    let nodes = Self.cluster([1, 2, 3]).nodes.map { node in
      var node = node
      node[.stateHash] = node.node == NodeID(3) ? 1 : 2
      return node
    }
    let diagnosis = Diagnosis(ClusterStatus(responder: NodeID(1), nodes: nodes))
    #expect(diagnosis.summary == "Nodes 1, 2 and 3 have diverged.")
  }

  @Test func nodeWithoutStateHashHasNotDiverged() {
    var nodes = Self.cluster([1, 2, 3]).nodes
    nodes[0][.stateHash] = 2
    nodes[1][.stateHash] = 2
    #expect(ClusterStatus(responder: NodeID(1), nodes: nodes).divergentNodes == [])
  }

  @Test func formatsIntegersDurationsAndSizes() {
    #expect([0, 999, 84_120_331].map(HumanFormat.count) == ["0", "999", "84,120,331"])
    let times: [UInt64] = [407_000, 12_000_000, 4_200_000_000, 41_000_000_000, 86_400_000_000_000]
    #expect(times.map(HumanFormat.time) == ["0.4 ms", "12 ms", "4.2 s", "41 s", "24 h"])
    #expect(
      [91, 1130, 1 << 20, 851_443_712].map(HumanFormat.bytes) == [
        "91 B", "1.1 KiB", "1.0 MiB", "812 MiB",
      ]
    )
  }

  @Test func warnsAboutEveryInsecureConfiguration() {
    let fields: [StatusField] = [
      .acceptsRemoteAnonymous, .acceptsRemotePlaintext, .acceptsPlaintextPeers,
    ]
    for field in fields {
      let diagnosis = Self.diagnose { $0[0][field] = 1 }
      #expect(diagnosis.severity == .warning, "\(field)")
    }
  }

  @Test func namesMemberThatMembershipChangeWaitsFor() {
    var member = MemberSummary(id: NodeID(4), isVoter: false, address: "", matchIndex: .zero)
    member.targetRole = .voter
    member.fault = .unreachable
    let diagnosis = Self.diagnose { nodes in
      for index in nodes.indices { nodes[index].members.append(member) }
    }
    #expect(diagnosis.problems.contains { $0.advice?.contains("member remove 4") == true })
  }
}
