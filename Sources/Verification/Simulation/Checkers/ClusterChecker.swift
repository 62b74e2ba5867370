import RoostBase
import RoostRaft
import RoostStore
import RoostWire

/// Checks cluster-wide invariants using the internal state of every node.
///
/// The first node to apply an entry defines the log at that index. All other nodes, and the same
/// node after a restart, must agree. An oracle state machine that never crashes applies this log
/// and produces the expected reply to each request.
struct ClusterChecker {
  /// The result of applying a request.
  struct Execution {
    let appliedAt: UInt64
    var reply: [UInt8]
    /// The time at which a queued acquire was resolved.
    var resolvedAt: UInt64?
  }

  /// Identifies a request across retries.
  enum RequestKey: Hashable {
    case session(SessionID, SequenceNumber)
    case oneShot(high: UInt64, low: UInt64)

    init(_ identity: RequestIdentity) {
      switch identity {
      case .session(let session, let sequence, _): self = .session(session, sequence)
      case .oneShot(let id, _): self = .oneShot(high: id.high, low: id.low)
      }
    }
  }

  /// A session's request to renew a set of leases.
  struct Renewal: Hashable {
    let session: SessionID
    let leases: [UInt64]
  }

  /// The index of the last entry in the state that the cluster was restored from, or 0.
  private var baseIndex = LogIndex.zero
  /// The keys and application counters that the cluster was restored with.
  private(set) var initialRegisters: [[UInt8]: RegisterState] = [:]
  /// The committed log, starting after `baseIndex`.
  private(set) var entries: [LogEntry] = []
  private(set) var executions: [RequestKey: Execution] = [:]
  /// The one-shot requests that have executed, as they appear in the log.
  private(set) var oneShots: [(request: [UInt8], expiry: ClusterTime)] = []
  private(set) var oracle: ReplicatedState
  private(set) var locks = LockModel()
  private(set) var permissions = PermissionsModel()
  private(set) var quotas = QuotaModel()
  /// The executions of lease renewals, which are idempotent and have no sequence numbers.
  private(set) var renewals: [Renewal: [Execution]] = [:]
  private var logChecker = LogChecker()
  private(set) var record: ChangeRecord
  private var timeChecker = TimeChecker()
  private var footprintChecker = FootprintChecker()
  /// The session and lease IDs that this cluster and all earlier ones have generated.
  private var issuedIDs: Set<UInt64> = []
  /// Whether to compare entry timestamps with simulated time.
  ///
  /// The comparison is valid only in runs without clock jumps.
  let checksTime: Bool
  private var abortedRequests: Set<RequestKey> = []
  /// The requests that were rejected because there was no room for their replies.
  private(set) var requestsOverLimit: Set<RequestKey> = []
  /// The simulated time of the latest such rejection, or of one at the storage quota.
  private(set) var lastCapacityErrorTime: UInt64 = 0
  /// The request IDs of the committed puts, keyed by `[key, value]`.
  ///
  /// Clients write each such pair only once.
  private var putIdentities: [[[UInt8]]: [RequestIdentity]] = [:]
  private(set) var coverage = CoverageCounts()
  private var output = AppliedOutput()
  /// The state hash after each entry.
  private var hashes: [UInt64] = []
  private var leaders: [Term: NodeID] = [:]
  private var allowsArbitraryRequests = false
  /// The limits of the state, which excuse some rejections if they are below the defaults.
  var limits = StateLimits()

  init(_ oracle: ReplicatedState, checksTime: Bool) {
    self.oracle = oracle
    record = ChangeRecord(observing: oracle)
    self.checksTime = checksTime
  }

  /// Drops the models' assumptions about which requests the simulator's own workload sends.
  mutating func allowArbitraryRequests() {
    locks.allowsArbitraryRequests = true
    quotas.allowsArbitraryRequests = true
    record.allowsRecreation = true
    allowsArbitraryRequests = true
  }

  /// The index of the last committed entry.
  var commitIndex: LogIndex { LogIndex(baseIndex.rawValue + UInt64(entries.count)) }

