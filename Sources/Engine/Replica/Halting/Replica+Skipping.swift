import RoostBase
import RoostRaft
import RoostStore
import RoostWire

/// The leader's record of a proposal to skip a command.
struct SkipAttempt: Sendable {
  let command: CommandPosition
  /// The position of the entry that proposes the skip.
  let proposal: LogPosition
  /// The time after which a member that hasn't voted counts as unreachable.
  let deadline: Instant
  var waiters: [Waiter]
  var votes: [NodeID: SkipVote] = [:]
  var nextRequest = Instant(nanoseconds: 0)
  /// The index of the entry that confirms the skip, once it has been appended.
  var confirmation: LogIndex?
}

/// Skipping a committed application command that no member has applied.
///
/// This is a two-phase commit among all members, recorded in the log:
///
/// 1. The leader appends a proposal. A member whose log contains an undecided proposal doesn't
///    start the command's entry, even after a restart with other code.
/// 2. Each member votes once the proposal is durable in its log.
/// 3. If every member votes that it never applied the command, the leader appends a confirmation.
///    Otherwise, it appends a cancellation. Any entry of a later term also cancels the proposal.
/// 4. Once the confirmation commits, each member applies the entry with the command marked.
///
/// A member that joins later could receive the command long before the confirmation, so leaders
/// mark the command in the entries that they send.
extension Replica {
  /// Records the indexes of the skip entries among newly appended or recovered entries.
  mutating func noteSkipEntries(in entries: [LogEntry]) {
    for entry in entries where entry.kind == .skip && !halt.skipEntries.contains(entry.index) {
      halt.skipEntries.append(entry.index)
    }
  }

  private var skipRecords: [(at: LogPosition, record: SkipRecord)] {
    halt.skipEntries.compactMap { index in
      guard let entry = consensus.entry(at: index), let record = entry.skipRecord else {
        return nil
      }
      return (entry.position, record)
    }
  }

  /// The commands whose confirmations are committed but not yet applied.
  ///
  /// This uses Raft's commit index, because ``committed`` lags until the end of the turn. In the
  /// turn in which a new leader commits its predecessor's confirmation, it would otherwise still
  /// appear to be halted and could propose the skip again.
  var confirmedSkips: [CommandPosition] { skips(confirmedThrough: consensus.commitIndex) }

  /// Returns the commands that have an unapplied confirmation at or before `index`.
  func skips(confirmedThrough index: LogIndex) -> [CommandPosition] {
    guard !halt.skipEntries.isEmpty else { return [] }
    return skipRecords.filter { $0.record.step == .confirmed && $0.at.index <= index }
      .map(\.record.position)
  }

  var isNextEntryAwaitingSkipDecision: Bool {
    guard !halt.skipEntries.isEmpty else { return false }
    let (records, committedTerm) = (skipRecords, consensus.term(at: committed) ?? .zero)
    return records.contains { proposal, record in
      record.step == .proposed && record.position.index.rawValue == applied.rawValue + 1
        && committedTerm <= proposal.term
        && !records.contains { $0.at.index > proposal.index && $0.at.index <= committed }
    }
  }

  /// Returns outgoing messages with the skipped commands marked in their entries.
  func markingSkippedCommands(in messages: [Envelope]) -> [Envelope] {
    guard !state.machineMetadata.skippedCommands.isEmpty || !halt.skipEntries.isEmpty else {
      return messages
    }
    let skipped = state.machineMetadata.skippedCommands + confirmedSkips
    return messages.map { envelope in
      guard case .append(let request) = envelope.message.body else { return envelope }
      let entries = request.entries.map { $0.skipping(skipped) }
      var marked = envelope
      marked.message = Message(
        term: envelope.message.term,
        incarnation: envelope.message.incarnation,
        body: .append(
          AppendRequest(previous: request.previous, commit: request.commit, entries: entries)
        )
      )
      return marked
    }
  }

  // MARK: All members

  /// Returns this node's vote on the proposal at `index`, or `nil` if it can't vote yet.
  private func vote(onProposalAt index: LogIndex) -> SkipVote? {
    guard let entry = consensus.entry(at: index), entry.term == consensus.term,
      let command = entry.skipRecord?.position
    else { return nil }
    guard applied < command.index else { return .applied }
    guard index <= consensus.durableIndex, !applier.isAwaitingSnapshot,
      applier.currentEntry?.index != command.index
    else { return nil }
    return halt.history?.vote(onSkipping: command) ?? .unknown
  }

  mutating func handleSkipRequest(at index: LogIndex, from leader: NodeID) {
    guard let vote = vote(onProposalAt: index) else { return }
    let response = StateCheck(.skipVote, at: index, hash: vote.rawValue)
    consensus.sendStateCheck(response, to: leader, into: &raftEffects)
  }

  // MARK: Leader

