package import RoostBase
import RoostRaft
import RoostStore
package import RoostWire

/// Feature level negotiation.
///
/// The leader raises the log's feature level only when every member supports the new level, so no
/// member encounters an unknown command. An admin can *hold* the level, which stops the leader from
/// raising it so that members can still be downgraded.
extension Replica {
  /// Whether the log uses features that this binary doesn't support.
  var isOutdated: Bool { !features.level.covers(state.level) }

  /// Sets the features that this binary supports.
  ///
  /// - Returns: The reason why the node must not start, or `nil` if it can replay its data.
  package mutating func setSupportedFeatures(_ features: Features) -> String? {
    self.features = features
    return isOutdated ? upgradeMessage(for: state.level) : incompatibilityInLog()
  }

  private func upgradeMessage(for level: FeatureLevel) -> String {
    guard level.machine == 0 || features.level.machine > 0 else {
      return """
        the data includes version \(level.machine) of an application state machine that this \
        binary doesn't contain. The data directory is intact; start the application on it instead
        """
    }
    return """
      the cluster's log is at feature level \(level), but this binary supports levels up to \
      \(features.level); install a newer version. No entries were skipped
      """
  }

  /// Returns the reason why this binary must not apply an entry, or `nil` if it can.
  func incompatibility(with entry: LogEntry) -> String? {
    if isOutdated { return upgradeMessage(for: state.level) }
    // The leader validated its own entries when it proposed them.
    let isOwnEntry = consensus.isLeader && entry.term == consensus.term
    guard features.level.machine > 0, !isOwnEntry else { return nil }
    return state.incompatibility(with: entry.requests, at: entry.index)
  }

  /// Returns the reason why this binary can't apply the rest of its log, or `nil` if it can.
  ///
  /// This check runs at startup, before the node contacts its peers and could cause the cluster's
  /// feature level to rise.
  ///
  /// Entries that aren't known to be committed are checked too, because the stored commit index may
  /// be out of date.
  private func incompatibilityInLog() -> String? {
    var index = applied
    while let entry = consensus.entry(at: LogIndex(index.rawValue + 1)) {
      if let reason = incompatibility(with: entry) { return reason }
      // As leader, this node would commit the entry and stop the other members too.
      if consensus.membership.members.count > 1, let level = unsupportedLevel(of: entry) {
        return upgradeMessage(for: level)
      }
      index = entry.index
    }
    return nil
  }

  /// Returns the level to report if `entry` is a level change that this binary can't apply.
  private func unsupportedLevel(of entry: LogEntry) -> FeatureLevel? {
    guard entry.kind == .level else { return nil }
    guard let change = try? LevelChange(decodingAll: entry.payload) else { return state.level }
    return features.level.covers(change.level) ? nil : change.level
  }

  /// Returns whether `request` has an uncommitted level change that this binary can't apply.
  ///
  /// Leaders propose only levels that all members support. If this node stored a forged entry and
  /// then won an election, it would commit the entry, and every member would exit on every start.
  func proposesUnsupportedLevel(_ request: AppendRequest) -> Bool {
    request.entries.contains { $0.index > request.commit && unsupportedLevel(of: $0) != nil }
  }

  /// Applies a feature level change, or returns `false` if this binary doesn't support it.
  mutating func adoptLevel(of entry: LogEntry, into effects: inout ReplicaEffects) -> Bool {
    let change = try? LevelChange(decodingAll: entry.payload)
    guard let change, features.level.covers(change.level) else {
      // Assume that an undecodable payload was written by a newer version.
      effects.exitError = .outdated(upgradeMessage(for: change?.level ?? state.level))
      return false
    }
    if change.isHeld != state.isLevelHeld { lastHoldChange = entry.index }
    state.applyLevelChange(change)
    return true
  }

  // MARK: Request validation

