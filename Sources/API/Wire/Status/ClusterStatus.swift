package import RoostBase

/// The status of all reachable members, collected by one node in response to a cluster status
/// frame.
///
///     size  field
///     8     responder  the ID of the node that collected the statuses
///     2     count      number of statuses including the responder's, at most 256
///     ...   nodes      `NodeStatus` values sorted by ID, each with a 4-byte length prefix
///
/// Members that didn't respond in time are omitted.
package struct ClusterStatus: Equatable, Sendable {
  package var responder: NodeID
  package private(set) var nodes: [NodeStatus]

  /// Creates a cluster status from node statuses, which may be unsorted but must have unique IDs.
  package init(responder: NodeID, nodes: [NodeStatus]) {
    precondition(nodes.count <= NodeStatus.memberLimit, "node count exceeds the member limit")
    self.responder = responder
    self.nodes = nodes.sorted { $0.node < $1.node }
  }

  package subscript(node: NodeID) -> NodeStatus? { nodes.first { $0.node == node } }

  /// The members in the latest membership reported by any node.
  package var members: [MemberSummary] { newestMembership?.members ?? [] }

  private var newestMembership: NodeStatus? {
    nodes.filter { !$0.members.isEmpty }
      .max { ($0[.membershipVersion], $0.term) < ($1[.membershipVersion], $1.term) }
  }

  /// The status of the highest term's leader, or `nil` if there is none, it has lost contact with a
  /// quorum, or its status is late.
  package var leader: NodeStatus? {
    guard let highestTerm = nodes.max(by: { $0.term < $1.term })?.term else { return nil }
    return nodes.first {
      $0.role == .leader && $0.term == highestTerm
        && $0.nanosecondsSinceContact < Self.quorumContactTimeout
    }
  }

  /// The leader's status, or else the responder's if that node has just heard from the leader.
  ///
  /// The leader's own status can wait behind large writes. Among the followers, only the responder
  /// counts, because the others reported before the leader's status was due.
  package var leaderWitness: NodeStatus? {
    if let leader { return leader }
    guard let node = self[responder], nodes.allSatisfy({ $0.term <= node.term }),
      node.members.contains(where: { $0.id == node.leader && $0.appearsAlive })
    else { return nil }
    guard let reported = self[node.leader] else { return node }
    // The leader may have reported before it won the election.
    return reported.term < node.term || reported.role == .candidate ? node : nil
  }

  /// The ID of the leader, even if its status is late, or `nil` if there is no leader.
  package var leaderID: NodeID? { leader?.node ?? leaderWitness?.leader }

  /// The time without quorum contact after which a leader is no longer reported, in nanoseconds.
  private static let quorumContactTimeout: UInt64 = 1_000_000_000
  /// The time for which a message to the leader shows that its sender is running, in nanoseconds.
  ///
  /// This spans several heartbeat intervals.
  private static let memberContactTimeout: UInt64 = 250_000_000

  /// The members that neither reported a status nor appear alive to the ``leaderWitness``.
  package var unresponsiveMembers: [MemberSummary] {
    let liveMembers = (leaderWitness?.members ?? []).filter(\.appearsAlive).map(\.id)
    return members.filter { !isConfirmed($0.id) && !liveMembers.contains($0.id) }
  }

  /// Returns whether a member has reported its status, leads, or has just contacted the leader.
  package func isConfirmed(_ member: NodeID) -> Bool {
    let silence = leader?.members.first { $0.id == member }?.nanosecondsSinceContact ?? .max
    return self[member] != nil || member == leaderID || silence < Self.memberContactTimeout
  }

  /// Returns whether a member's current status is missing, although the member has no known fault.
  package func isLate(_ member: MemberSummary) -> Bool {
    member.id == leaderID ? leader == nil : self[member.id] == nil && fault(of: member) == nil
  }

  /// The nodes that report a state hash, which they don't while they are loading a snapshot.
  package var nodesWithStateHash: [NodeStatus] { nodes.filter { $0[.stateHash] != 0 } }

  /// The first group of nodes with the same applied index but conflicting state hashes.
  ///
  /// This is empty in a healthy cluster.
  package var divergentNodes: [NodeID] {
    let hashed = nodesWithStateHash
    for (index, node) in hashed.enumerated() {
      let nodesAtSameIndex = hashed[index...].filter { $0.applied == node.applied }
      guard nodesAtSameIndex.contains(where: { $0[.stateHash] != node[.stateHash] }) else {
        continue
      }
      return nodesAtSameIndex.map(\.node)
    }
    // The hashes above don't cover an application state machine, which the leader compares.
    return leader?[.isStateSplit] == 1 ? nodes.map(\.node) : []
  }

  /// Recent events from all nodes, newest first, without those that several nodes report.
  package var historyEvents: [NodeHistoryEvent] {
    // A node that was cut off learns of an election late, so prefer the winner's report. For other
    // events, keep the report from the longest-running node.
    var events = nodes.flatMap { node in
      node.historyEvents.filter { $0.kind == .elected && $0.subject == node.node }
    }
    for node in nodes.sorted(by: { $0.uptimeNanoseconds > $1.uptimeNanoseconds }) {
      events += node.historyEvents.filter { event in !events.contains(where: event.isSame) }
    }
    return events.enumerated()
      .sorted { ($0.element.ageNanoseconds, $0.offset) < ($1.element.ageNanoseconds, $1.offset) }
      .map(\.element)
  }
}

extension NodeHistoryEvent {
  /// Returns whether another node's event describes the same occurrence.
  fileprivate func isSame(as other: NodeHistoryEvent) -> Bool {
    guard kind == other.kind, subject == other.subject, value == other.value else { return false }
    let gap = max(ageNanoseconds, other.ageNanoseconds) - min(ageNanoseconds, other.ageNanoseconds)
    return kind == .elected || kind == .membershipChanged || gap < 2_000_000_000
  }
}

extension ClusterStatus: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    responder = try NodeID(decoding: &input)
    let count = Int(try input.read(UInt16.self))
    guard count <= NodeStatus.memberLimit else { throw .invalid("number of nodes") }
    nodes = []
    for _ in 0..<count {
      let bytes = try input.readPrefixedBytes("node status", limit: FrameHeader.bodyLimit)
      let node = try NodeStatus(decodingAll: bytes)
      if let last = nodes.last, last.node >= node.node { throw .invalid("order of nodes") }
      nodes.append(node)
    }
  }

  package func encode(into output: inout [UInt8]) {
    responder.encode(into: &output)
    output.append(littleEndian: UInt16(nodes.count))
    for node in nodes { output.append(prefixed: node.encoded()) }
  }
}
