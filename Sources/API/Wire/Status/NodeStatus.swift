package import RoostBase

/// A node's role in the current term.
package enum NodeRole: UInt8, Sendable {
  case follower = 0
  case candidate = 1
  case leader = 2
  case learner = 3
  /// The node is waiting to be added to the cluster, or has been removed.
  case nonMember = 4
}

/// A numeric field in a node's status.
///
/// Raw values are part of the wire protocol and must never be reused.
package enum StatusField: UInt16, CaseIterable, Sendable {
  /// The version of the current membership.
  case membershipVersion = 1
  /// The membership change phase: 0 for stable, 1 for learner catch-up, or 2 for joint consensus.
  case membershipPhase = 2
  /// The ID of the node's data directory, which is required to add the node as a member.
  case incarnation = 3
  /// 1 if the node's latest membership is committed.
  case membershipCommitted = 4
  /// The state hash at the applied index, which must match on all nodes at that index.
  case stateHash = 5
  /// 1 if the node's state differs from the majority's.
  ///
  /// The node rejects client requests until a snapshot replaces its state.
  case hasDiverged = 6
  /// The highest feature level that the node's binary supports.
  case supportedFeatureLevel = 7
  /// The current feature level of the log.
  case featureLevel = 8
  /// 1 if the feature level is pinned so that members can be downgraded.
  case isLevelHeld = 9
  /// The member that the node voted for in the current term, or 0 if it hasn't voted.
  case vote = 10
  /// The number of leader changes observed since startup.
  case leaderChanges = 11
  /// The current leader's tenure as observed by this node, in nanoseconds.
  case leaderNanoseconds = 12
  /// The ``MemberFault`` that the node has detected in itself, or 0.
  case fault = 13
  /// 1 if the node is waiting for the other initial members in order to bootstrap the cluster.
  case isBootstrapping = 14
  /// The `ClusterIdentity` of the node's data, or 0 if it has none.
  case clusterIdentity = 15

  /// The number of open client and peer connections.
  case connections = 16
  case clientConnections = 17
  /// The number of active watches on this node.
  case watches = 18
  /// The number of bytes queued in send buffers.
  case sendBufferBytes = 19

  /// Connections accepted since startup.
  case acceptedConnections = 32
  /// Connections rejected because of the connection limit.
  case rejectedAtConnectionLimit = 33
  /// Handshakes rejected for reasons other than the connection limit.
  case rejectedHandshakes = 34
  /// Connections closed because of a protocol error.
  case protocolErrors = 35
  /// Connections closed because a frame exceeded the size limit.
  case oversizedFrames = 36
  /// Connections closed because the handshake or a partial frame timed out.
  case timedOutConnections = 37
  /// Connections closed because the peer didn't read fast enough.
  case slowReaders = 38
  /// The number of times that reading was paused because a connection sent too many requests.
  case readPauses = 39
  /// The number of times that `accept` failed because no file descriptors were available.
  case acceptFailures = 40
  /// The number of events queued for delivery to clients.
  case events = 41
  /// The number of snapshot bytes received from leaders.
  case snapshotBytes = 42

  /// Requests that failed because no leader or quorum was available.
  case failedNoQuorum = 48
  case failedLeadershipLost = 49
  case failedBusy = 50
  case failedNoSpace = 51
  /// Attempts to write that failed because no leader or quorum was available.
  case failedProposals = 52
  /// Requests that were rejected because of their credential or their user's limits.
  case failedDenied = 53

  /// The number of keys in the store.
  case keys = 64
  /// The total size of all keys and values.
  case stateBytes = 65
  case sessions = 66
  /// The number of granted lock requests.
  case heldLocks = 67
  case waitingAcquires = 68
  /// The memory used by keys, values, and history.
  case stateMemoryBytes = 69
  /// The effective storage quota, or 0 if there is none yet.
  case quotaBytes = 71
  /// The data that counts toward the quota.
  case quotaUsedBytes = 72
  case historyBytes = 75
  /// The size that the history may currently reach.
  case historyLimitBytes = 76
  /// The time for which history is retained, as long as it fits in its size limit.
  case historyRetentionMilliseconds = 77
  /// The time for which all history is available.
  case historyWindowMilliseconds = 78
  /// One bit per ``ClusterSetting`` raw value, set if an operator has overridden the default.
  case configuredSettings = 79

  /// The free space on the file system that contains the log.
  case diskFreeBytes = 80
  case logBytes = 81
  case snapshotFileBytes = 82
  /// The time of the latest snapshot, in seconds since the Unix epoch.
  case snapshotTime = 83
  /// The earliest expiry time of the certificates in use, in seconds since the Unix epoch.
  case certificateExpiry = 85
  /// 1 if reloading the certificates failed and the previous ones are still in use.
  case certificateFault = 86
  /// 1 if auth is enabled, but the node accepts members that don't use TLS.
  case acceptsPlaintextPeers = 87
  /// The number of bytes that the scrubber has verified since startup.
  case scrubbedBytes = 88
  /// The number of files that are known to be corrupt or missing and haven't been repaired yet.
  case corruptFiles = 89
  /// The number of corrupt or missing files that have been repaired since startup.
  case repairedFiles = 90
  /// 1 if the node accepts plaintext connections from other hosts.
  case acceptsRemotePlaintext = 91
  /// 1 if the node serves clients on other hosts that present no credential.
  case acceptsRemoteAnonymous = 92

  /// The CPU time consumed by the process.
  case cpuNanoseconds = 96
  case residentBytes = 97
  case openFiles = 98
  case openFileLimit = 99
  /// The process start time in seconds since the Unix epoch.
  case startTime = 100
  /// The memory that the process may use, or 0 if it is unknown.
  case memoryLimitBytes = 101
  /// 1 if the process is so close to its memory limit that writes are rejected.
  case isOutOfMemory = 102
  /// The quota that this node's own disk can support, or 0 if it is unknown.
  case supportedDiskQuotaBytes = 103
  /// The index of the log entry before which the node is halted, or 0 if it isn't halted.
  case haltedEntry = 104
  /// 1 if this leader found that no majority of the members has the same state.
  case isStateSplit = 105
  /// The member whose memory or disk sets the quota, or 0 if an operator has lowered it further.
  case quotaMember = 106
  /// The part of the quota's usage that leases take.
  case quotaLeaseBytes = 112
  /// The part of the quota that only admins may use, or 0 if auth is disabled.
  case quotaReserveBytes = 113
  /// The number of times that clients were disconnected to free memory that had no charge.
  case unaccountedMemoryEvictions = 114
  /// The node's ``ReadinessCode``.
  case readiness = 115

  package static let failures: [StatusField] = [
    .failedNoQuorum, .failedLeadershipLost, .failedBusy, .failedNoSpace, .failedDenied,
  ]
}

