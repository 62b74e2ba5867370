import RoostBase
import RoostWire

@testable import RoostRaft
@testable import RoostReplica
@testable import RoostServer

/// One value of everything that members exchange, with a different number in each field.
///
/// The fixtures refer to samples by name, so add a new sample instead of changing a released one.
struct TrafficSamples {
  struct Sample {
    let bytes: [UInt8]
    /// Returns whether the given bytes decode to the sample's value.
    let matches: ([UInt8]) throws -> Bool
  }

  private struct Frame<Body: WireCodable & Equatable>: WireCodable, Equatable {
    let kind: FrameKind
    var correlationID: UInt64 = 0x0102
    let body: Body

    init(_ kind: FrameKind, _ body: Body) {
      self.kind = kind
      self.body = body
    }

    init(decoding input: inout Span<UInt8>) throws(WireError) {
      guard let header = try FrameHeader.next(in: &input, bodyLimit: FrameHeader.bodyLimit) else {
        throw .invalid("frame length")
      }
      kind = header.kind
      correlationID = header.correlationID
      body = try Body(decoding: &input)
    }

    func encode(into output: inout [UInt8]) {
      output += [UInt8].frame(kind, correlationID, body.encoded())
    }
  }

  private(set) var samples: [String: Sample] = [:]
  private let position = LogPosition(term: Term(3), index: LogIndex(40))
  private let identity = ClusterIdentity(0xA1A2)

  init() {
    addCodes()
    addHandshakes()
    addElectionsAndReads()
    addReplication()
    addReports()
    addForwarding()
    addCreation()
    add(.memberStatusReply, "status", status)
    var liveStatus = status
    liveStatus.members[0].appearsAlive = true
    add(.memberStatusReply, "statusWithLiveMember", liveStatus)
    for kind in [FrameKind.probe, .probeReply, .memberStatus] {
      add("\(kind).empty", bytes: .frame(kind, 0))
    }
  }

  /// Returns every case of an enumeration, which doesn't have to be `CaseIterable`.
  static func cases<Code: RawRepresentable>(of type: Code.Type) -> [Code]
  where Code.RawValue == UInt8 {
    (0...UInt8.max).compactMap { Code(rawValue: $0) }
  }

  /// Adds a sample that has no decoder of its own.
  mutating func add(_ name: String, bytes: [UInt8]) {
    samples[name] = Sample(bytes: bytes) { $0 == bytes }
  }

  private mutating func add<Value: WireCodable & Equatable>(_ name: String, _ value: Value) {
    samples[name] = Sample(bytes: value.encoded()) { try Value(decodingAll: $0) == value }
  }

  private mutating func add(_ kind: FrameKind, _ name: String, _ body: some WireCodable & Equatable)
  {
    add("\(kind).\(name)", Frame(kind, body))
  }

  private mutating func addMessage(_ name: String, _ body: Message.Body) {
    add(.consensus, name, Message(term: Term(9), incarnation: Incarnation(0xB1B2), body: body))
  }

  private mutating func addCodes() {
    func addCases<Code: RawRepresentable>(_ name: String, _ type: Code.Type)
    where Code.RawValue == UInt8 {
      for code in Self.cases(of: type) { add("code.\(name).\(code)", bytes: [code.rawValue]) }
    }
    addCases("alarm", Alarm.Kind.self)
    addCases("condition", BootstrapNotice.Condition.self)
    addCases("creation", ServerSettings.CreationMode.self)
    addCases("entry", EntryKind.self)
    addCases("event", NodeHistoryEvent.Kind.self)
    addCases("fault", MemberFault.self)
    addCases("frame", FrameKind.self)
    addCases("handshake", HandshakeResult.self)
    addCases("init", InitReply.Stage.self)
    addCases("operation", OperationKind.self)
    addCases("phase", MembershipPhase.self)
    addCases("requestedRole", MemberTargetRole.self)
    addCases("role", NodeRole.self)
    addCases("targetRole", TargetRole.self)
    for field in StatusField.allCases {
      var bytes: [UInt8] = []
      bytes.append(littleEndian: field.rawValue)
      add("code.status.\(field)", bytes: bytes)
    }
  }

