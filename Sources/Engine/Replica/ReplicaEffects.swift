package import RoostBase
package import RoostRaft
package import RoostWire

/// Who waits for a reply on a connection of this node.
package struct ClientTicket: Hashable, Sendable {
  package let connection: UInt64
  package let correlationID: UInt64
  /// When the request came, and what it is counted as; the replica passes both on.
  package let arrivedAt: Instant
  package let work: OperationKind
  /// What was shown by who sent it.
  package var credential: Credential

  package init(
    connection: UInt64,
    correlationID: UInt64,
    arrivedAt: Instant = Instant(nanoseconds: 0),
    work: OperationKind = .read,
    credential: Credential = .none
  ) {
    self.connection = connection
    self.correlationID = correlationID
    self.arrivedAt = arrivedAt
    self.work = work
    self.credential = credential
  }
}

/// Something that was handed on from one member to another, named by the one that handed it on.
package struct ForwardTicket: Hashable, Sendable {
  /// The other side, as this node sees it.
  package let member: NodeID
  package let correlationID: UInt64

  package init(member: NodeID, correlationID: UInt64) {
    self.member = member
    self.correlationID = correlationID
  }
}

/// Bytes for another member: something handed on to the leader, or the answer to it.
package struct Forward: Equatable, Sendable {
  package let ticket: ForwardTicket
  package let isReply: Bool
  package let bytes: [UInt8]
  /// Whether it is an operator's request and not a client's.
  package internal(set) var isAdmin = false
}

/// Where a reply lies in ``ReplicaEffects/replyBytes``, and for whom.
package struct ReplyLocation: Equatable, Sendable {
  package let ticket: ClientTicket
  package let range: Range<Int>
}

/// Who leads, as the operator's log tells it.
package struct LeaderReport: Equatable, Sendable, CustomStringConvertible {
  package var term = Term.zero
  package var leader = NodeID.zero
  package var role = Role.follower

  package init(term: Term = .zero, leader: NodeID = .zero, role: RoostRaft.Role = .follower) {
    self.term = term
    self.leader = leader
    self.role = role
  }

  package var description: String {
    switch role {
    case .leader: "leads in term \(term)"
    case .follower where leader == .zero: "knows no leader in term \(term)"
    case .follower: "follows \(leader) in term \(term)"
    case .candidate: "stands for election in term \(term)"
    case .preCandidate: "asks whether it may stand for election after term \(term)"
    }
  }
}

/// What one or more turns of a ``Replica`` ask of its shell.
///
/// The order between these is free but for two things:
///
/// - ``storageRequests`` start in order. Their results go to ``Replica/handle(_:now:)``. Sending
///   ``messages`` first lets the followers write in parallel with this node.
/// - ``events`` go into a connection before ``replies``, and both do before the replica gets another input. They are older than the replies
///   beside them: so what a watch was told precedes the answer that ends it or puts another in its place, and nothing follows.
package struct ReplicaEffects: Sendable {
  package var messages: [Envelope] = []
  /// Disk operations, in the order in which they must start.
  package var storageRequests: [StorageRequest] = []
  package var forwards: [Forward] = []
  /// Replies, one behind the other, with their places.
  package var replyBytes: [UInt8] = []
  package var replies: [ReplyLocation] = []
  package var changes: [LeaderReport] = []
  /// Sentences for the operator's log, about what needs attention.
  package var warnings: [String] = []
  /// Copies of the state for backups, for those who asked by ``Replica/requestCopy(for:into:)``.
  package var copies: [(ticket: ClientTicket, copy: SnapshotToSave)] = []
  /// Much memory was freed, and the system could have it back.
  package var hasFreedMemory = false

  /// The log holds what this program does not know: the sentence for the operator, after which the process must end.
  package var outdated: String?

  /// The membership in force is another, or was committed.
  package var membershipChanged = false
  /// What clients are told unasked.
  package var events = ClientEvents()

  package init() {}

  /// Adds a failure that the shell has found.
  package mutating func reply(_ failure: Failure, to ticket: ClientTicket) {
    let start = replyBytes.count
    failure.encode(into: &replyBytes)
    replies.append(ReplyLocation(ticket: ticket, range: start..<replyBytes.count))
  }

  /// Whether nothing is left to be performed: a turn goes on until that is so.
  package var isEmpty: Bool {
    messages.isEmpty && storageRequests.isEmpty && forwards.isEmpty && replies.isEmpty
      && changes.isEmpty && warnings.isEmpty && events.isEmpty && copies.isEmpty
  }

  /// Adds a storage request after all those of the same or a lower rank.
  mutating func enqueue(_ request: StorageRequest) {
    let previous = storageRequests.lastIndex { $0.rank <= request.rank }
    storageRequests.insert(request, at: previous.map { $0 + 1 } ?? 0)
  }
}
