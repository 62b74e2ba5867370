import RoostWire
import TestSupport
import Testing

/// What a cluster says of itself, and what people are told of it.
@Suite struct ClusterStatusTests {
  /// Three nodes of which some answer; the second leads.
  private static func cluster(
    _ answering: [UInt64],
    of count: UInt64 = 3,
    leader: UInt64? = 2,
    matched: [UInt64: UInt64] = [:]
  ) -> ClusterStatus {
    let nodes = answering.map { id in
      var status = NodeStatus()
      status.node = NodeID(id)
      status.term = Term(8)
      status.lastIndex = LogIndex(100_000)
      status.applied = LogIndex(100_000)
      status.role = id == leader ? .leader : .follower
      status.quietNanoseconds = leader == nil ? 4_200_000_000 : 1
      status.members = (1...count).map { member in
        var summary = MemberSummary(
          id: NodeID(member),
          isVoter: true,
          address: "",
          matched: LogIndex(matched[member] ?? 100_000)
        )
        if answering.contains(member) { summary.quietNanoseconds = 1 }
        return summary
      }
      return status
    }
    return ClusterStatus(asked: NodeID(answering[0]), nodes: nodes)
  }

  @Test func aClusterStatusComesBack() {
    Laws.roundTrip(Self.cluster([1, 3]))
  }

  @Test func theVerdictSaysWhatIsSoAndWhatTheNextFailureWouldDo() {
    func verdict(_ cluster: ClusterStatus) -> String {
      let verdict = ClusterVerdict(cluster)
      return "\(verdict.level.rawValue): \(verdict.finding) \(verdict.outlook)"
    }
    #expect(
      verdict(Self.cluster([1, 2, 3])) == "ok: All three nodes agree. Any one of them may fail."
    )
    #expect(
      verdict(Self.cluster([1, 2, 3, 4, 5], of: 5))
        == "ok: All five nodes agree. Any two of them may fail."
    )
    #expect(
      verdict(Self.cluster([2, 3]))
        == "attention: Node 1 does not answer. If another one fails, writes stop."
    )
    #expect(
      verdict(Self.cluster([1, 2, 3, 4], of: 5))
        == "attention: Node 5 does not answer. One more may fail."
    )
    #expect(
      verdict(Self.cluster([1, 2, 3], matched: [3: 1]))
        == "attention: Node 3 is 99,999 entries behind. If another one fails, writes wait for it."
    )
    #expect(
      verdict(Self.cluster([1, 3], leader: nil))
        == "failed: No leader for 4.2 s. Node 2 does not answer. Writes resume once a leader is elected."
    )
    #expect(
      verdict(Self.cluster([3], leader: nil))
        == "failed: No leader for 4.2 s. Nodes 1 and 2 do not answer. Writes are rejected until 2 of 3 voters are available."
    )
    #expect(
      verdict(Self.cluster([1], of: 1, leader: 1))
        == "ok: The only node serves. If it fails, everything stops."
    )
  }

  @Test(arguments: MemberFault.allCases)
  func verdictExcludesVoterWithFaultObservedByLeader(fault: MemberFault) throws {
    var nodes = Self.cluster([1, 2, 3]).nodes
    nodes[1][.leaderNanoseconds] = 5_000_000_000
    nodes[1].members[2].fault = fault
    let encoded = ClusterStatus(asked: NodeID(1), nodes: nodes).encoded()
    let verdict = ClusterVerdict(try ClusterStatus(decodingAll: encoded))
    #expect(verdict.level == .attention && verdict.finding == "Node 3 \(fault.summary).")
    #expect(verdict.outlook == "If another one fails, writes stop.")
    nodes[0][.fault] = UInt64(fault.rawValue)
    #expect(ClusterVerdict(ClusterStatus(asked: NodeID(1), nodes: nodes)).level == .failed)
  }

  @Test func verdictNamesVoterThatLostItsDataWithoutLeader() {
    var nodes = Self.cluster([1, 3], leader: nil).nodes
    nodes[1][.incarnation] = 9
    let outlook = ClusterVerdict(ClusterStatus(asked: NodeID(1), nodes: nodes)).outlook
    #expect(outlook.hasPrefix("Node 2 does not answer. Node 3 lost its data and must be replaced."))
  }

  @Test func verdictReportsFaultOfNodeWithoutMembership() {
    var node = NodeStatus()
    node.node = NodeID(3)
    node[.fault] = UInt64(MemberFault.incompleteLog.rawValue)
    let verdict = ClusterVerdict(ClusterStatus(asked: node.node, nodes: [node]))
    #expect(verdict.finding == "Node 3 has an incomplete log.")
    #expect(verdict.outlook.contains("put back its missing files"))
  }

  @Test func nodesThatHoldDifferentStatesAreNamed() {
    let nodes = Self.cluster([1, 2, 3]).nodes.map { node in
      var node = node
      node[.stateHash] = node.node == NodeID(3) ? 1 : 2
      return node
    }
    let verdict = ClusterVerdict(ClusterStatus(asked: NodeID(1), nodes: nodes))
    #expect(verdict.finding == "Nodes 1, 2 and 3 hold different states.")
  }

  @Test func numbersAreWrittenAsPeopleReadThem() {
    #expect([0, 999, 84_120_331].map(Wording.count) == ["0", "999", "84,120,331"])
    let times: [UInt64] = [407_000, 12_000_000, 4_200_000_000, 41_000_000_000, 86_400_000_000_000]
    #expect(times.map(Wording.time) == ["0.4 ms", "12 ms", "4.2 s", "41 s", "24 h"])
    #expect(
      [91, 1130, 1 << 20, 851_443_712].map(Wording.bytes) == ["91 B", "1.1 KB", "1.0 MB", "812 MB"]
    )
  }
}