  /// Returns an error if the log's feature level doesn't allow the request's command.
  func featureLevelError(for header: RequestHeader, _ request: borrowing Span<UInt8>) -> Failure? {
    // Malformed requests are rejected by the state machine.
    guard let offset = header.commandOffset else { return nil }
    let kind = request[offset]
    guard var level = features.level(ofKind: kind) else { return Failure(.unsupported) }
    if header.kind?.runsMachine == true {
      guard features.level.machine > 0 else { return Failure(.unsupported) }
      var command = request.extracting(droppingFirst: offset + 1)
      level = level.with(machine: (try? command.read(UInt16.self)) ?? 0)
    }
    guard !state.level.covers(level) else { return nil }
    let outdatedPeer = consensus.reports.first { $0.report.map { !$0.supports(level) } ?? false }
    guard outdatedPeer != nil || state.isLevelHeld else {
      // Either a member hasn't reported its level yet, or the level change is still in flight.
      return Failure(.busy)
    }
    let message =
      outdatedPeer.map { "upgrade member \($0.member.id) first" } ?? "the feature level is held"
    return Failure(
      .memberUpgradeRequired,
      detail: outdatedPeer?.member.id.rawValue ?? 0,
      bytes: Array(message.utf8)
    )
  }

  // MARK: Leader

  /// Raises the feature level once all members support it, and rejects outdated joining members.
  mutating func updateFeatureLevel(now: Instant, into effects: inout ReplicaEffects) {
    guard consensus.isEstablished, !consensus.isTransferring, features.level != .first else {
      return
    }
    if state.level != .first { rejectOutdatedMembers(now: now, into: &effects) }
    guard features.level != state.level, !state.isLevelHeld, !isHalted,
      !proposals.hasLevelChange(after: applied)
    else {
      return
    }
    var commonLevel = features.level
    for (_, report) in consensus.reports {
      // A member that hasn't reported its level may not support a higher one.
      guard let report else { return }
      commonLevel = commonLevel.common(with: FeatureLevel(rawValue: report.featureLevel))
    }
    guard commonLevel != state.level, commonLevel.covers(state.level) else { return }
    propose(LevelChange(commonLevel), now: now)
  }

  /// Proposes holding or releasing the feature level, and returns whether the proposal was made.
  package mutating func holdLevel(_ isHeld: Bool, now: Instant) -> Bool {
    guard consensus.isEstablished, !proposals.hasLevelChange(after: applied) else { return false }
    return propose(LevelChange(state.level, isHeld: isHeld), now: now)
  }

  @discardableResult
  private mutating func propose(_ change: LevelChange, now: Instant) -> Bool {
    guard
      let position = try? consensus.propose(
        change.encoded(),
        as: .level,
        now: now,
        into: &raftEffects
      )
    else { return false }
    proposals.markLevelChange(at: position.index)
    return true
  }

  /// Removes a nonvoting member that doesn't support the log's feature level.
  private mutating func rejectOutdatedMembers(now: Instant, into effects: inout ReplicaEffects) {
    let outdatedPeer = consensus.reports.first { member, report in
      !member.isCurrentVoter && member.targetRole != .removed
        && report.map { !$0.supports(state.level) } ?? false
    }
    guard let outdatedPeer, let report = outdatedPeer.report else { return }
    let level = FeatureLevel(rawValue: report.featureLevel)
    // Keep any voter that the outdated member was going to replace.
    let remainingMembers = consensus.membership.membersCancelingRemovals
      .filter { $0.id != outdatedPeer.member.id }
    guard (try? changeMembership(to: remainingMembers, now: now)) != nil else { return }
    let message =
      "the member supports feature levels up to \(level), but the log is at \(state.level)"
    effects.warnings.append("cannot add member \(outdatedPeer.member.id): \(message)")
    let failure = Failure(
      .memberUpgradeRequired,
      detail: outdatedPeer.member.id.rawValue,
      bytes: Array(message.utf8)
    )
    var remainingRequests: [PendingAdminRequest] = []
    for request in pendingAdminRequests {
      if case .members(let updates) = request.operation,
        updates.contains(where: { $0.id == outdatedPeer.member.id })
      {
        respond(request.waiter, failure, into: &effects)
      } else {
        remainingRequests.append(request)
      }
    }
    pendingAdminRequests = remainingRequests
  }
}