  /// The committed entry at `index`, or `nil` if this cluster hasn't committed one there.
  subscript(index: LogIndex) -> LogEntry? {
    index > baseIndex && index <= commitIndex ? entries[offset(of: index)] : nil
  }

  private func offset(of index: LogIndex) -> Int {
    Int(index.rawValue) - Int(baseIndex.rawValue) - 1
  }

  /// An invariant violation.
  struct Finding {
    let kind: String
    let text: String
  }

  // MARK: Nodes

  /// Records entries that a node is about to append, returning any violation.
  ///
  /// `term` is the term of the entry that precedes them.
  mutating func willWrite(_ newEntries: [LogEntry], after term: Term?, at time: UInt64) -> String? {
    if checksTime {
      for entry in newEntries where entry.index > commitIndex {
        timeChecker.willWrite(entry.position, at: time)
      }
    }
    return logChecker.willWrite(newEntries, after: term)
  }

  /// Records that a node in `term` applied an entry, returning any violation.
  mutating func didApply(_ entry: LogEntry, in term: Term, at time: UInt64) -> Finding? {
    let index = offset(of: entry.index)
    if index < entries.count {
      guard entries[index] != entry else { return nil }
      let text = """
        entry \(entry.index) has term \(entry.term) and \(entry.payload.count) bytes here, \
        but term \(entries[index].term) and \(entries[index].payload.count) bytes elsewhere
        """
      return Finding(kind: "logs differ", text: text)
    }
    guard index == entries.count else {
      return Finding(kind: "log gap", text: "entry \(entry.index) applied after \(commitIndex)")
    }
    if entry.term < entries.last?.term ?? .zero || entry.time < oracle.time {
      let text = "entry \(entry.index) has a lower term or timestamp than the previous entry"
      return Finding(kind: "entry out of order", text: text)
    }
    entries.append(entry)
    logChecker.didCommit(in: term)
    if checksTime, let problem = timeChecker.didApply(entry, at: time) {
      return Finding(kind: "cluster time too fast", text: problem)
    }
    return applyToOracle(entry, at: time).map { Finding(kind: "invariant violated", text: $0) }
  }

  /// Returns a violation if a node's state hash at `index` differs from the oracle's.
  func checkStateHash(_ hash: UInt64, at index: LogIndex) -> String? {
    guard index > baseIndex, offset(of: index) < hashes.count else { return nil }
    let expected = hashes[offset(of: index)]
    return hash == expected ? nil : "state hash at index \(index) is \(hash), expected \(expected)"
  }

  /// Records the leader of `term`, returning a violation if the term already has a different
  /// leader.
  mutating func recordLeader(_ node: NodeID, in term: Term) -> String? {
    let existingLeader = leaders[term]
    leaders[term] = node
    guard let existingLeader, existingLeader != node else { return nil }
    return "node \(existingLeader) and node \(node) are both leaders in term \(term)"
  }

  /// Checks the Leader Completeness property for a leader whose log starts at `first`.
  func checkLeader(
    in leaderTerm: Term,
    from first: LogIndex,
    term: (LogIndex) -> Term?
  ) -> String? {
    logChecker.checkLeader(in: leaderTerm, committed: entries, from: first, term: term)
  }

  // MARK: State machine semantics

  private mutating func applyToOracle(_ entry: LogEntry, at time: UInt64) -> String? {
    output.removeAll()
    let payload = entry.kind == .requests ? entry.payload : []
    if entry.kind == .level, let change = try? LevelChange(decodingAll: entry.payload) {
      oracle.applyLevelChange(change)
    }
    let statusBefore = oracle.status
    oracle.apply(payload, at: entry.index, time: entry.time, into: &output)
    quotas.beginEntry(byteCount: payload.count, before: statusBefore, after: oracle.status)
    hashes.append(oracle.stateHash)
    locks.beginEntry()
    var input = payload.span
    var requestIndex = 0
    var hasOrders = false
    while let bytes = try? input.readPrefixedBytes("request", limit: .max) {
      let reply = [UInt8](output.replyBytes[output.replyRange(requestIndex)])
      requestIndex += 1
      if RequestHeader(bytes.span).kind == .machineTransaction { hasOrders = true }
      if let problem = checkRequest(bytes, reply, of: entry, at: time) { return problem }
    }
    return checkEvents(of: entry, at: time) ?? locks.endEntry() ?? checkChanges(of: entry)
      ?? locks.checkOrphans(at: entry.time)
      ?? (hasOrders && !allowsArbitraryRequests ? OrderWorkload.check(oracle) : nil)
  }