  mutating func handleSkipVote(_ vote: StateCheck, from member: NodeID) {
    guard halt.attempt?.proposal == LogPosition(term: consensus.term, index: vote.index) else {
      return
    }
    halt.attempt?.votes[member] = SkipVote(rawValue: vote.hash) ?? .unknown
  }

  /// Starts skipping the command at which this leader is halted.
  ///
  /// - Returns: `false` if the command has already been skipped, in which case the caller replies.
  mutating func beginSkip(
    inEntry index: LogIndex,
    for waiter: Waiter,
    now: Instant
  ) throws(Failure) -> Bool {
    if let attempt = halt.attempt {
      guard attempt.command.index == index, attempt.waiters.count < Self.maxPendingAdminRequests
      else { throw Failure(.busy) }
      halt.attempt?.waiters.append(waiter)
      return true
    }
    guard consensus.isEstablished else { throw Failure(.busy) }
    guard let command = haltedCommand, command.index == index else {
      let skipped = state.machineMetadata.skippedCommands + confirmedSkips
      if skipped.contains(where: { $0.index == index }) { return false }
      throw errorWhileNotHalted(at: index)
    }
    guard hasSpaceToCommit else { throw noSpaceFailure }
    guard let proposal = append(.proposed, command, now: now) else { throw Failure(.busy) }
    let deadline = now.advanced(by: consensus.settings.electionTimeout.upperBound * 4)
    halt.attempt = SkipAttempt(
      command: command,
      proposal: proposal,
      deadline: deadline,
      waiters: [waiter]
    )
    return true
  }

  private func errorWhileNotHalted(at index: LogIndex) -> Failure {
    if applied >= index { return Self.refusal("member \(id) has applied log entry \(index)") }
    if let command = haltedCommand {
      return Self.refusal("the leader is halted at log entry \(command.index), not \(index)")
    }
    // This leader is still catching up, and may halt when it reaches the entry.
    if index <= consensus.commitIndex { return Failure(.busy) }
    return Self.refusal("log entry \(index) not found")
  }

  private static func refusal(_ reason: String) -> Failure {
    Failure(.skipRefused, bytes: Array(reason.utf8))
  }

  private mutating func append(
    _ step: SkipRecord.Step,
    _ command: CommandPosition,
    now: Instant
  ) -> LogPosition? {
    let payload = SkipRecord(step: step, position: command).encoded()
    return try? consensus.propose(payload, as: .skip, now: now, into: &raftEffects)
  }

  /// Collects the votes of the current attempt, appends the decision, and replies.
  mutating func advanceSkip(now: Instant, into effects: inout ReplicaEffects) {
    if !halt.skipEntries.isEmpty { halt.skipEntries.removeAll { [applied] in $0 <= applied } }
    guard var attempt = halt.attempt.take() else { return }
    guard let reply = advance(&attempt, now: now) else { return halt.attempt = attempt }
    for waiter in attempt.waiters { respond(waiter, reply.encoded().span, into: &effects) }
  }

  /// Returns the reply to the operator, or `nil` if the attempt is still in progress.
  private mutating func advance(_ attempt: inout SkipAttempt, now: Instant) -> Reply? {
    guard consensus.isLeader, consensus.term == attempt.proposal.term else {
      return .failure(Failure(.leadershipLost))
    }
    if let confirmation = attempt.confirmation { return confirmation <= committed ? .done : nil }
    if attempt.votes[id] == nil { attempt.votes[id] = vote(onProposalAt: attempt.proposal.index) }
    let members = consensus.membership.members.map(\.id)
    if let reason = objection(to: attempt, among: members, now: now) {
      return append(.canceled, attempt.command, now: now) == nil
        ? nil : .failure(Self.refusal(reason))
    }
    let undecided = members.filter { attempt.votes[$0] == nil }
    if undecided.isEmpty {
      attempt.confirmation = append(.confirmed, attempt.command, now: now)?.index
    } else if now >= attempt.nextRequest {
      attempt.nextRequest = now.advanced(by: consensus.settings.heartbeatInterval)
      let request = StateCheck(.skipRequest, at: attempt.proposal.index)
      for member in undecided where member != id {
        consensus.sendStateCheck(request, to: member, into: &raftEffects)
      }
    }
    return nil
  }

  /// Returns the reason why the command must not be skipped, or `nil` if there is none so far.
  private func objection(to attempt: SkipAttempt, among members: [NodeID], now: Instant) -> String?
  {
    let entry = "log entry \(attempt.command.index)"
    if let member = attempt.votes.filter({ $0.value == .applied }).keys.min() {
      return "member \(member) has applied \(entry)"
    }
    if let member = members.first(where: { attempt.votes[$0] == .unknown }) {
      return "member \(member) may have applied \(entry) before it lost the record of its progress"
    }
    guard now >= attempt.deadline, let member = members.first(where: { attempt.votes[$0] == nil })
    else { return nil }
    return "member \(member) is unreachable and may have applied \(entry); start it and retry"
  }
}
