import RoostBase
import RoostClientCore
import RoostRaft
import RoostReplica
import RoostServer
import RoostStorage
import RoostStore
import RoostWire

/// Checks: of each turn as it happens, of the whole when it is over.
extension SimulatedCluster {
  /// Looks at what a node has done in its turn.
  func checkTurn(_ node: SimulatedNode, _ life: NodeProcess) {
    let (leadership, applied) = life.withReplica { ($0.leaderReport, $0.applied) }
    let term = leadership.term
    report.highestTerm = max(report.highestTerm, term.rawValue)
    if leadership != life.leadership {
      life.leadership = leadership
      recordCoverage(leadership, of: node, life)
    }
    if leadership.role == .leader, life.ledIn != term { checkLeader(node, life, term) }
    guard life.checked < applied else { return }
    while life.checked < applied {
      life.checked = life.checked.next
      let index = life.checked
      guard let entry = life.withReplica({ $0.consensus.entry(at: index) }) else { continue }
      if let problem = checker.didApply(entry, in: term, at: now) {
        reportViolation(problem.kind, "node \(node.id): \(problem.text)")
      }
    }
    report.committedCount = checker.entries.count
    let hash = life.withReplica { $0.state.stateHash }
    if life.storage.corruption == nil, let problem = checker.checkStateHash(hash, at: life.checked)
    {
      reportViolation("states differ", "node \(node.id): \(problem)")
    }
    checkClientAssumptions()
  }

  // MARK: Liveness

  /// Whether no call is under way and every node has applied all that any has.
  var isQuiet: Bool {
    guard clients.allSatisfy({ $0.calls.isEmpty }), !watches.contains(where: isBehind),
      textDrivers.allSatisfy({ !$0.isBusy })
    else { return false }
    let committed = LogIndex(UInt64(checker.entries.count))
    return nodes.allSatisfy { node in
      guard let life = node.process else { return false }
      return life.withReplica({ $0.applied == committed && $0.isIdle }) && life.storage.isIdle
        && life.connections.values.allSatisfy { $0.pendingResponses.isEmpty }
    }
  }

  /// Finds out under which names the log has the puts that had none of their own.
  private func nameHTTPCalls() {
    for place in history.indices where history[place].client >= clients.count {
      guard history[place].identity == nil, history[place].isCommand,
        case .command(.operation(.put(let put))) = history[place].kind
      else { continue }
      let names = checker.names(of: put)
      history[place].identity = names.first
      if names.count > 1 {
        reportViolation(
          "executed twice",
          "\(history[place]) is in the log under \(names.count) names"
        )
      }
    }
  }

  /// After everything was healed, calls succeed, and all nodes come to know the same.
  func checkLiveness(isQuiet: Bool, probes: PartialRangeFrom<Int>) {
    guard report.violations.isEmpty else { return }
    if !isQuiet {
      let busy =
        clients.filter { !$0.calls.isEmpty }.map { $0.number + 1 }
        + textDrivers.filter { $0.isBusy }.map { $0.client.number + 1 }
      let places = nodes.map { node in
        node.process.map {
          let waits = $0.server.replica.isIdle ? "" : ", somebody waits"
          let owed = $0.connections.values.reduce(0) { $0 + $1.pendingResponses.count }
          let debt = owed == 0 ? "" : ", \(owed) answers owed"
          return "\($0.server.replica.applied) of \($0.server.replica.consensus.lastIndex)" + waits
            + debt
        } ?? "down"
      }
      let behind = watches.indices.filter { isBehind(watches[$0]) }
      return reportViolation(
        "not quiet",
        "calls of clients \(busy) and watches \(behind) are under way; nodes have applied \(places) of \(checker.entries.count)"
      )
    }
    for call in history[probes.lowerBound...] {
      guard case .failed(let failure) = call.result, failure.reason != .sessionEnded,
        !call.wasRejectedAtCapacity, !checker.waited(call, failure)
      else { continue }
      let word = call.identity.flatMap { checker.execution(of: $0) }.map {
        "; the log says since \(timeText($0.appliedAt)): \(ClusterChecker.describe($0.reply))"
      }
      return reportViolation(
        "not live",
        "a call failed although all was well: \(call)\(word ?? "")"
      )
    }
  }

  // MARK: History

  func checkHistory() {
    guard report.violations.isEmpty else { return }
    nameHTTPCalls()
    checkReplies()
    checkRevisions()
    checkStaleReads()
    checkMonotonicReads()
    checkKeys()
    checkSums()
    checkGuest()
  }

  /// Every reply to a request is the one that the log gave it, and what did not happen did not.
  private func checkReplies() {
    for call in history where call.isCommand {
      guard let problem = checker.check(call) else { continue }
      reportViolation(problem.kind, problem.text)
    }
  }

  /// What a call saw is never older than what was known before it began.
  private func checkRevisions() {
    var newest = Revision.zero
    let ends = history.indices.filter { history[$0].revision != nil }
      .sorted { (history[$0].endedAt ?? 0, $0) < (history[$1].endedAt ?? 0, $1) }
    var next = 0
    for call in history where call.mustBeNew {
      guard let revision = call.revision else { continue }
      while next < ends.count, let end = history[ends[next]].endedAt, end < call.startedAt {
        newest = max(newest, history[ends[next]].revision ?? .zero)
        next += 1
      }
      guard revision < newest || call.isWrite && revision == newest else { continue }
      reportViolation("stale", "\(call) although revision \(newest) was known before")
    }
  }