/// One node's view of a cluster member.
package struct MemberSummary: Equatable, Sendable {
  package static let maxAddressLength = 255

  package let id: NodeID
  package let isVoter: Bool
  package let address: String
  /// The member's match index, or 0 if the reporting node isn't the leader.
  package let matchIndex: LogIndex
  /// The member's role once the pending membership change completes.
  package var targetRole: MemberTargetRole
  package var priority: UInt8 = 1
  /// The ID of the member's data directory.
  package var incarnation: UInt64 = 0
  /// The time since the last message from the member, or `UInt64.max` if there has been none.
  ///
  /// Followers don't normally contact each other, so only the leader's value indicates liveness.
  package var nanosecondsSinceContact = UInt64.max
  /// Whether the reporting node has no reason to think that the member is down.
  ///
  /// A leader and its followers must have heard from each other as recently as their link allows.
  /// Followers judge each other only by their attempts to connect.
  package var appearsAlive = false
  /// The member's fault as observed by the leader.
  ///
  /// A follower reports only ``MemberFault/otherCluster``.
  package var fault: MemberFault?
  /// The measurements of the reporting node's connections to the member.
  package var link = LinkStatistics()

  package init(id: NodeID, isVoter: Bool, address: String, matchIndex: LogIndex) {
    precondition(address.utf8.count <= Self.maxAddressLength, "member address is too long")
    self.id = id
    self.isVoter = isVoter
    self.address = address
    self.matchIndex = matchIndex
    targetRole = isVoter ? .voter : .learner
  }
}

