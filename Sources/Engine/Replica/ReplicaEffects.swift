package import RoostBase
package import RoostRaft
package import RoostStore
package import RoostWire

/// Identifies a local client's request so that its reply can be routed back.
package struct ClientTicket: Hashable, Sendable {
  package let connection: UInt64
  package let correlationID: UInt64
  /// The request's arrival time, which the replica passes through for latency metrics.
  package let arrivedAt: Instant
  package let operationKind: OperationKind
  /// The kind of the request's frame, which names the request if it is rejected.
  package var frameKind = FrameKind.request
  /// The kind of the request's command, or `nil` if it has none or the kind is unknown.
  package var commandKind: CommandKind?
  /// The credential that the request was sent with.
  package var credential: Credential
  /// The bytes that the request counts against its connection's window until it gets a reply.
  package var reservedByteCount = 0
  /// Whether the request's reply or cost may be much larger than the request.
  package var isExpensive = false
  /// Whether the request begins a backup in etcd's snapshot format.
  package var exportsSnapshot = false
  /// The request's ID in one of the node's sessions, or `nil` if the client chose the ID.
  package var nodeSequence: NodeSequence?

  package init(
    connection: UInt64,
    correlationID: UInt64,
    arrivedAt: Instant = Instant(nanoseconds: 0),
    operationKind: OperationKind = .read,
    credential: Credential = .none
  ) {
    self.connection = connection
    self.correlationID = correlationID
    self.arrivedAt = arrivedAt
    self.operationKind = operationKind
    self.credential = credential
  }
}

/// A sequence number in a session that this node owns.
package struct NodeSequence: Hashable, Sendable {
  package let session: SessionID
  package let number: SequenceNumber

  package init(session: SessionID, number: SequenceNumber) {
    self.session = session
    self.number = number
  }
}

/// Identifies a forwarded request by the correlation ID that the forwarding member assigned.
package struct ForwardTicket: Hashable, Sendable {
  /// The remote member.
  package let member: NodeID
  package let correlationID: UInt64

  package init(member: NodeID, correlationID: UInt64) {
    self.member = member
    self.correlationID = correlationID
  }
}

/// A request forwarded to the leader, or the leader's reply.
package struct Forward: Equatable, Sendable {
  package let ticket: ForwardTicket
  package let isReply: Bool
  package let bytes: [UInt8]
  /// Whether this is an admin request.
  package internal(set) var isAdmin = false
}

/// The recipient of a reply and the reply's location in ``ReplicaEffects/replyBytes``.
package struct ReplyLocation: Equatable, Sendable {
  package let ticket: ClientTicket
  package let range: Range<Int>
}

/// A node's view of the current leadership, which is logged whenever it changes.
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
    case .leader: "became leader in term \(term)"
    case .follower where leader == .zero: "no known leader in term \(term)"
    case .follower: "following leader \(leader) in term \(term)"
    case .candidate: "starting election in term \(term)"
    case .preCandidate: "starting pre-vote in term \(term)"
    }
  }
}

/// A condition under which a node can't keep applying the log, and the message for its operator.
package enum ExitError: Equatable, Sendable {
  /// The log requires a newer binary.
  case outdated(String)
  /// The state has outgrown this process's memory.
  case outOfMemory(String)
  /// The node was configured to restore a backup that it must not use.
  case unusableBackup(String)
  /// The node was configured to restore a backup, but couldn't write it to disk.
  case restoreFailed(String)
  /// The leader has this entry in place of one that the node has committed.
  case logConflict(LogPosition)

  package var message: String {
    switch self {
    case .outdated(let message), .outOfMemory(let message), .unusableBackup(let message),
      .restoreFailed(let message):
      message
    case .logConflict(let entry):
      """
      the leader's entry \(entry.index) from term \(entry.term) contradicts a committed entry in \
      this node's log, so members have lost synced data, as when their volumes are restored from \
      snapshots. This data directory may hold the only copy of acknowledged writes, so keep it. To \
      continue, either replace this member, or stop the others and recover the cluster from this one
      """
    }
  }
}

/// The output of one or more ``Replica`` turns, for the driver to perform.
///
/// Effects can be performed in any order, with two exceptions:
///
/// - ``storageRequests`` start in order. Their results go to ``Replica/handle(_:now:)``. Sending
///   ``messages`` first lets the followers write in parallel with this node.
/// - ``events`` must be queued on a connection before ``replies``, and both before the replica
///   receives more input. This ensures that no event follows the reply that cancels or replaces its
///   watch.
package struct ReplicaEffects: Sendable {
  package var messages: [Envelope] = []
  /// Disk operations, in the order in which they must start.
  package var storageRequests: [StorageRequest] = []
  package var forwards: [Forward] = []
  /// The concatenated reply bodies, indexed by ``replies``.
  package var replyBytes: [UInt8] = []
  package var replies: [ReplyLocation] = []
  /// The linearizable queries whose read index has been applied.
  ///
  /// The caller serves each one when its client has room for the reply. Any later state is also
  /// linearizable.
  package var readyQueries: [ReadyQueries] = []
  package var leaderChanges: [LeaderReport] = []
  /// Warnings for the server log.
  package var warnings: [String] = []
  /// Records for the audit log, with the changes in log order.
  package var auditRecords: [AuditRecord] = []
  /// State copies for backups, as requested through ``Replica/requestCopy(for:into:)``.
  package var copies: [(ticket: ClientTicket, copy: SnapshotToSave)] = []

  /// The reason that the process must exit, or `nil` if it can continue.
  package var exitError: ExitError?

  /// Whether the active membership changed or was committed.
  package var membershipChanged = false
  /// Watch and lock events to push to clients.
  package var events = ClientEvents()

  package init() {}

  /// Appends an error reply.
  package mutating func reply(_ failure: Failure, to ticket: ClientTicket) {
    let start = replyBytes.count
    failure.encode(into: &replyBytes)
    replies.append(ReplyLocation(ticket: ticket, range: start..<replyBytes.count))
  }

  /// Whether no effects remain, which allows the turn to end.
  package var isEmpty: Bool {
    messages.isEmpty && storageRequests.isEmpty && forwards.isEmpty && replies.isEmpty
      && leaderChanges.isEmpty && warnings.isEmpty && events.isEmpty && copies.isEmpty
      && readyQueries.isEmpty && auditRecords.isEmpty
  }

  /// Adds a storage request after all those of the same or a lower rank.
  mutating func enqueue(_ request: StorageRequest) {
    let previous = storageRequests.lastIndex { $0.rank <= request.rank }
    storageRequests.insert(request, at: previous.map { $0 + 1 } ?? 0)
  }
}
