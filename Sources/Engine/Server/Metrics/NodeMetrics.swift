package import RoostBase
package import RoostWire

/// The latency histograms, failure counts, and event history reported in a node's status.
///
/// Recording a request costs two additions. All other work runs at most once per turn.
package struct NodeMetrics: Sendable {
  /// What this node has heard from another member.
  private struct Contact {
    let member: NodeID
    var lastMessageAt: Instant?
    /// The time since which the member should have been sending messages, or `nil` if it needn't.
    var expectedSince: Instant?
    var isUnreachable = false

    /// The start of the current period in which the member has failed to send messages.
    var silentSince: Instant? { expectedSince.map { max($0, lastMessageAt ?? $0) } }
  }

  private static let maxHistoryEvents = 24
  /// The nanoseconds without contact after which a member is considered unreachable.
  private static let unreachableThreshold: UInt64 = 1_000_000_000

  private let node: NodeID
  private var contacts: [Contact] = []
  private var durations = [DurationHistogram](
    repeating: DurationHistogram(),
    count: OperationKind.allCases.count
  )
  private var failures: [StatusField: UInt64] = [:]
  private var history: [(at: Instant, event: NodeHistoryEvent)] = []
  private var samples: [(endedAt: Instant, sample: NodeSample)] = []
  private var sampledAt: Instant
  /// The histograms as of the last sample.
  private var sampledDurations: [DurationHistogram]
  private var errorsSinceSample: UInt32 = 0

  private var leader = NodeID.zero
  private var term = Term.zero
  private var leaderSince: Instant
  private var lastLeaderContact: Instant
  private var leaderChanges: UInt64 = 0

  package init(of node: NodeID, startedAt now: Instant) {
    self.node = node
    leaderSince = now
    lastLeaderContact = now
    sampledAt = now
    sampledDurations = durations
  }

  // MARK: Recording

  /// Records the duration of an operation.
  package mutating func recordDuration(_ kind: OperationKind, in nanoseconds: UInt64) {
    durations[Int(kind.rawValue) - 1].add(nanoseconds)
  }

  /// Counts an error reply, and returns `false` instead if it is an answer to the request.
  ///
  /// A failed condition or a busy lock is an answer, so it has a latency like any other.
  package mutating func countFailure(_ code: ErrorCode) -> Bool {
    let field: StatusField
    switch code.reported {
    case .noQuorum, .notLeader, .replicaTooStale: field = .failedNoQuorum
    case .leadershipLost, .timedOut: field = .failedLeadershipLost
    case .busy, .overloaded, .shuttingDown, .notMember, .diverged, .halted: field = .failedBusy
    case .diskFull, .storageQuotaExceeded, .outOfMemory: field = .failedNoSpace
    case .notAuthenticated, .permissionDenied, .rateLimited, .quotaExceeded: field = .failedDenied
    default: return false
    }
    failures[field, default: 0] += 1
    errorsSinceSample &+= 1
    return true
  }

  /// Records that a message arrived from a member.
  package mutating func recordContact(_ member: NodeID, now: Instant) {
    guard let index = contacts.firstIndex(where: { $0.member == member }) else {
      return contacts.append(Contact(member: member, lastMessageAt: now))
    }
    if contacts[index].isUnreachable, let start = contacts[index].silentSince {
      contacts[index].isUnreachable = false
      let downtime = now.nanoseconds(since: start)
      recordEvent(
        NodeHistoryEvent(
          .becameReachable,
          subject: member,
          value: observer,
          durationNanoseconds: downtime
        ),
        now: now
      )
    }
    contacts[index].lastMessageAt = now
  }

  /// Records an event for each of `members` that has stopped sending messages to this node.
  package mutating func reviewContacts(expecting members: [NodeID], now: Instant) {
    for member in members where !contacts.contains(where: { $0.member == member }) {
      contacts.append(Contact(member: member))
    }
    for index in contacts.indices {
      var contact = contacts[index]
      defer { contacts[index] = contact }
      guard members.contains(contact.member) else {
        contact.expectedSince = nil
        contact.isUnreachable = false
        continue
      }
      contact.expectedSince = contact.expectedSince ?? now
      guard !contact.isUnreachable, let start = contact.silentSince,
        now.nanoseconds(since: start) > Self.unreachableThreshold
      else { continue }
      contact.isUnreachable = true
      let event = NodeHistoryEvent(.becameUnreachable, subject: contact.member, value: observer)
      recordEvent(event, now: start)
    }
  }

  /// This node's ID, or 0 if it is the leader and so speaks for the majority.
  private var observer: UInt64 { leader == node ? 0 : node.rawValue }

  /// Appends an event to the history, dropping the oldest one if the history is full.
  package mutating func recordEvent(_ event: NodeHistoryEvent, now: Instant) {
    if history.count == Self.maxHistoryEvents { history.removeFirst() }
    history.append((now, event))
  }

  /// Records leader changes and takes periodic samples, and returns whether it took one.
  ///
  /// Call this once per turn.
  @discardableResult
  package mutating func didFinishTurn(
    leader: NodeID,
    term: Term,
    lastIndex: LogIndex,
    nanosecondsSinceContact: UInt64,
    now: Instant
  ) -> Bool {
    let isSampleDue = now.nanoseconds(since: sampledAt) >= NodeSample.intervalNanoseconds
    if isSampleDue { sample(term: term, lastIndex: lastIndex, now: now) }
    defer { if leader != .zero { lastLeaderContact = now.earlier(by: nanosecondsSinceContact) } }
    guard leader != self.leader || term != self.term else { return isSampleDue }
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
    return isSampleDue
  }

  private mutating func sample(term: Term, lastIndex: LogIndex, now: Instant) {
    func recent(_ kind: OperationKind) -> DurationHistogram {
      durations[Int(kind.rawValue) - 1].since(sampledDurations[Int(kind.rawValue) - 1])
    }
    func microseconds(_ nanoseconds: UInt64?) -> UInt32 {
      UInt32(clamping: (nanoseconds ?? 0) / 1000)
    }
    let writes = recent(.write)
    var sample = NodeSample()
    sample.isLeader = leader == node
    sample.term = term
    sample.lastIndex = lastIndex
    sample.writes = UInt32(clamping: writes.count)
    sample.reads = UInt32(clamping: recent(.read).count)
    sample.errors = errorsSinceSample
    sample.medianMicroseconds = microseconds(writes.quantile(permille: 500))
    sample.p99Microseconds = microseconds(writes.quantile(permille: 990))
    sample.syncMicroseconds = microseconds(recent(.diskSync).quantile(permille: 500))
    if samples.count == NodeSample.maxCount { samples.removeFirst() }
    samples.append((now, sample))
    sampledDurations = durations
    errorsSinceSample = 0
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
      let lastContact = contacts.first { $0.member == id }?.lastMessageAt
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
  }
}
