package import RoostBase

/// What a node is in the present term.
package enum NodeRole: UInt8, Sendable {
  case follower = 0
  case candidate = 1
  case leader = 2
  case learner = 3
  /// No member: it waits to be added, or was removed.
  case outsider = 4
}

/// A number that a node tells of itself; the number of a kind is never used again for another.
package enum StatusField: UInt16, CaseIterable, Sendable {
  /// The version of the membership in force.
  case membershipVersion = 1
  /// 0: no change is under way; 1: new members learn the log; 2: old and new voters decide together.
  case membershipPhase = 2
  /// Of this node's data directory: what a change that makes it a member must name.
  case incarnation = 3
  /// 1 if the newest membership that this node knows was committed.
  case membershipCommitted = 4
  /// Of the state as it is behind the last applied entry: equal on all nodes that have applied the same.
  case stateHash = 5
  /// 1 if that state is not what the majority has: the node serves nobody until a snapshot has replaced it.
  case hasDiverged = 6
  /// The newest feature level of the log that the node's program speaks.
  case supportedFeatureLevel = 7
  /// The level that the log is at.
  case logLevel = 8
  /// 1 if that level is held, so that members may go back to an older program.
  case isLevelHeld = 9
  /// The member that has this node's vote in the present term; 0: none.
  case vote = 10
  /// Leaders that this node has seen since its start.
  case leaderChanges = 11
  /// How long the present leader has led, as far as this node knows, nanoseconds.
  case leaderNanoseconds = 12
  /// The ``MemberFault`` that the node has detected in itself, or 0.
  case fault = 13

  /// Connections now, of clients and members.
  case connections = 16
  case clientConnections = 17
  /// Watches of its clients.
  case watches = 18
  /// Bytes that wait for readers.
  case waitingBytes = 19

  /// Connections that were accepted since the start.
  case accepted = 32
  /// Connections that were refused since there were too many.
  case refusedBusy = 33
  /// Hellos that were refused for another reason.
  case refusedHellos = 34
  /// Connections that ended since their bytes follow no protocol.
  case malformed = 35
  /// Connections that ended since a frame was over its limit.
  case oversized = 36
  /// Connections that ended without a hello, or that stopped in the middle of a frame.
  case silent = 37
  /// Connections that ended since they did not read.
  case slow = 38
  /// Times that a connection was not read for a while since it asked too much at once.
  case flooding = 39
  /// Times that the system had no descriptor for another connection.
  case acceptFailures = 40
  /// Events that were handed to connections.
  case events = 41
  /// Bytes of snapshots that came from a leader.
  case snapshotBytes = 42

  /// Failures that were not the client's own: no leader, a leader that was lost, too much to do, a full disk.
  case failedNoQuorum = 48
  case failedLeadershipLost = 49
  case failedBusy = 50
  case failedNoSpace = 51

  /// Keys in the store, and the bytes of keys and values.
  case keys = 64
  case stateBytes = 65
  case sessions = 66
  /// Locks that are held, and acquires that wait for one.
  case heldLocks = 67
  case waitingAcquires = 68
  /// What keys, values and their history take in memory, and the bytes of values that lie in files alone.
  case stateMemoryBytes = 69
  case storedValueBytes = 70

  /// Of the file system on which the log lies.
  case diskFreeBytes = 80
  case logBytes = 81
  case snapshotFileBytes = 82
  /// Seconds since 1970: when the newest snapshot was written, a backup taken, and the first certificate in use ends.
  case snapshotTime = 83
  case backupTime = 84
  case certificateExpiry = 85
  /// 1 if the newest files of certificates can't be used, and older ones still are.
  case certificateFault = 86

  /// The process: processor time in nanoseconds, memory, open files and how many it may have.
  case processorNanoseconds = 96
  case residentBytes = 97
  case openFiles = 98
  case openFileLimit = 99
  /// Seconds since 1970: the start of the process.
  case startTime = 100

  package static let failures: [StatusField] = [
    .failedNoQuorum, .failedLeadershipLost, .failedBusy, .failedNoSpace,
  ]
}