  /// Checks the lock events that the entry produced.
  private mutating func checkEvents(of entry: LogEntry, at time: UInt64) -> String? {
    for sessionEvent in output.events {
      guard let event = try? Event(decodingAll: [UInt8](output.eventBytes[sessionEvent.bytes]))
      else {
        return "failed to decode an event"
      }
      if case .lockLost(let token, _) = event { locks.revoke(token) }
      guard case .lockResolved(let sequence, let reply) = event else { continue }
      let requestKey = RequestKey.session(sessionEvent.session, sequence)
      executions[requestKey]?.reply = reply.encoded()
      executions[requestKey]?.resolvedAt = time
      if let problem = locks.observe(sessionEvent.session, sequence, reply, at: entry.time) {
        return problem
      }
    }
    return nil
  }

  private mutating func checkChanges(of entry: LogEntry) -> String? {
    let (first, problem) = record.recordChanges(oracle)
    if let problem { return problem }
    for index in first..<max(first, record.changes.count) {
      let change = record.changes[index]
      let previous = record.entry(before: index)
      if let problem = locks.observe(change, previous: previous, at: entry.time) { return problem }
    }
    let replacedByteCount = record.changes.indices[first...].reduce(0) { sum, index in
      sum + (record.changes[index].isRemoval ? 0 : record.entry(before: index)?.value.count ?? 0)
    }
    if let problem = footprintChecker.check(
      oracle,
      entryByteCount: entry.payload.count,
      replacedByteCount: replacedByteCount
    ) {
      return problem
    }
    let missingKey = locks.claimedKeys.first { key in
      record.entry(of: key, at: oracle.revision) == nil
        && !record.changes[first...].contains { $0.entry.key == key }
    }
    return missingKey.map { "\(text($0)) was claimed, but doesn't exist" }
  }

  private mutating func checkRequest(
    _ bytes: [UInt8],
    _ reply: [UInt8],
    of entry: LogEntry,
    at time: UInt64
  ) -> String? {
    guard let decoded = try? Reply(decodingAll: reply) else {
      return "failed to decode a reply: \(reply)"
    }
    guard let (request, credential) = Self.request(in: bytes) else {
      if allowsArbitraryRequests, decoded.code == .tooLarge { return nil }
      return "failed to decode a request: \(bytes), with reply \(reply)"
    }
    let requestKey = RequestKey(request.identity)
    if let problem = checkPermissions(request, decoded, of: credential, at: time) { return problem }
    let isFirst = executions[requestKey] == nil
    if let problem = locks.observe(request, decoded, at: entry.time, isFirst: isFirst) {
      return problem
    }
    let isRestricted = permissions.isRestricted(credential)
    if isFirst, let problem = quotas.observe(request.command, decoded, isRestricted: isRestricted) {
      return problem
    }
    if let session = Self.idempotentSender(request.identity, of: request.command) {
      if case .renewLeases(let leases) = request.command {
        let renewal = Renewal(session: session, leases: leases)
        renewals[renewal, default: []].append(Execution(appliedAt: time, reply: reply))
      }
      return nil
    }
    if let firstReply = executions[requestKey]?.reply {
      guard Self.isWaiting(firstReply) else { return checkRetry(of: request, firstReply, reply) }
      // The queue position may differ between retries, so record only the final reply.
      if !Self.isWaiting(reply) {
        executions[requestKey] = Execution(appliedAt: time, reply: reply)
      }
      return nil
    }
    if [.overloaded, .storedReplyLimit, .windowExceeded].contains(decoded.code) {
      coverage.hit(.replyCacheFull)
      requestsOverLimit.insert(requestKey)
      lastCapacityErrorTime = time
    }
    if decoded.code == .storageQuotaExceeded { lastCapacityErrorTime = time }
    guard !Self.isNotAdmitted(decoded) else { return nil }
    if let id = Self.generatedID(in: decoded, to: request.command), !issuedIDs.insert(id).inserted {
      return "ID \(id) was issued twice"
    }
    executions[requestKey] = Execution(appliedAt: time, reply: reply)
    if case .oneShot(_, let expiry) = request.identity { oneShots.append((bytes, expiry)) }
    if case .operation(.put(let put)) = request.command {
      putIdentities[[put.key, put.value], default: []].append(request.identity)
    }
    return checkAborts(request, decoded)
  }