  /// Adds the handshakes, which are the same on both lanes.
  private mutating func addHandshakes() {
    let senders: [(String, ClusterIdentity, NodeID)] = [
      ("empty", .zero, NodeID(2)), ("member", identity, NodeID(2)),
      ("introducer", identity, Link.introducer),
    ]
    for (name, identity, sender) in senders {
      let hello = Hello(
        role: .member,
        cluster: ClusterID(7),
        identity: identity,
        sender: sender,
        receiver: NodeID(3)
      )
      let reply = HelloReply(
        result: sender == Link.introducer ? .unknownMember : .accepted,
        cluster: ClusterID(7),
        identity: identity,
        node: NodeID(3),
        leader: NodeID(5),
        clusterTime: ClusterTime(6)
      )
      add("hello.\(name)", hello)
      add("helloReply.\(name)", reply)
    }
  }

  private mutating func addElectionsAndReads() {
    let preVote = PreVoteRequest(proposedTerm: Term(10), last: position, round: 11)
    addMessage("preVoteRequest", .preVoteRequest(preVote))
    addMessage("preVoteReply", .preVoteReply(round: 11, granted: true))
    addMessage("voteRequest", .voteRequest(VoteRequest(last: position, isTransfer: true)))
    addMessage("voteReply", .voteReply(granted: true))
    addMessage("newerTerm", .newerTerm)
    addMessage("timeoutNow", .timeoutNow)
    let ticket = ReadTicket(bootID: 12, sequence: 13)
    addMessage("readRequest", .readRequest(ticket))
    addMessage("readReply", .readReply(ticket, LogIndex(14)))
    addMessage("readRejected", .readRejected(ticket))
  }

  private mutating func addReplication() {
    let time = ClusterTime(15)
    let entry = LogEntry(
      term: Term(4),
      index: LogIndex(41),
      time: time,
      kind: .membership,
      payload: membership.encoded()
    )
    let append = AppendRequest(previous: position, commit: LogIndex(16), entries: [entry])
    addMessage("append", .append(append))
    addMessage("rejected", .rejected(AppendRejection(previous: LogIndex(50), hint: position)))
    var heartbeat = Heartbeat(commit: LogIndex(16), round: 17, time: time, attachment: 18)
    addMessage("heartbeat", .heartbeat(heartbeat))
    heartbeat.lostThrough = position
    addMessage("heartbeat.lost", .heartbeat(heartbeat))
    let metadata = SnapshotMetadata(
      index: LogIndex(19),
      term: Term(4),
      time: time,
      membership: membership
    )
    let snapshot = SnapshotDescriptor(metadata: metadata, byteCount: 200, checksum: 21)
    let chunk = SnapshotChunk(snapshot: snapshot, offset: 22, bytes: [23, 24])
    addMessage("snapshotChunk", .snapshotChunk(chunk))
    let receipt = SnapshotReceipt(index: LogIndex(19), checksum: 21, byteCount: 22, hasGap: true)
    addMessage("snapshotReceived", .snapshotReceived(receipt))
    addMessage("notice", .notice([25, 26]))
    for step in Self.cases(of: StateCheck.Step.self) {
      add("stateCheck.\(step)", StateCheck(step, at: LogIndex(27), hash: step == .request ? 0 : 28))
    }
  }

  /// Adds a report for each flag, so that two flags can't trade places, and one with every field.
  private mutating func addReports() {
    func addReport(_ name: String, _ change: (inout PeerReport) -> Void) {
      var ack = AppendAck(match: LogIndex(30), received: LogIndex(31), round: 32)
      ack.report.featureLevel = 0x03_0201
      change(&ack.report)
      addMessage("accepted.\(name)", .accepted(ack))
    }
    addReport("backlogged") { $0.isBacklogged = true }
    addReport("loading") { $0.isLoadingSnapshot = true }
    addReport("diverged") { $0.minRepairIndex = LogIndex(33) }
    addReport("due") { $0.attach(.due, isOutOfMemory: false, supportedQuota: 34) }
    addReport("full") { report in
      report.minRepairIndex = LogIndex(33)
      report.diskSpace = .low
      report.attach(.inProgress, isOutOfMemory: true, supportedQuota: 34)
    }
    for level in Self.cases(of: DiskSpaceLevel.self) {
      addReport("disk.\(level)") { $0.diskSpace = level }
    }
  }