/// What a node counts while it works.
@Suite struct NodeMetersTests {
  @Test func theLastMinuteIsRemembered() {
    var now = Instant(nanoseconds: 1_000_000_000)
    var meters = NodeMeters(of: NodeID(2), startedAt: now)
    for turn in 1...7000 {
      now = now.advanced(by: .milliseconds(10))
      meters.did(.write, in: 400_000)
      let last = LogIndex(UInt64(turn))
      meters.didTurn(
        leader: NodeID(2),
        term: Term(1),
        lastIndex: last,
        quietNanoseconds: 0,
        now: now
      )
    }
    var status = NodeStatus()
    meters.report(into: &status, now: now)
    #expect(status.samples.count == 240)
    #expect(status.samples.first?.ageMilliseconds == 59_750)
    #expect(status.samples.last?.writes == 25 && status.samples.last?.lastIndex == LogIndex(7000))
    #expect(status.samples.allSatisfy { (250...500).contains($0.medianMicroseconds) })
  }

  @Test func aHistogramTellsTheTimeOfAShare() {
    var histogram = DurationHistogram()
    #expect(histogram.quantile(permille: 500) == nil)
    for time in 1...1000 { histogram.add(UInt64(time) * 1000) }
    #expect(histogram.count == 1000)
    #expect(histogram.quantile(permille: 500) == 500_000)
    #expect(histogram.quantile(permille: 990) == 990_000)
    var longer = histogram
    longer.add(60_000_000_000)
    #expect(longer.since(histogram).quantile(permille: 990) == 5_000_000_000)
    Laws.roundTrip(longer)
  }

  @Test func aChangeOfLeadersIsRememberedWithItsGap() {
    let start = Instant(nanoseconds: 1_000_000_000)
    var meters = NodeMeters(of: NodeID(2), startedAt: start)
    meters.didTurn(
      leader: NodeID(1),
      term: Term(7),
      lastIndex: LogIndex(1),
      quietNanoseconds: 0,
      now: start
    )
    let lost = start.advanced(by: .seconds(9))
    meters.didTurn(
      leader: NodeID(1),
      term: Term(7),
      lastIndex: LogIndex(1),
      quietNanoseconds: 20_000_000,
      now: lost
    )
    meters.didTurn(
      leader: .zero,
      term: Term(8),
      lastIndex: LogIndex(1),
      quietNanoseconds: 0,
      now: lost
    )
    meters.didTurn(
      leader: NodeID(2),
      term: Term(8),
      lastIndex: LogIndex(1),
      quietNanoseconds: 0,
      now: lost.advanced(by: .milliseconds(340))
    )
    var status = NodeStatus()
    meters.report(into: &status, now: lost.advanced(by: .seconds(2)))
    #expect(status[.leaderChanges] == 2 && status[.leaderNanoseconds] == 1_660_000_000)
    #expect(status.milestones.map(\.title) == ["Node 1 leads, term 7", "Node 2 leads, term 8"])
    #expect(status.milestones.map(\.detail) == ["", "No leader for 360 ms."])
  }

  @Test func aLeaderNotesWhoFallsSilentAndComesBack() {
    let start = Instant(nanoseconds: 1_000_000_000)
    var meters = NodeMeters(of: NodeID(2), startedAt: start)
    meters.didTurn(
      leader: NodeID(2),
      term: Term(1),
      lastIndex: LogIndex(1),
      quietNanoseconds: 0,
      now: start
    )
    meters.didHear(NodeID(1), now: start)
    func titles(_ seconds: Int) -> [String] {
      var status = NodeStatus()
      meters.report(into: &status, now: start.advanced(by: .seconds(seconds)))
      return status.milestones.dropFirst().map {
        "\($0.title) \($0.ageNanoseconds / 1_000_000_000)"
      }
    }
    #expect(titles(5) == ["Node 1 stopped answering 5"])
    meters.didHear(NodeID(1), now: start.advanced(by: .seconds(6)))
    #expect(titles(7) == ["Node 1 stopped answering 7", "Node 1 answers again 1"])
  }
}