  /// Checks that an aborted request wasn't executed, and records a request that this one aborts.
  private mutating func checkAborts(_ request: Request, _ decoded: Reply) -> String? {
    let requestKey = RequestKey(request.identity)
    if abortedRequests.contains(requestKey), decoded != .failure(Failure(.requestAborted)) {
      return "\(request.command) was executed after being reported as aborted"
    }
    if case .cancelAcquire(let sequence) = request.command, decoded == .done,
      case .session(let session, _) = requestKey, executions[.session(session, sequence)] == nil
    {
      abortedRequests.insert(.session(session, sequence))
    }
    guard case .outcome(let outcome) = request.command else { return nil }
    return check(outcome, decoded)
  }

  private static func generatedID(in reply: Reply, to command: Command) -> UInt64? {
    switch (command, reply) {
    case (.openSession, .sessionOpened(let opened)): opened.session.rawValue
    case (.grantLease, .leaseGranted(let id, _)): id
    default: nil
    }
  }

  private mutating func checkRetry(
    of request: Request,
    _ firstReply: [UInt8],
    _ reply: [UInt8]
  ) -> String? {
    guard firstReply == reply || Self.rejectsRetry(reply) else {
      return """
        \(request.command) returned \(Self.describe(firstReply)), but its retry returned \
        \(Self.describe(reply))
        """
    }
    coverage.hit(firstReply == reply ? .retryDeduplicated : .lateRetryRejected)
    return nil
  }

  /// Returns the session of a request that isn't deduplicated, or `nil` for any other request.
  ///
  /// The session is 0 for a one-shot renewal.
  static func idempotentSender(_ identity: RequestIdentity, of command: Command) -> SessionID? {
    switch (identity, command) {
    case (.session(let session, .zero, _), _): session
    case (.oneShot, .renewLeases): SessionID.zero
    default: nil
    }
  }

  private mutating func checkPermissions(
    _ request: Request,
    _ reply: Reply,
    of credential: Credential,
    at time: UInt64
  ) -> String? {
    // A retry gets its original reply even if permissions have changed since, and an aborted
    // request always fails with `requestAborted`.
    let requestKey = RequestKey(request.identity)
    guard executions[requestKey] == nil, !abortedRequests.contains(requestKey),
      !Self.isNotAdmitted(reply)
    else {
      return nil
    }
    return permissions.observe(
      request.command,
      reply,
      of: credential,
      after: oracle.revision,
      at: time
    )
  }

  /// Decodes a logged request, which may have a credential between its request ID and its command.
  private static func request(in bytes: [UInt8]) -> (Request, Credential)? {
    guard let start = RequestLayout.identityByteCount(in: bytes.span),
      let end = RequestLayout.commandOffset(in: bytes.span), end > start
    else { return (try? Request(decodingAll: bytes)).map { ($0, .none) } }
    guard let credential = try? Credential(decodingAll: Array(bytes[(start + 1)..<end])),
      let request = try? Request(decodingAll: Array(bytes[..<start]) + bytes[end...])
    else { return nil }
    return (request, credential)
  }