  /// Nobody sees an older state than it has seen before, whichever node it asks.
  private func checkMonotonicReads() {
    for call in history {
      guard let revision = call.revision, revision < call.knownRevision else { continue }
      reportViolation(
        "time runs back",
        "\(call) although the client had seen revision \(call.knownRevision)"
      )
    }
  }

  /// A read that may be old still shows a state that was.
  private func checkStaleReads() {
    for call in history {
      if let problem = checker.record.check(call) { reportViolation("never was", problem) }
    }
  }

  /// The history of each key can be explained by calls that take effect one at a time.
  private func checkKeys() {
    var calls: [[UInt8]: [RegisterCall]] = [:]
    for call in history {
      guard let key = call.key, let register = registerCall(call) else { continue }
      calls[key, default: []].append(register)
    }
    for key in calls.keys.sorted(by: { $0.lexicographicallyPrecedes($1) }) {
      guard let own = calls[key] else { continue }
      switch RegisterChecker.check(own) {
      case .linearizable: continue
      case .undecided: report.undecidedKeys += 1
      case .notLinearizable(let refusal):
        let states = refusal.possible.prefix(4).map { "\($0.value) v\($0.version)" }
        reportViolation(
          "not linearizable",
          "\(own[refusal.call].name), but \(text(key)) can be \(states)"
        )
      }
    }
  }

  /// Whoever reads all accounts at once finds that nothing was made or lost by moving it.
  private func checkSums() {
    for call in history {
      guard case .query(_, .range(let range)) = call.kind,
        range.range == KeyRange(prefix: Array("a".utf8)), case .page(let page) = call.reply
      else { continue }
      let sum = page.entries.reduce(0) { $0 + (WorkloadPlan.number(in: $1.value) ?? 0) }
      guard sum != 0, page.next == nil else { continue }
      reportViolation("not atomic", "\(call): the accounts' sum is \(sum)")
    }
  }

  /// A call as the register checker takes it; nil if it can't have had an effect and saw nothing.
  private func registerCall(_ call: RecordedCall) -> RegisterCall? {
    guard let action = call.registerAction else { return nil }
    if case .answered(let bytes) = call.result, let reply = call.reply,
      !ClusterChecker.isTooLate(bytes)
    {
      guard let outcome = reply.registerOutcome else { return nil }
      return RegisterCall(
        action,
        outcome,
        during: call.startedAt...(call.endedAt ?? .max),
        name: "\(call)"
      )
    }
    // Nobody heard the answer: the log knows what it was, and when it can't have happened any later.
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
  /// The key of a call on one key, unless it may show an old state.
  var key: [UInt8]? {
    switch kind {
    case .query(.serializable, _): nil
    case .query(_, .get(let get)): get.revision == .zero ? get.key : nil
    case .command(.operation(.put(let put))): put.isRegister ? put.key : nil
    case .command(.operation(.delete(let delete))): delete.key
    case .command(.operation(.update(let update))): update.key
    case .command(.machine(let command)): TallyMachine.key(in: command.bytes)
    case .query(_, .machine(let question)): TallyMachine.key(in: question)
    default: nil
    }
  }

  var registerAction: RegisterCall.Action? {
    switch kind {
    case .query(_, .get), .query(_, .machine): return .read
    case .command(.machine(let command)): return .add(TallyMachine.change(in: command.bytes))
    case .command(.operation(.put(let put))):
      let value = WorkloadPlan.number(in: put.value) ?? 0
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

  /// The store's revision that the answer names, unless an old one was asked for.
  var revision: Revision? {
    if case .query(_, .get(let get)) = kind, get.revision != .zero { return nil }
    if case .query(_, .range(let range)) = kind, range.revision != .zero { return nil }
    return namedRevision
  }

  private var namedRevision: Revision? {
    switch reply {
    case .written(let written): written.revision
    case .deleted(let deleted): deleted.revision
    case .value(let revision, _): revision
    case .transaction(let reply): reply.revision
    case .page(let page): page.revision
    default: nil
    }
  }

  /// Whether the answer shows a change that the call made.
  var isWrite: Bool {
    switch reply {
    case .written: true
    case .deleted(let deleted): deleted.count > 0
    case .transaction: true
    default: false
    }
  }

  var mustBeNew: Bool {
    if case .query(.serializable, _) = kind { false } else { true }
  }
}

extension Put {
  /// Whether the key is one that only calls on it change.
  fileprivate var isRegister: Bool {
    options.lifetime == .unbounded && key.first != UInt8(ascii: "d")
  }
}

extension Reply {
  var registerOutcome: RegisterCall.Outcome? {
    switch self {
    case .value(_, let entry): .saw(entry.register)
    case .written(let written): .written(version: written.version, number: written.number)
    case .deleted(let deleted): .deleted(deleted.count > 0)
    case .machine(.answered(let bytes)): TallyMachine.outcome(in: bytes)
    case .failure(let failure) where failure.code == .conditionFailed: .rejected
    default: nil
    }
  }
}

extension KeyValue? {
  /// What the checkers look at.
  var register: RegisterState {
    guard let self else { return .absent }
    return RegisterState(value: WorkloadPlan.number(in: self.value) ?? -1, version: self.version)
  }
}