  /// Adds the parts of forwarded requests, whose commands and replies are in `log.txt`.
  private mutating func addForwarding() {
    let update = MemberUpdate(NodeID(3), .voter, priority: 4, incarnation: 5, address: [6, 7])
    var change = MembershipChange([update])
    change.version = 8
    change.repliesImmediately = true
    add("admin.change", AdminRequest.change(change))
    add("admin.transfer", AdminRequest.transferLeadership(NodeID(3), term: Term(7)))
    add("admin.hold", AdminRequest.holdLevel(true))
    let replacement = MemberReplacement(NodeID(3), incarnation: 4, address: [6, 7])
    add("admin.replace", AdminRequest.replaceMember(replacement))
    add("credential.token", Credential(token: "token"))
    add("credential.delegated", Credential(token: "token").delegated)
    let name = Array("ann".utf8)
    add("credential.certificate", Credential(commonName: name.span))
    add(.forwardReply, "done", Reply.done)
    add(.forwardReply, "failure", Reply.failure(Failure(.noQuorum, detail: 35)))
  }

  private mutating func addCreation() {
    var notice = BootstrapNotice(incarnation: Incarnation(36), condition: .member)
    notice.identity = ClusterIdentity(37)
    notice.receiverIncarnation = Incarnation(38)
    notice.creationMode = .restore
    notice.admitsAnonymousClients = true
    notice.initialMembers = [NodeID(4), NodeID(5)]
    notice.membership = membership
    add(.bootstrap, "notice", notice)
    var request = InitRequest()
    request.identity = identity
    request.members = [NodeID(4): "m4", NodeID(5): "m5"]
    request.backupByteCount = 60
    request.revisionBump = 41
    request.salvages = true
    request.offset = 42
    request.part = [43, 44]
    add(.forwardInit, "request", request)
    add(.forwardInitReply, "reply", InitReply(.receiving, "text", identity: identity, offset: 45))
  }

  /// A joint membership in which one voter replaces another, after an earlier removal.
  private var membership: Membership {
    var old = Member(NodeID(4), incarnation: Incarnation(70), priority: 71, contact: [72])
    old.isCurrentVoter = true
    old.targetRole = .removed
    let new = Member(NodeID(5), incarnation: Incarnation(73), priority: 74, contact: [75])
    var joint = Membership(version: 76, phase: .joint, members: [old, new])
    joint.succeed(Membership(bootstrap: [Member(NodeID(1), contact: [77])], identity: identity))
    return joint
  }

  private var status: NodeStatus {
    var status = NodeStatus()
    status.node = NodeID(4)
    status.cluster = ClusterID(7)
    status.role = .learner
    status.term = Term(8)
    status.leader = NodeID(9)
    status.revision = Revision(10)
    status.firstIndex = LogIndex(11)
    status.lastIndex = LogIndex(14)
    status.committed = LogIndex(13)
    status.applied = LogIndex(12)
    status.nanosecondsSinceContact = 15
    status.uptimeNanoseconds = 16
    status.journal = "journal"
    status.version = "version"
    status.clusterName = "name"
    status.clusterTime = ClusterTime(17)
    status[.keys] = 18
    var member = MemberSummary(id: NodeID(5), isVoter: true, address: "m5", matchIndex: LogIndex(6))
    member.targetRole = .removed
    member.priority = 19
    member.incarnation = 20
    member.nanosecondsSinceContact = 21
    member.link.failureCount = 22
    member.fault = .lagging
    // The bounds aren't sent, so both sides must agree on them.
    for bound in DurationHistogram.bucketBounds { member.link.roundTrips.add(bound) }
    status.durations[.write, default: DurationHistogram()].add(300_000)
    var event = NodeHistoryEvent(.elected, subject: NodeID(23), value: 24, durationNanoseconds: 25)
    event.ageNanoseconds = 26
    var sample = NodeSample()
    sample.isLeader = true
    sample.term = Term(27)
    sample.lastIndex = LogIndex(28)
    sample.ageMilliseconds = 29
    sample.writes = 30
    sample.reads = 31
    sample.errors = 32
    sample.medianMicroseconds = 33
    sample.p99Microseconds = 34
    sample.syncMicroseconds = 35
    status.members = [member]
    status.historyEvents = [event]
    status.samples = [sample]
    status.alarms = [Alarm(.corrupt, member: 36)]
    status.initialPeers = [InitialPeer(id: NodeID(37), isReachable: true, address: "m37")]
    return status
  }
}