/// A member as one node sees it.
package struct MemberSummary: Equatable, Sendable {
  package static let addressLimit = 255

  package let id: NodeID
  package let isVoter: Bool
  package let address: String
  /// The last entry that the leader knows the member to hold; 0 where the answering node does not lead.
  package let matched: LogIndex
  /// What it shall be once the change under way is done.
  package var goal: MemberGoal
  package var priority: UInt8 = 1
  /// Of its data directory.
  package var incarnation: UInt64 = 0
  /// How long the answering node has heard nothing of it; all bits: it never did.
  ///
  /// Followers have no reason to talk to each other: only what a leader says is a sign of silence.
  package var nanosecondsSinceContact = UInt64.max
  /// The member's fault as observed by the leader.
  ///
  /// Always `nil` in a follower's status.
  package var fault: MemberFault?

  package init(id: NodeID, isVoter: Bool, address: String, matched: LogIndex) {
    precondition(address.utf8.count <= Self.addressLimit, "an address keeps its limit")
    self.id = id
    self.isVoter = isVoter
    self.address = address
    self.matched = matched
    goal = isVoter ? .voter : .learner
  }
}

/// How a node is: the answer to a status frame.
///
///     offset  size  field
///     0       8     node
///     8       8     cluster
///     16      1     role           0 follower, 1 candidate, 2 leader, 3 learner, 4 no member
///     17      8     term
///     25      8     leader         0: none known
///     33      8     first index    of the log in memory
///     41      8     last index
///     49      8     committed
///     57      8     applied
///     65      8     revision       of the store
///     73      8     cluster time   nanoseconds
///     81      8     quiet for      nanoseconds since the leader, or as leader a quorum, was heard
///     89      8     up for         nanoseconds since the start
///     97      1+n   journal        back end in use: a length and that many bytes of UTF-8
///     ...     2     members        how many follow, each: id 8, voter 1, matched 8, address 1+n
///     ...     1     sections       how many follow, each: kind 1, length 4, and that many bytes
///
/// Section 1: fields, each: number 2 (as in `StatusField`), value 8; ordered by number. Section 2: for each member, in the
/// order from above: goal 1, priority 1, incarnation 8. Section 3: for each member, how long nothing was heard of it, 8.
/// Section 4: for each kind of `OperationKind`, its number 1 and a `DurationHistogram`; ordered by number. Section 5:
/// `NodeHistoryEvent`s, 33 bytes each. Section 6: `NodeSample`s of the last minute, oldest first.
/// Section 7: for each member, its `MemberFault` or 0, 1 byte.
/// Later versions add fields and sections: skip what is unknown.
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
  package var nanosecondsSinceContact: UInt64 = 0
  package var uptimeNanoseconds: UInt64 = 0
  package var journal: String = ""
  package var members: [MemberSummary] = []
  /// Further numbers, by ``StatusField`` where this version knows them.
  package var fields: [UInt16: UInt64] = [:]
  /// What it has measured.
  package var durations: [OperationKind: DurationHistogram] = [:]
  /// What happened to it lately.
  package var historyEvents: [NodeHistoryEvent] = []
  /// What it did in the last minute, oldest first.
  package var samples: [NodeSample] = []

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
    guard let role = NodeRole(rawValue: try input.read()) else { throw .invalid("role") }
    self.role = role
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
    journal = try input.readShortText("journal back end")
    let count = Int(try input.read(UInt16.self))
    guard count <= Self.memberLimit else { throw .invalid("number of members") }
    for _ in 0..<count {
      let id = try NodeID(decoding: &input)
      let isVoter = try input.readFlag("voter flag")
      let matched = try LogIndex(decoding: &input)
      let address = try input.readShortText("address")
      members.append(MemberSummary(id: id, isVoter: isVoter, address: address, matched: matched))
    }
    try decodeSections(&input)
  }

  package func encode(into output: inout [UInt8]) {
    precondition(members.count <= Self.memberLimit, "a cluster keeps its limit")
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
      member.matched.encode(into: &output)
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
        for place in members.indices { members[place].nanosecondsSinceContact = try section.read() }
      case 4: try decodeDurations(&section)
      case 5:
        while !section.isEmpty {
          if let milestone = try NodeHistoryEvent.next(in: &section) {
            historyEvents.append(milestone)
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
      default: break
      }
    }
  }

  private mutating func decodeFields(_ input: inout Span<UInt8>) throws(WireError) {
    var last: UInt16 = 0
    while !input.isEmpty {
      let number = try input.read(UInt16.self)
      guard number > last else { throw .invalid("status field order") }
      last = number
      fields[number] = try input.read(UInt64.self)
    }
  }

  private mutating func decodeDurations(_ input: inout Span<UInt8>) throws(WireError) {
    var last: UInt8 = 0
    while !input.isEmpty {
      let number = try input.read(UInt8.self)
      guard number > last else { throw .invalid("order of measured work") }
      last = number
      let histogram = try DurationHistogram(decoding: &input)
      if let work = OperationKind(rawValue: number) { durations[work] = histogram }
    }
  }

  private mutating func decodeMemberDetails(_ input: inout Span<UInt8>) throws(WireError) {
    for place in members.indices {
      guard let goal = MemberGoal(rawValue: try input.read()) else { throw .invalid("member goal") }
      members[place].goal = goal
      members[place].priority = try input.read()
      members[place].incarnation = try input.read()
    }
  }

  private func encodeSections(into output: inout [UInt8]) {
    output.append(7)
    output.appendSection(1) { output in
      for (number, value) in fields.sorted(by: { $0.key < $1.key }) {
        output.append(littleEndian: number)
        output.append(littleEndian: value)
      }
    }
    output.appendSection(2) { output in
      for member in members {
        output.append(member.goal.rawValue)
        output.append(member.priority)
        output.append(littleEndian: member.incarnation)
      }
    }
    output.appendSection(3) { output in
      for member in members { output.append(littleEndian: member.nanosecondsSinceContact) }
    }
    output.appendSection(4) { output in
      for work in OperationKind.allCases {
        guard let histogram = durations[work] else { continue }
        output.append(work.rawValue)
        histogram.encode(into: &output)
      }
    }
    output.appendSection(5) { output in
      for milestone in historyEvents { milestone.encode(into: &output) }
    }
    output.appendSection(6) { output in
      for sample in samples { sample.encode(into: &output) }
    }
    output.appendSection(7) { $0 += members.map { $0.fault?.rawValue ?? 0 } }
  }
}

extension Span<UInt8> {
  /// Takes UTF-8 behind a length of one byte from the front.
  package mutating func readShortText(_ what: String) throws(WireError) -> String {
    let byteCount = Int(try read(UInt8.self))
    guard let text = String(validating: try readBytes(byteCount), as: UTF8.self) else {
      throw .invalid("UTF-8 in \(what)")
    }
    return text
  }
}

extension [UInt8] {
  /// Appends a section: its kind, its length and what `body` appends.
  fileprivate mutating func appendSection(_ kind: UInt8, _ body: (inout [UInt8]) -> Void) {
    append(kind)
    let start = count
    append(littleEndian: UInt32(0))
    body(&self)
    overwrite(at: start, littleEndian: UInt32(count - start - 4))
  }

  /// Appends UTF-8 behind a length of one byte.
  package mutating func append(shortText text: String) {
    let bytes = text.utf8
    precondition(bytes.count <= 255, "a short text keeps its limit")
    append(UInt8(bytes.count))
    append(contentsOf: bytes)
  }
}
