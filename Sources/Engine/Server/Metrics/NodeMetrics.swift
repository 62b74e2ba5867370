package import RoostBase
package import RoostWire

/// What a node counts while it works, and what of that it tells in its status.
///
/// The server calls it where things happen. A request costs two additions; the rest happens once a turn or less.
package struct NodeMetrics: Sendable {
  /// How many milestones are remembered.
  private static let maxHistoryEvents = 24

  private let node: NodeID
  /// How long the leader may hear nothing of a member before that counts as silence.
  private let silenceLimit: UInt64
  /// When each member was heard last, in the order in which they were first heard.
  private var contacts: [(member: NodeID, heardAt: Instant)] = []
  private var durations = [DurationHistogram](
    repeating: DurationHistogram(),
    count: OperationKind.allCases.count
  )
  private var failures: [StatusField: UInt64] = [:]
  private var history: [(at: Instant, milestone: NodeHistoryEvent)] = []
  private var samples: [(endedAt: Instant, sample: NodeSample)] = []
  private var sampledAt: Instant
  /// What had been measured when the last sample was taken.
  private var sampledWrites = DurationHistogram()
  private var sampledReads: UInt64 = 0

  private var leader = NodeID.zero
  private var term = Term.zero
  private var leaderSince: Instant
  /// When a leader was heard last.
  private var leaderHeardAt: Instant
  private var leaderChanges: UInt64 = 0

  package init(
    of node: NodeID,
    startedAt now: Instant,
    silenceLimit: Duration = .seconds(1)
  ) {
    self.node = node
    self.silenceLimit = silenceLimit.wholeNanoseconds
    leaderSince = now
    leaderHeardAt = now
    sampledAt = now
  }

  // MARK: What happens

  /// Counts the time that a piece of work took.
  package mutating func recordDuration(_ work: OperationKind, in nanoseconds: UInt64) {
    durations[Int(work.rawValue) - 1].add(nanoseconds)
  }

  /// Counts a failure that a client got; those that are the client's own are not counted.
  package mutating func didFail(_ code: ErrorCode) {
    switch code {
    case .noQuorum, .notLeader: failures[.failedNoQuorum, default: 0] += 1
    case .leadershipLost, .timedOut: failures[.failedLeadershipLost, default: 0] += 1
    case .busy, .overloaded, .shuttingDown: failures[.failedBusy, default: 0] += 1
    case .diskFull: failures[.failedNoSpace, default: 0] += 1
    default: break
    }
  }

  /// Notes that bytes came from a member.
  package mutating func recordContact(_ member: NodeID, now: Instant) {
    guard let place = contacts.firstIndex(where: { $0.member == member }) else {
      return contacts.append((member, now))
    }
    if let silence = silence(of: contacts[place], now: now) {
      recordEvent(
        NodeHistoryEvent(.becameUnreachable, subject: member),
        now: now.earlier(by: silence)
      )
      recordEvent(NodeHistoryEvent(.returned, subject: member, timeNanoseconds: silence), now: now)
    }
    contacts[place].heardAt = now
  }

  /// How long a member has been silent, if this node leads and that is too long.
  ///
  /// Followers have no reason to talk to each other, so only a leader can tell.
  private func silence(of contact: (member: NodeID, heardAt: Instant), now: Instant) -> UInt64? {
    guard leader == node else { return nil }
    let silence = now.nanoseconds(since: max(contact.heardAt, leaderSince))
    return silence > silenceLimit ? silence : nil
  }

  /// Remembers something worth telling.
  package mutating func recordEvent(_ milestone: NodeHistoryEvent, now: Instant) {
    if history.count == Self.maxHistoryEvents { history.removeFirst() }
    history.append((now, milestone))
  }

  /// Compares who leads with who did; called once a turn.
  package mutating func didTurn(
    leader: NodeID,
    term: Term,
    lastIndex: LogIndex,
    quietNanoseconds: UInt64,
    now: Instant
  ) {
    if now.nanoseconds(since: sampledAt) >= NodeSample.nanoseconds {
      sample(term: term, lastIndex: lastIndex, now: now)
    }
    defer { if leader != .zero { leaderHeardAt = now.earlier(by: quietNanoseconds) } }
    guard leader != self.leader || term != self.term else { return }
    if leader != .zero {
      let gap = now.nanoseconds(since: leaderHeardAt)
      let isFirst = leaderChanges == 0
      leaderChanges += 1
      leaderSince = now
      recordEvent(
        NodeHistoryEvent(
          .elected,
          subject: leader,
          number: term.rawValue,
          // What was before the start of this node is not known.
          timeNanoseconds: isFirst ? 0 : gap
        ),
        now: now
      )
    }
    self.leader = leader
    self.term = term
  }

  private mutating func sample(term: Term, lastIndex: LogIndex, now: Instant) {
    let writes = durations[Int(OperationKind.write.rawValue) - 1]
    let reads = durations[Int(OperationKind.read.rawValue) - 1].count
    let recent = writes.since(sampledWrites)
    var sample = NodeSample()
    sample.isLeader = leader == node
    sample.term = term
    sample.lastIndex = lastIndex
    sample.writes = UInt32(clamping: recent.count)
    sample.reads = UInt32(clamping: reads - sampledReads)
    sample.medianMicroseconds = UInt32(clamping: (recent.quantile(permille: 500) ?? 0) / 1000)
    sample.p99Microseconds = UInt32(clamping: (recent.quantile(permille: 990) ?? 0) / 1000)
    if samples.count == NodeSample.limit { samples.removeFirst() }
    samples.append((now, sample))
    (sampledWrites, sampledReads) = (writes, reads)
    // In step with the clock, so that a minute has its samples whenever the turns come.
    let next = sampledAt.advanced(byNanoseconds: NodeSample.nanoseconds)
    sampledAt = now.nanoseconds(since: next) < NodeSample.nanoseconds ? next : now
  }

  // MARK: What is told

  /// Fills in what was counted.
  package func report(into status: inout NodeStatus, now: Instant) {
    for (place, work) in OperationKind.allCases.enumerated() {
      status.durations[work] = durations[place]
    }
    for field in StatusField.failures { status[field] = failures[field] ?? 0 }
    status[.leaderChanges] = leaderChanges
    status[.leaderNanoseconds] = leader == .zero ? 0 : now.nanoseconds(since: leaderSince)
    for place in status.members.indices {
      let id = status.members[place].id
      let heardAt = contacts.first { $0.member == id }?.heardAt
      status.members[place].nanosecondsSinceContact =
        id == node ? 0 : heardAt.map { now.nanoseconds(since: $0) } ?? .max
    }
    status.historyEvents = history.map { at, milestone in
      var milestone = milestone
      milestone.ageNanoseconds = now.nanoseconds(since: at)
      return milestone
    }
    status.samples = samples.map { endedAt, sample in
      var sample = sample
      sample.ageMilliseconds = UInt32(clamping: now.nanoseconds(since: endedAt) / 1_000_000)
      return sample
    }
    for contact in contacts {
      guard let silence = silence(of: contact, now: now) else { continue }
      var milestone = NodeHistoryEvent(.becameUnreachable, subject: contact.member)
      milestone.ageNanoseconds = silence
      status.historyEvents.append(milestone)
    }
  }
}

extension Instant {
  fileprivate func earlier(by nanoseconds: UInt64) -> Instant {
    Instant(nanoseconds: self.nanoseconds - min(self.nanoseconds, nanoseconds))
  }
}