/// A configured peer of a node that has no membership yet.
package struct InitialPeer: Equatable, Sendable {
  package let id: NodeID
  package let isReachable: Bool
  package let address: String

  package init(id: NodeID, isReachable: Bool, address: String) {
    self.id = id
    self.isReachable = isReachable
    self.address = address
  }
}

/// A node's status, sent in response to a status frame.
///
///     offset  size  field
///     0       8     node
///     8       8     cluster
///     16      1     role           0 follower, 1 candidate, 2 leader, 3 learner, 4 non-member
///     17      8     term
///     25      8     leader         0 if unknown
///     33      8     first index    first entry of the in-memory log
///     41      8     last index
///     49      8     commit index
///     57      8     applied index
///     65      8     store revision
///     73      8     cluster time   nanoseconds
///     81      8     last contact   nanoseconds since leader contact (quorum contact on a leader)
///     89      8     uptime         nanoseconds
///     97      1+n   journal        backend name as length-prefixed UTF-8
///     ...     2     member count   then each ID (8), is voter (1), match index (8), address (1+n)
///     ...     1     section count  then each kind (1), length (4), contents
///
/// The section kinds are:
///
/// 1. `StatusField` tags (2 bytes) and values (8), sorted by tag.
/// 2. Each member's target role (1), priority (1), and incarnation (8), in member order.
/// 3. Each member's time since last contact (8).
/// 4. `OperationKind` tags (1), each followed by a `DurationHistogram`, sorted by tag.
/// 5. `NodeHistoryEvent` values (33 each).
/// 6. `NodeSample` values for the last minute, oldest first.
/// 7. Each member's `MemberFault`, or 0 if healthy (1).
/// 8. The active `Alarm` values (9 each). The section is omitted if there are none.
/// 9. Each member's `LinkStatistics` (128). The section is omitted if all are zero.
/// 10. The program's version (1+n) and the cluster's name (1+n).
/// 11. The configured peers of a node without data: ID (8), is reachable (1), and address (1+n).
/// 12. Whether each member appears alive (1). The section is omitted if none does.
///
/// Decoders must skip unknown fields and sections, which later versions may add.
package struct NodeStatus: Equatable, Sendable {
  package static let memberLimit = 256

  package var node: NodeID = .zero
  package var cluster: ClusterID = .zero
  package var role: NodeRole = .follower
  package var term: Term = .zero
  package var leader: NodeID = .zero
  package var firstIndex: LogIndex = .zero
  package var lastIndex: LogIndex = .zero
  package var committed: LogIndex = .zero
  package var applied: LogIndex = .zero
  package var revision: Revision = .zero
  package var clusterTime: ClusterTime = .zero
  /// The time since the node last heard from a leader or was the leader itself.
  ///
  /// A leader resets this value every turn, even without quorum contact. An isolated leader steps
  /// down after about one election timeout, and the value grows from then on.
  package var nanosecondsSinceContact: UInt64 = 0
  package var uptimeNanoseconds: UInt64 = 0
  package var journal: String = ""
  package var members: [MemberSummary] = []
  /// Numeric fields keyed by ``StatusField`` raw value, including any unknown to this version.
  package var fields: [UInt16: UInt64] = [:]
  /// Latency histograms by operation kind.
  package var durations: [OperationKind: DurationHistogram] = [:]
  /// Recent events recorded by the node.
  package var historyEvents: [NodeHistoryEvent] = []
  /// Activity samples for the last minute, oldest first.
  package var samples: [NodeSample] = []
  /// The alarms that are active as of the applied index.
  package var alarms: [Alarm] = []
  /// The version of the node's program.
  package var version = ""
  /// The name from which the cluster's ID was derived, or an empty string if there is none.
  package var clusterName = ""
  /// The configured peers, if the node has no membership yet.
  package var initialPeers: [InitialPeer] = []

  package init() {}

  package subscript(field: StatusField) -> UInt64 {
    get { fields[field.rawValue] ?? 0 }
    set { fields[field.rawValue] = newValue }
  }
}

