package import RoostBase

/// How a cluster is, as one node could find out: the answer to a cluster status frame.
///
///     size  field
///     8     asked    the node that answers
///     2     count    of members that told it how they are, the node itself included; at most 256
///     ...   nodes    ordered by id, each: length 4, and a node status
///
/// A member that is not there did not answer in time.
package struct ClusterStatus: Equatable, Sendable {
  package var asked: NodeID
  package private(set) var nodes: [NodeStatus]

  /// The nodes may come in any order, each once.
  package init(asked: NodeID, nodes: [NodeStatus]) {
    precondition(nodes.count <= NodeStatus.memberLimit, "a cluster keeps its limit")
    self.asked = asked
    self.nodes = nodes.sorted { $0.node < $1.node }
  }

  package subscript(node: NodeID) -> NodeStatus? { nodes.first { $0.node == node } }

  /// The members of the newest membership that any node knows.
  package var members: [MemberSummary] { newestMembership?.members ?? [] }

  private var newestMembership: NodeStatus? {
    nodes.filter { !$0.members.isEmpty }
      .max { ($0[.membershipVersion], $0.term) < ($1[.membershipVersion], $1.term) }
  }

  /// The node that leads: the one of the newest term, unless it hears no quorum.
  package var leader: NodeStatus? {
    guard let newest = nodes.max(by: { $0.term < $1.term })?.term else { return nil }
    return nodes.first {
      $0.role == .leader && $0.term == newest && $0.nanosecondsSinceContact < Self.silenceLimit
    }
  }

  /// How long a leader may hear no quorum and still lead, nanoseconds.
  private static let silenceLimit: UInt64 = 1_000_000_000
  /// Within which time the leader hears a member that is alive: several heartbeats, nanoseconds.
  private static let contactLimit: UInt64 = 250_000_000

  /// Members that neither answered now nor are heard by the leader.
  package var unresponsiveMembers: [MemberSummary] {
    let heard = (leader?.members ?? []).filter { $0.nanosecondsSinceContact < Self.contactLimit }
    return members.filter { member in
      self[member.id] == nil && !heard.contains { $0.id == member.id }
    }
  }

  /// Nodes that have applied the same entries and hold different states; empty as it should be.
  package var divergentNodes: [NodeID] {
    for (place, node) in nodes.enumerated() {
      let equals = nodes[place...].filter { $0.applied == node.applied }
      guard equals.contains(where: { $0[.stateHash] != node[.stateHash] }) else { continue }
      return equals.map(\.node)
    }
    return []
  }

  /// What happened lately, newest first; what several nodes have seen is told once.
  package var historyEvents: [NodeHistoryEvent] {
    var all: [NodeHistoryEvent] = []
    // The leader's word comes first: it knows how long there was none.
    for node in nodes.sorted(by: { $0.uptimeNanoseconds > $1.uptimeNanoseconds }) {
      for milestone in node.historyEvents {
        let isKnown = all.contains {
          $0.kind == milestone.kind && $0.subject == milestone.subject
            && $0.number == milestone.number && milestone.kind.isShared
        }
        if !isKnown { all.append(milestone) }
      }
    }
    return all.enumerated()
      .sorted { ($0.element.ageNanoseconds, $0.offset) < ($1.element.ageNanoseconds, $1.offset) }
      .map(\.element)
  }
}

extension NodeHistoryEvent.Kind {
  /// Whether every node sees it, and not only the one that it happened to.
  fileprivate var isShared: Bool { self == .elected || self == .membersChanged }
}

extension ClusterStatus: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    asked = try NodeID(decoding: &input)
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
    asked.encode(into: &output)
    output.append(littleEndian: UInt16(nodes.count))
    for node in nodes { output.append(prefixed: node.encoded()) }
  }
}