  /// Checks that the reported outcome of a request matches the log.
  private mutating func check(_ outcome: Outcome, _ reply: Reply) -> String? {
    let requestKey = RequestKey.session(outcome.session, outcome.sequence)
    switch reply {
    case .outcome(.executed(let reportedReply)):
      guard let execution = executions[requestKey],
        execution.reply == reportedReply.encoded() || Self.isWaiting(execution.reply)
      else {
        return
          "\(outcome) was reported as \(reportedReply.traceDescription), which contradicts the log"
      }
    case .outcome(.aborted):
      abortedRequests.insert(requestKey)
      guard let execution = executions[requestKey] else { return nil }
      guard execution.reply != Reply.failure(Failure(.requestAborted)).encoded() else { return nil }
      return "\(outcome) was reported as aborted, but it was executed"
    default: break
    }
    return nil
  }

  /// Returns whether the request was rejected before execution, so a retry may still execute it.
  private static func isNotAdmitted(_ reply: Reply) -> Bool {
    guard case .failure(let failure) = reply else { return false }
    switch failure.code {
    case .windowExceeded, .storedReplyLimit, .overloaded, .sessionExpired, .oneShotExpired,
      .oneShotTooFarAhead, .alreadyAcknowledged, .sessionNotOwned:
      return true
    default: return false
    }
  }

  static func isWaiting(_ reply: [UInt8]) -> Bool {
    if case .lock(.waiting) = try? Reply(decodingAll: reply) { true } else { false }
  }

  /// Returns whether a retry was refused instead of receiving the cached reply.
  private static func rejectsRetry(_ reply: [UInt8]) -> Bool {
    (try? Reply(decodingAll: reply)).map(isNotAdmitted) ?? false
  }

  static func describe(_ reply: [UInt8]) -> String {
    (try? Reply(decodingAll: reply))?.traceDescription ?? "malformed reply"
  }

  /// Returns the request IDs of all committed puts that have the same key and value as `put`.
  func identities(of put: Put) -> [RequestIdentity] { putIdentities[[put.key, put.value]] ?? [] }

  func execution(of identity: RequestIdentity) -> Execution? {
    executions[RequestKey(identity)]
  }
}

// MARK: Restores

extension ClusterChecker {
  /// Creates the checker for a cluster that is restored at the simulated time `time`.
  ///
  /// `latest` is the previous cluster's checker at the end of its run. The data may be older.
  init(continuing restore: RestoreChecker, after latest: ClusterChecker, at time: UInt64) {
    self.init(restore.restored, checksTime: true)
    let entries = oracle.allEntries
    baseIndex = restore.model.commitIndex
    timeChecker.resume(from: oracle.time, at: time)
    record = ChangeRecord(observing: oracle, containing: entries)
    locks = LockModel(restoring: restore, after: latest.locks)
    issuedIDs = latest.issuedIDs
    permissions = restore.model.permissions
    permissions.discardPastPeriods()
    quotas = restore.model.quotas
    for entry in entries { initialRegisters[entry.key] = Optional(entry).register }
    for (counter, state) in oracle.counters.enumerated() {
      initialRegisters[TallyMachine.key(in: Array("\(counter)".utf8))] = state
    }
  }

  /// Returns an earlier copy of this checker after applying the log that ends at `position`.
  ///
  /// That log may end with entries that were never committed. The result is `nil` if no node wrote
  /// such a log or if it violates an invariant.
  func replay(from checkpoint: ClusterChecker, through position: LogPosition) -> ClusterChecker? {
    var uncommitted: [LogEntry] = []
    var last = position
    while last.index > baseIndex, self[last.index]?.term != last.term {
      guard let (entry, previous) = logChecker.entry(at: last), let previous else { return nil }
      uncommitted.insert(entry, at: 0)
      last = previous
    }
    guard last.index >= checkpoint.commitIndex else { return nil }
    var model = checkpoint
    for entry in entries[checkpoint.entries.count..<offset(of: last.index) + 1] + uncommitted {
      model.entries.append(entry)
      guard model.applyToOracle(entry, at: 0) == nil else { return nil }
    }
    return model
  }
}