extension NodeStatus: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    self.init()
    node = try NodeID(decoding: &input)
    cluster = try ClusterID(decoding: &input)
    role = try input.readCase("role")
    term = try Term(decoding: &input)
    leader = try NodeID(decoding: &input)
    firstIndex = try LogIndex(decoding: &input)
    lastIndex = try LogIndex(decoding: &input)
    committed = try LogIndex(decoding: &input)
    applied = try LogIndex(decoding: &input)
    revision = try Revision(decoding: &input)
    clusterTime = try ClusterTime(decoding: &input)
    nanosecondsSinceContact = try input.read()
    uptimeNanoseconds = try input.read()
    journal = try input.readShortText("journal backend")
    let count = Int(try input.read(UInt16.self))
    guard count <= Self.memberLimit else { throw .invalid("number of members") }
    for _ in 0..<count {
      let id = try NodeID(decoding: &input)
      let isVoter = try input.readFlag("voter flag")
      let matchIndex = try LogIndex(decoding: &input)
      let address = try input.readShortText("address")
      members.append(
        MemberSummary(id: id, isVoter: isVoter, address: address, matchIndex: matchIndex)
      )
    }
    try decodeSections(&input)
  }

  package func encode(into output: inout [UInt8]) {
    precondition(members.count <= Self.memberLimit, "member count exceeds the limit")
    node.encode(into: &output)
    cluster.encode(into: &output)
    output.append(role.rawValue)
    term.encode(into: &output)
    leader.encode(into: &output)
    firstIndex.encode(into: &output)
    lastIndex.encode(into: &output)
    committed.encode(into: &output)
    applied.encode(into: &output)
    revision.encode(into: &output)
    clusterTime.encode(into: &output)
    output.append(littleEndian: nanosecondsSinceContact)
    output.append(littleEndian: uptimeNanoseconds)
    output.append(shortText: journal)
    output.append(littleEndian: UInt16(members.count))
    for member in members {
      member.id.encode(into: &output)
      output.append(member.isVoter ? 1 : 0)
      member.matchIndex.encode(into: &output)
      output.append(shortText: member.address)
    }
    encodeSections(into: &output)
  }

  private mutating func decodeSections(_ input: inout Span<UInt8>) throws(WireError) {
    for _ in 0..<(try input.read(UInt8.self)) {
      let kind = try input.read(UInt8.self)
      let byteCount = Int(try input.read(UInt32.self))
      guard input.count >= byteCount else {
        throw .truncated(needed: byteCount, available: input.count)
      }
      var section = input.extracting(first: byteCount)
      input = input.extracting(droppingFirst: byteCount)
      switch kind {
      case 1: try decodeFields(&section)
      case 2: try decodeMemberDetails(&section)
      case 3:
        for index in members.indices { members[index].nanosecondsSinceContact = try section.read() }
      case 4: try decodeDurations(&section)
      case 5:
        while !section.isEmpty {
          if let event = try NodeHistoryEvent.next(in: &section) {
            historyEvents.append(event)
          }
        }
      case 6:
        while !section.isEmpty { samples.append(try NodeSample(decoding: &section)) }
      case 7:
        for index in members.indices {
          let code = try section.read(UInt8.self)
          // A fault added by a later version must not be reported as healthy.
          members[index].fault = code == 0 ? nil : MemberFault(rawValue: code) ?? .notReplicating
        }
      case 8:
        while !section.isEmpty { alarms.append(try Alarm(decoding: &section)) }
      case 9:
        for index in members.indices {
          members[index].link = try LinkStatistics(decoding: &section)
        }
      case 10:
        version = try section.readShortText("version")
        clusterName = try section.readShortText("cluster name")
      case 11:
        while !section.isEmpty {
          let id = try NodeID(decoding: &section)
          let isReachable = try section.readFlag("reachable")
          let address = try section.readShortText("address")
          initialPeers.append(InitialPeer(id: id, isReachable: isReachable, address: address))
        }
      case 12:
        for index in members.indices {
          members[index].appearsAlive = try section.readFlag("liveness")
        }
      default: break
      }
    }
  }

  private mutating func decodeFields(_ input: inout Span<UInt8>) throws(WireError) {
    var previousTag: UInt16 = 0
    while !input.isEmpty {
      let tag = try input.read(UInt16.self)
      guard tag > previousTag else { throw .invalid("status field order") }
      previousTag = tag
      fields[tag] = try input.read(UInt64.self)
    }
  }

  private mutating func decodeDurations(_ input: inout Span<UInt8>) throws(WireError) {
    var previousTag: UInt8 = 0
    while !input.isEmpty {
      let tag = try input.read(UInt8.self)
      guard tag > previousTag else { throw .invalid("histogram order") }
      previousTag = tag
      let histogram = try DurationHistogram(decoding: &input)
      if let kind = OperationKind(rawValue: tag) { durations[kind] = histogram }
    }
  }

  private mutating func decodeMemberDetails(_ input: inout Span<UInt8>) throws(WireError) {
    for index in members.indices {
      members[index].targetRole = try input.readCase("member target role")
      members[index].priority = try input.read()
      members[index].incarnation = try input.read()
    }
  }

  private func encodeSections(into output: inout [UInt8]) {
    let hasLinks = members.contains { $0.link != LinkStatistics() }
    let hasLiveMembers = members.contains(where: \.appearsAlive)
    output.append(9 + UInt8([!alarms.isEmpty, hasLinks, hasLiveMembers].count { $0 }))
    output.appendSection(1) { output in
      for (tag, value) in fields.sorted(by: { $0.key < $1.key }) {
        output.append(littleEndian: tag)
        output.append(littleEndian: value)
      }
    }
    output.appendSection(2) { output in
      for member in members {
        output.append(member.targetRole.rawValue)
        output.append(member.priority)
        output.append(littleEndian: member.incarnation)
      }
    }
    output.appendSection(3) { output in
      for member in members { output.append(littleEndian: member.nanosecondsSinceContact) }
    }
    output.appendSection(4) { output in
      for kind in OperationKind.allCases {
        guard let histogram = durations[kind] else { continue }
        output.append(kind.rawValue)
        histogram.encode(into: &output)
      }
    }
    output.appendSection(5) { output in
      for event in historyEvents { event.encode(into: &output) }
    }
    output.appendSection(6) { output in
      for sample in samples { sample.encode(into: &output) }
    }
    output.appendSection(7) { $0 += members.map { $0.fault?.rawValue ?? 0 } }
    if !alarms.isEmpty { output.appendSection(8) { $0 += alarms.flatMap { $0.encoded() } } }
    if hasLinks { output.appendSection(9) { $0 += members.flatMap { $0.link.encoded() } } }
    output.appendSection(10) { output in
      output.append(shortText: version)
      output.append(shortText: clusterName)
    }
    output.appendSection(11) { output in
      for peer in initialPeers {
        peer.id.encode(into: &output)
        output.append(peer.isReachable ? 1 : 0)
        output.append(shortText: peer.address)
      }
    }
    if hasLiveMembers { output.appendSection(12) { $0 += members.map { $0.appearsAlive ? 1 : 0 } } }
  }
}

extension Span<UInt8> {
  /// Reads a UTF-8 string with a 1-byte length prefix.
  package mutating func readShortText(_ fieldName: String) throws(WireError) -> String {
    let byteCount = Int(try read(UInt8.self))
    guard let text = String(validating: try readBytes(byteCount), as: UTF8.self) else {
      throw .invalid("UTF-8 in \(fieldName)")
    }
    return text
  }
}

extension [UInt8] {
  /// Appends a section's kind and length, calling `body` to write its contents.
  fileprivate mutating func appendSection(_ kind: UInt8, _ body: (inout [UInt8]) -> Void) {
    append(kind)
    let start = count
    append(littleEndian: UInt32(0))
    body(&self)
    overwrite(at: start, littleEndian: UInt32(count - start - 4))
  }

  /// Appends a UTF-8 string with a 1-byte length prefix.
  package mutating func append(shortText text: String) {
    let bytes = text.utf8
    precondition(bytes.count <= 255, "string exceeds 255 bytes")
    append(UInt8(bytes.count))
    append(contentsOf: bytes)
  }
}
