package import RoostBase
package import RoostWire

/// The latency histograms, failure counts, and event history reported in a node's status.
///
/// Recording a request costs two additions. All other work runs at most once per turn.
package struct NodeMetrics: Sendable {
  private static let maxHistoryEvents = 24

  private let node: NodeID
  /// The nanoseconds without contact after which the leader considers a member unreachable.
  private let unreachableThreshold: UInt64
  /// The last contact time for each member, in order of first contact.
  private var contacts: [(member: NodeID, time: Instant)] = []
  private var durations = [DurationHistogram](
    repeating: DurationHistogram(),
    count: OperationKind.allCases.count
  )
  private var failures: [StatusField: UInt64] = [:]
  private var history: [(at: Instant, event: NodeHistoryEvent)] = []
  private var samples: [(endedAt: Instant, sample: NodeSample)] = []
  private var sampledAt: Instant
  /// The cumulative write histogram as of the last sample.
  private var sampledWrites = DurationHistogram()
  private var sampledReads: UInt64 = 0

  private var leader = NodeID.zero
  private var term = Term.zero
  private var leaderSince: Instant
  private var lastLeaderContact: Instant
  private var leaderChanges: UInt64 = 0

  package init(
    of node: NodeID,
    startedAt now: Instant,
    unreachableThreshold: Duration = .seconds(1)
  ) {
    self.node = node
    self.unreachableThreshold = unreachableThreshold.wholeNanoseconds
    leaderSince = now
    lastLeaderContact = now
    sampledAt = now
  }

  // MARK: Recording

  /// Records the duration of an operation.
  package mutating func recordDuration(_ kind: OperationKind, in nanoseconds: UInt64) {
    durations[Int(kind.rawValue) - 1].add(nanoseconds)
  }

  /// Counts an error reply, ignoring errors caused by the client.
  package mutating func didFail(_ code: ErrorCode) {
    switch code {
    case .noQuorum, .notLeader: failures[.failedNoQuorum, default: 0] += 1
    case .leadershipLost, .timedOut: failures[.failedLeadershipLost, default: 0] += 1
    case .busy, .overloaded, .shuttingDown: failures[.failedBusy, default: 0] += 1
    case .diskFull, .storageQuotaExceeded, .outOfMemory: failures[.failedNoSpace, default: 0] += 1
    default: break
    }
  }

  /// Records that a message arrived from a member.
  package mutating func recordContact(_ member: NodeID, now: Instant) {
    guard let index = contacts.firstIndex(where: { $0.member == member }) else {
      return contacts.append((member, now))
    }
    if let downtime = unreachableDuration(of: contacts[index], now: now) {
      recordEvent(
        NodeHistoryEvent(.becameUnreachable, subject: member),
        now: now.earlier(by: downtime)
      )
      recordEvent(
        NodeHistoryEvent(.becameReachable, subject: member, durationNanoseconds: downtime),
        now: now
      )
    }
    contacts[index].time = now
  }

  /// Returns how long a member has been unreachable in nanoseconds, or `nil` if it is reachable.
  ///
  /// Only the leader tracks reachability, because followers don't normally contact each other.
  private func unreachableDuration(
    of contact: (member: NodeID, time: Instant),
    now: Instant
  ) -> UInt64? {
    guard leader == node else { return nil }
    let elapsed = now.nanoseconds(since: max(contact.time, leaderSince))
    return elapsed > unreachableThreshold ? elapsed : nil
  }

  /// Appends an event to the history, dropping the oldest one if the history is full.
  package mutating func recordEvent(_ event: NodeHistoryEvent, now: Instant) {
    if history.count == Self.maxHistoryEvents { history.removeFirst() }
    history.append((now, event))
  }

  /// Records leader changes and takes periodic samples.
  ///
  /// Call this once per turn.
  package mutating func didFinishTurn(
    leader: NodeID,
    term: Term,
    lastIndex: LogIndex,
    nanosecondsSinceContact: UInt64,
    now: Instant
  ) {
    if now.nanoseconds(since: sampledAt) >= NodeSample.intervalNanoseconds {
      sample(term: term, lastIndex: lastIndex, now: now)
    }
    defer { if leader != .zero { lastLeaderContact = now.earlier(by: nanosecondsSinceContact) } }
    guard leader != self.leader || term != self.term else { return }
    if leader != .zero {
      let gap = now.nanoseconds(since: lastLeaderContact)
      let isFirst = leaderChanges == 0
      leaderChanges += 1
      leaderSince = now
      recordEvent(
        NodeHistoryEvent(
          .elected,
          subject: leader,
          value: term.rawValue,
          // The leaderless period is unknown for the first leader after startup.
          durationNanoseconds: isFirst ? 0 : gap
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
    if samples.count == NodeSample.maxCount { samples.removeFirst() }
    samples.append((now, sample))
    (sampledWrites, sampledReads) = (writes, reads)
    // Advance by a fixed interval so that irregular turns don't make the sample times drift.
    let next = sampledAt.advanced(byNanoseconds: NodeSample.intervalNanoseconds)
    sampledAt = now.nanoseconds(since: next) < NodeSample.intervalNanoseconds ? next : now
  }

  // MARK: Reporting

  /// Adds the collected metrics to `status`.
  package func report(into status: inout NodeStatus, now: Instant) {
    for (index, kind) in OperationKind.allCases.enumerated() {
      status.durations[kind] = durations[index]
    }
    for field in StatusField.failures { status[field] = failures[field] ?? 0 }
    status[.leaderChanges] = leaderChanges
    status[.leaderNanoseconds] = leader == .zero ? 0 : now.nanoseconds(since: leaderSince)
    for index in status.members.indices {
      let id = status.members[index].id
      let lastContact = contacts.first { $0.member == id }?.time
      status.members[index].nanosecondsSinceContact =
        id == node ? 0 : lastContact.map { now.nanoseconds(since: $0) } ?? .max
    }
    status.historyEvents = history.map { timestamp, event in
      var event = event
      event.ageNanoseconds = now.nanoseconds(since: timestamp)
      return event
    }
    status.samples = samples.map { endedAt, sample in
      var sample = sample
      sample.ageMilliseconds = UInt32(clamping: now.nanoseconds(since: endedAt) / 1_000_000)
      return sample
    }
    for contact in contacts {
      guard let downtime = unreachableDuration(of: contact, now: now) else { continue }
      var event = NodeHistoryEvent(.becameUnreachable, subject: contact.member)
      event.ageNanoseconds = downtime
      status.historyEvents.append(event)
    }
  }
}

extension Instant {
  fileprivate func earlier(by nanoseconds: UInt64) -> Instant {
    Instant(nanoseconds: self.nanoseconds - min(self.nanoseconds, nanoseconds))
  }
}
