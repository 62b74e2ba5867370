import RoostBase
import RoostClientCore
import RoostRaft
import RoostReplica
import RoostServer
import RoostStorage
import RoostStore
import RoostWire

/// Checks that run after each turn and at the end of the simulation.
extension SimulatedCluster {
  /// Checks a node's leadership changes and newly applied entries after a turn.
  func checkTurn(_ node: SimulatedNode, _ process: NodeProcess) {
    updateIdentity(of: node, process)
    guard !isInSecondCluster(node) else { return }
    checkIdentity(of: node)
    let (leadership, applied) = process.withReplica { ($0.leaderReport, $0.applied) }
    let term = leadership.term
    report.highestTerm = max(report.highestTerm, term.rawValue)
    if leadership != process.leadership {
      recordCoverage(leadership, of: node, process)
      process.leadership = leadership
    }
    if leadership.role == .leader, process.checkedLeaderTerm != term {
      checkLeader(node, process, term)
    }
    if leadership.role == .leader { checkCommitIndex(node, process, term) }
    if process.checkedIndex < applied { checkState(of: node, process, through: applied) }
    // Watches and replies can already show the first requests of a partly applied entry.
    if process.withReplica({ $0.isApplyingEntry }) {
      hit(.entryPaused, on: node)
      checkEntry(at: applied.next, of: node, process)
    }
  }

  private func checkState(of node: SimulatedNode, _ process: NodeProcess, through applied: LogIndex)
  {
    if process.withReplica({ !$0.admitsRequests }) { hit(.appliedOnFullDisk) }
    checkEntries(of: node, process, through: applied)
    if node.divergence == nil, let hash = process.withReplica({ $0.appliedStateHash }),
      let problem = checker.checkStateHash(hash, at: process.checkedIndex)
    {
      reportViolation("states differ", "node \(node.id): \(problem)")
    }
    checkClientAssumptions()
  }

  /// Checks the committed entries of a stopping node, which its restart may replay unobserved.
  func checkStop(of node: SimulatedNode, _ process: NodeProcess) {
    guard !isInSecondCluster(node) else { return }
    checkEntries(of: node, process, through: process.withReplica { $0.consensus.commitIndex })
  }

  private func checkEntries(of node: SimulatedNode, _ process: NodeProcess, through end: LogIndex) {
    while process.checkedIndex < end {
      process.checkedIndex = process.checkedIndex.next
      checkEntry(at: process.checkedIndex, of: node, process)
    }
  }

  /// Compares a committed entry with the checker's log, or adds it if no node has applied it yet.
  private func checkEntry(at index: LogIndex, of node: SimulatedNode, _ process: NodeProcess) {
    guard let entry = process.withReplica({ $0.consensus.entry(at: index) }) else { return }
    let isNew = index > checker.commitIndex
    let term = process.withReplica { $0.consensus.term }
    if let problem = checker.didApply(entry, in: term, at: now) {
      reportViolation(problem.kind, "node \(node.id): \(problem.text)")
    }
    report.committedCount = checker.entries.count
    guard isNew else { return }
    expirations.lastCommitTime = now
    checkExpirations()
  }

  /// Checks that the maintenance and the storage poll that aren't due would have nothing to do.
  func checkWakeups(_ node: SimulatedNode, _ process: NodeProcess) {
    if process.withReplica({ $0.hasMissedMaintenance }) {
      reportViolation("missed wakeup", "node \(node.id) needs maintenance that isn't scheduled")
    }
    if !process.storage.needsPoll, (try? process.storage.takeResults())?.isEmpty != true {
      reportViolation("missed wakeup", "node \(node.id) has storage results that it won't poll")
    }
  }

  // MARK: Liveness

  /// Whether no calls are in flight and every node and watch has caught up.
  var isQuiescent: Bool {
    guard clients.allSatisfy({ $0.calls.isEmpty }), !watches.contains(where: isLagging),
      textDrivers.allSatisfy({ !$0.isBusy })
    else { return false }
    let committed = checker.commitIndex
    return nodes.allSatisfy { node in
      guard let process = node.process else { return false }
      return process.withReplica({ $0.applied == committed && $0.isDataPathIdle })
        && process.storage.isIdle
        && process.connections.values.allSatisfy { $0.pendingResponses.isEmpty }
    }
  }

  /// Fills in the server-assigned request ID of each put that was sent without an ID.
  private func resolveHTTPIdentities() {
    for index in history.indices where history[index].client >= clients.count {
      guard history[index].identity == nil, history[index].isCommand,
        case .command(.operation(.put(let put))) = history[index].kind
      else { continue }
      let identities = checker.identities(of: put)
      history[index].identity = identities.first
      if identities.count > 1 {
        reportViolation(
          "executed twice",
          "\(history[index]) appears in the log with \(identities.count) different request IDs"
        )
      }
    }
  }

