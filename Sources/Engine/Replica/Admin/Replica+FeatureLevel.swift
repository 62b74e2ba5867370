package import RoostBase
import RoostRaft
import RoostStore
package import RoostWire

/// The feature level of the log: raised once every member speaks the next one, so that nobody finds a command that it does not know.
extension Replica {
  /// Whether the log holds what this program does not know.
  var isOutdated: Bool { !features.level.covers(state.level) }

  /// Sets the features that this binary supports.
  ///
  /// - Returns: The reason why the node must not start, or `nil` if it can replay its data.
  package mutating func setSupportedFeatures(_ features: Features) -> String? {
    self.features = features
    return isOutdated ? upgradeMessage(about: state.level) : incompatibilityInLog()
  }

  private func upgradeMessage(about level: FeatureLevel) -> String {
    guard level.machine == 0 || features.level.machine > 0 else {
      return """
        the data includes version \(level.machine) of an application state machine that this binary \
        doesn't contain. The data directory is intact; start the application on it instead
        """
    }
    return """
      the cluster's log is at level \(level), and this program speaks levels up to \(features.level): install a newer one. \
      Nothing was skipped
      """
  }

  /// Returns the reason why this binary must not apply an entry, or `nil` if it can.
  func incompatibility(with entry: LogEntry) -> String? {
    if isOutdated { return upgradeMessage(about: state.level) }
    // The leader validated its own entries when it proposed them.
    let isOwnEntry = consensus.isLeader && entry.term == consensus.term
    guard features.level.machine > 0, !isOwnEntry else { return nil }
    return state.incompatibility(with: entry.requests, at: entry.index)
  }

  /// Checks the unapplied entries before the node joins the cluster and can raise its level.
  ///
  /// This includes entries not known to be committed, because the stored commit index lags.
  private func incompatibilityInLog() -> String? {
    var index = applied
    while let entry = consensus.entry(at: LogIndex(index.rawValue + 1)) {
      if let reason = incompatibility(with: entry) { return reason }
      index = entry.index
    }
    return nil
  }

  /// Takes over the level that an entry brings; false if this program must not go on.
  mutating func adoptLevel(of entry: LogEntry, into effects: inout ReplicaEffects) -> Bool {
    let change = try? LevelChange(decodingAll: entry.payload)
    guard let change, features.level.covers(change.level) else {
      // Bytes that make no sense here do so to a newer program.
      effects.outdated = upgradeMessage(about: change?.level ?? state.level)
      return false
    }
    state.applyLevelChange(change)
    return true
  }

  // MARK: At the door

  /// Why a request must not get into the log: some member would not know its command.
  func featureLevelError(ofCommandIn request: borrowing Span<UInt8>) -> Failure? {
    // What is no request at all the state machine answers.
    guard let place = Request.commandOffset(in: request) else { return nil }
    let kind = request[place]
    guard var level = features.level(ofKind: kind) else { return Failure(.unsupported) }
    if kind == MachineCommand.kind {
      guard features.level.machine > 0 else { return Failure(.unsupported) }
      level = level.with(machine: request.count > place + 1 ? request[place + 1] : 0)
    }
    guard !state.level.covers(level) else { return nil }
    let old = consensus.reports.first { $0.report.map { !$0.supports(level) } ?? false }
    guard old != nil || state.isLevelHeld else {
      // A member has not told what it speaks yet, or the entry that raises the level is on its way.
      return Failure(.busy)
    }
    let text = old.map { "upgrade member \($0.member.id) first" } ?? "the log's level is held"
    return Failure(
      .memberUpgradeRequired,
      detail: old?.member.id.rawValue ?? 0,
      bytes: Array(text.utf8)
    )
  }

  // MARK: The leader

  /// Raises the log's level once every member speaks a later one, and lets nobody in who speaks less than the log.
  mutating func updateFeatureLevel(now: Instant, into effects: inout ReplicaEffects) {
    guard consensus.isEstablished, !consensus.isTransferring, features.level != .first else {
      return
    }
    if state.level != .first {
      consensus.minFeatureLevel = state.level.rawValue
      rejectOutdatedMembers(now: now, into: &effects)
    }
    guard features.level != state.level, !state.isLevelHeld,
      !proposals.hasLevelChange(after: applied)
    else {
      return
    }
    var spoken = features.level
    for (_, report) in consensus.reports {
      // Whoever has told nothing may speak nothing more.
      guard let report else { return }
      spoken = spoken.common(with: FeatureLevel(rawValue: report.level))
    }
    guard spoken != state.level, spoken.covers(state.level) else { return }
    propose(LevelChange(spoken), now: now)
  }

  /// Keeps the log's level as it is, or lets it rise again; false if this node can't do that now.
  package mutating func holdLevel(_ isHeld: Bool, now: Instant) -> Bool {
    guard consensus.isEstablished, !proposals.hasLevelChange(after: applied) else { return false }
    return propose(LevelChange(state.level, isHeld: isHeld), now: now)
  }

  @discardableResult
  private mutating func propose(_ change: LevelChange, now: Instant) -> Bool {
    guard
      let place = try? consensus.propose(change.encoded(), as: .level, now: now, into: &raftEffects)
    else { return false }
    proposals.markLevelChange(at: place.index)
    return true
  }

  /// Ends the joining of members whose programs could not read the log.
  private mutating func rejectOutdatedMembers(now: Instant, into effects: inout ReplicaEffects) {
    let old = consensus.reports.first { member, report in
      !member.votes && member.goal != .gone
        && report.map { !$0.supports(state.level) } ?? false
    }
    guard let old, let report = old.report else { return }
    let level = FeatureLevel(rawValue: report.level)
    let left = consensus.membership.members.filter { $0.goal != .gone && $0.id != old.member.id }
    guard (try? change(to: left, now: now)) != nil else { return }
    let text = "it speaks levels up to \(level), and the log is at \(state.level)"
    effects.warnings.append("member \(old.member.id) is not taken in: \(text)")
    let failure = Failure(
      .memberUpgradeRequired,
      detail: old.member.id.rawValue,
      bytes: Array(text.utf8)
    )
    var others: [PendingAdminRequest] = []
    for one in pendingAdminRequests {
      if case .members(let wishes) = one.operation,
        wishes.contains(where: { $0.id == old.member.id })
      {
        respond(one.waiter, failure, into: &effects)
      } else {
        others.append(one)
      }
    }
    pendingAdminRequests = others
  }
}

extension PeerReport {
  fileprivate func supports(_ level: FeatureLevel) -> Bool {
    FeatureLevel(rawValue: self.level).covers(level)
  }
}