  /// Checks that calls succeed and all nodes converge after the faults are healed.
  func checkLiveness(isQuiescent: Bool, probes: PartialRangeFrom<Int>) {
    guard report.violations.isEmpty else { return }
    if !isQuiescent {
      let busyClients =
        clients.filter { !$0.calls.isEmpty }.map { $0.index + 1 }
        + textDrivers.filter { $0.isBusy }.map { $0.client.index + 1 }
      let nodeProgress = nodes.map { node in
        node.process.map {
          let idleSuffix = $0.server.replica.isDataPathIdle ? "" : ", not idle"
          let pendingCount = $0.connections.values.reduce(0) { $0 + $1.pendingResponses.count }
          let pendingSuffix = pendingCount == 0 ? "" : ", \(pendingCount) responses pending"
          return "\($0.server.replica.applied) of \($0.server.replica.consensus.lastIndex)"
            + idleSuffix
            + pendingSuffix
        } ?? "down"
      }
      let laggingWatches = watches.indices.filter { isLagging(watches[$0]) }
      return reportViolation(
        "not quiescent",
        "busy clients: \(busyClients); lagging watches: \(laggingWatches); "
          + "applied entries: \(nodeProgress); commit index: \(checker.commitIndex)"
      )
    }
    for call in history[probes.lowerBound...] {
      guard case .failed(let failure) = call.result, !isExpectedOnHealthyCluster(failure, of: call)
      else { continue }
      let detail = call.identity.flatMap { checker.execution(of: $0) }.map {
        """
        ; reply committed at \(formatTimestamp($0.appliedAt)): \(ClusterChecker.describe($0.reply))
        """
      }
      return reportViolation(
        "liveness",
        "call failed on a healthy cluster: \(call)\(detail ?? "")"
      )
    }
  }

  /// Returns whether a call failed because of its session, a lowered limit, or a busy lock.
  func isExpectedOnHealthyCluster(_ failure: CallFailure, of call: RecordedCall) -> Bool {
    failure.reason == .sessionEnded || call.wasRejectedAtCapacity
      || checker.exceededSessionLimit(call) || checker.timedOutInQueue(call, failure)
  }

  // MARK: History

  func checkHistory() {
    guard report.violations.isEmpty else { return }
    resolveHTTPIdentities()
    checkReplies()
    checkRevisions()
    checkStaleReads()
    checkMonotonicReads()
    checkLinearizability()
    checkSums()
    checkGuest()
    if let problem = EtcdModel.check(etcdCalls, against: checker.record) {
      reportViolation("invalid etcd response", problem)
    } else if let problem = EtcdModel.checkDeletions(etcdCalls, against: checker.record) {
      reportViolation("unexplained deletion", problem)
    }
  }

  /// Checks that every reply matches the log and that rejected requests weren't executed.
  private func checkReplies() {
    for call in history where call.isCommand {
      guard let problem = checker.check(call) else { continue }
      reportViolation(problem.kind, problem.text)
    }
  }

  /// Checks that revisions respect the real-time order of calls.
  ///
  /// If call A completes before call B starts, B must not observe an older revision than A.
  private func checkRevisions() {
    var newest = Revision.zero
    let completionOrder = history.indices.filter { history[$0].revision != nil }
      .sorted { (history[$0].endedAt ?? 0, $0) < (history[$1].endedAt ?? 0, $1) }
    var next = 0
    for call in history where call.requiresLatestRevision {
      guard let revision = call.revision else { continue }
      while next < completionOrder.count, let end = history[completionOrder[next]].endedAt,
        end < call.startedAt
      {
        newest = max(newest, history[completionOrder[next]].revision ?? .zero)
        next += 1
      }
      guard revision < newest || call.isWrite && revision == newest else { continue }
      reportViolation("stale read", "\(call), but revision \(newest) was already observed")
    }
  }

  /// Checks that a client never observes a decreasing revision, even across nodes.
  private func checkMonotonicReads() {
    for call in history {
      guard let revision = call.revision, revision < call.knownRevision else { continue }
      reportViolation(
        "non-monotonic read",
        "\(call), but the client had already seen revision \(call.knownRevision)"
      )
    }
  }

  /// Checks that every read, including stale ones, matches the state at its revision.
  private func checkStaleReads() {
    for call in history {
      if let problem = checker.record.check(call) { reportViolation("invalid read", problem) }
    }
  }

  /// Checks that the history of each key is linearizable.
  private func checkLinearizability() {
    var calls: [[UInt8]: [RegisterCall]] = [:]
    for call in history {
      guard let key = call.key, let register = registerCall(call) else { continue }
      calls[key, default: []].append(register)
    }
    for key in calls.keys.sorted(by: { $0.lexicographicallyPrecedes($1) }) {
      guard let keyCalls = calls[key] else { continue }
      switch RegisterChecker.check(keyCalls, from: checker.initialRegisters[key] ?? .absent) {
      case .linearizable: continue
      case .undecided: report.undecidedKeys += 1
      case .notLinearizable(let counterexample):
        let states = counterexample.possibleStates.prefix(4).map { "\($0.value) v\($0.version)" }
        reportViolation(
          "not linearizable",
          """
          \(keyCalls[counterexample.call].name), but the possible states of \(text(key)) are \
          \(states)
          """
        )
      }
    }
  }

  /// Checks that transfers are atomic by verifying that every read of all accounts sums to zero.
  private func checkSums() {
    for call in history {
      guard case .query(_, .range(let range)) = call.kind,
        range.range == KeyRange(prefix: Array("a".utf8)), case .page(let page) = call.reply
      else { continue }
      let sum = page.entries.reduce(0) { $0 + (WorkloadPlan.integerPrefix(in: $1.value) ?? 0) }
      guard sum != 0, page.next == nil else { continue }
      reportViolation("not atomic", "\(call): accounts sum to \(sum), expected 0")
    }
  }

  /// Converts a call for the register checker, or returns `nil` if it neither read nor wrote.
  private func registerCall(_ call: RecordedCall) -> RegisterCall? {
    guard let action = call.registerAction else { return nil }
    if case .replied(let bytes) = call.result, let reply = call.reply,
      !ClusterChecker.isRefusal(bytes)
    {
      guard let outcome = reply.registerOutcome else { return nil }
      return RegisterCall(
        action,
        outcome,
        during: call.startedAt...(call.endedAt ?? .max),
        name: "\(call)"
      )
    }
    // The client never learned the outcome, so look it up in the log. Treat the call as ending when
    // its entry was applied.
    guard call.isCommand, let execution = call.identity.flatMap({ checker.execution(of: $0) }),
      let outcome = (try? Reply(decodingAll: execution.reply))?.registerOutcome
    else { return nil }
    return RegisterCall(
      action,
      outcome,
      during: call.startedAt...max(call.startedAt, execution.appliedAt),
      name: "\(call)"
    )
  }
}

extension RecordedCall {
  /// The key of a single-key call, or `nil` for other calls and for stale or historical reads.
  var key: [UInt8]? {
    switch kind {
    case .query(.serializable, _): nil
    case .query(_, .get(let get)): get.revision == .zero ? get.key : nil
    case .command(.operation(.put(let put))): put.isRegister ? put.key : nil
    case .command(.operation(.delete(let delete))): delete.key
    case .command(.operation(.update(let update))): update.key
    case .command(.machine(let command)), .command(.machineTransaction(let command, _)):
      TallyMachine.key(in: command.bytes)
    case .query(_, .machine(let query)): TallyMachine.key(in: query)
    default: nil
    }
  }

  var registerAction: RegisterCall.Action? {
    switch kind {
    case .query(_, .get), .query(_, .machine): return .read
    case .command(.machine(let command)), .command(.machineTransaction(let command, _)):
      return .add(TallyMachine.delta(in: command.bytes))
    case .command(.operation(.put(let put))):
      let value = WorkloadPlan.integerPrefix(in: put.value) ?? 0
      switch put.options.condition {
      case nil: return .put(value)
      case .absent: return .putIf(.absent, value)
      case .present: return .putIf(.present, value)
      case .version(let version): return .putIf(.version(version), value)
      default: return nil
      }
    case .command(.operation(.delete)): return .delete
    case .command(.operation(.update(let update))):
      guard case .add(let change) = update.change else { return nil }
      return .add(change)
    default: return nil
    }
  }

  /// The store revision in the reply, or `nil` if there is none or the read was historical.
  var revision: Revision? {
    if case .query(_, .get(let get)) = kind, get.revision != .zero { return nil }
    if case .query(_, .range(let range)) = kind, !range.readsLatest { return nil }
    return switch reply {
    case .written(let written): written.revision
    case .deleted(let deleted): deleted.revision
    case .value(let revision, _): revision
    case .transaction(let reply): reply.revision
    case .page(let page): page.revision
    default: nil
    }
  }

  /// Whether the reply indicates that the call modified the store.
  var isWrite: Bool {
    switch reply {
    case .written: true
    case .deleted(let deleted): deleted.count > 0
    case .transaction: reply?.hasEffect == true
    default: false
    }
  }

  var requiresLatestRevision: Bool {
    if case .query(.serializable, _) = kind { false } else { true }
  }
}

extension Put {
  /// Whether the key is modified only by single-key calls, so it can be modeled as a register.
  fileprivate var isRegister: Bool {
    options.lifetime == .unbounded && key.first != UInt8(ascii: "d")
  }
}

extension Reply {
  var registerOutcome: RegisterCall.Outcome? {
    switch self {
    case .value(_, let entry): .observed(entry.register)
    case .written(let written): .written(version: written.version, number: written.number)
    case .deleted(let deleted): .deleted(deleted.count > 0)
    case .transaction(let reply): reply.results.last?.registerOutcome
    case .machine(.response(let bytes)): TallyMachine.outcome(in: bytes)
    case .failure(let failure) where failure.code == .conditionFailed: .rejected
    default: nil
    }
  }
}

extension KeyValue? {
  /// The entry's value and version as a register state.
  var register: RegisterState {
    guard let self else { return .absent }
    return RegisterState(
      value: WorkloadPlan.integerPrefix(in: self.value) ?? -1,
      version: self.version
    )
  }
}
