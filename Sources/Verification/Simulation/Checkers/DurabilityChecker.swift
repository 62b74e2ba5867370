import RoostBase
import RoostRaft

/// Checks that a node's messages are backed by durable state.
///
/// The checker tracks the node's writes, their completions, and its outgoing messages. It detects
/// an unsynced vote, acknowledgment, or leadership claim immediately, without needing a precisely
/// timed power failure. After a restart, the node must either recover everything it had synced or
/// detect the loss.
struct DurabilityChecker {
  /// An in-flight write and the state that it will make durable.
  private struct InFlightWrite {
    let ticket: UInt64
    let hardState: HardState?
    let end: LogPosition
    /// The highest index that the node may acknowledge once this write is durable.
    ///
    /// A later truncation lowers this index.
    var maxAckIndex: LogIndex
    /// The first index that this write truncates, if any.
    let truncateFrom: LogIndex?
  }

  /// The state that was durable when the node moved to a later term.
  private struct TermChange {
    let newTerm: Term
    let hardState: HardState
    let maxAckIndex: LogIndex
  }

  /// The last durable hard state.
  private var hardState = HardState()
  private(set) var durableEnd = LogPosition.start
  private var maxAckIndex = LogIndex.zero
  /// The most recently written hard state, which may not be durable yet.
  private var latestHardState = HardState()
  private var pendingWrites: [InFlightWrite] = []
  /// The term changes since the node started, in order.
  private var termChanges: [TermChange] = []
  /// The highest index that the node has acknowledged, and the term in which it did so.
  private var acknowledged = LogPosition.start

  /// Records the state recovered at startup, returning any violation.
  mutating func didStart(_ restored: InitialState) -> String? {
    var end = restored.metadata.position
    if let entry = restored.entries.last { end = max(end, entry.position) }
    // If the snapshot reaches the end of the synced log, nothing counts as lost. Any synced entries
    // that conflict with the snapshot were uncommitted.
    let knownEnd =
      restored.metadata.index >= durableEnd.index
      ? durableEnd : max(end, restored.lastPositionBeforeCorruption)
    let problem = checkRecovery(restored.hardState, logEnd: knownEnd)
    hardState = restored.hardState
    latestHardState = restored.hardState
    durableEnd = max(end, restored.lastPositionBeforeCorruption)
    maxAckIndex = end.index
    pendingWrites = []
    termChanges = []
    // After corruption, `lastPositionBeforeCorruption` is the only record of lost acknowledged
    // entries. If a truncation was lost too, the truncated entries reappear and may legitimately be
    // truncated again.
    if restored.lastPositionBeforeCorruption > end { acknowledged = .start }
    return problem
  }

  private func checkRecovery(_ recovered: HardState, logEnd end: LogPosition) -> String? {
    let preservesVote =
      recovered.term > hardState.term
      || recovered.term == hardState.term
        && (recovered.vote == hardState.vote || hardState.vote == .zero)
    guard preservesVote else {
      return """
        started in term \(recovered.term) with a vote for \(recovered.vote), but had synced a vote \
        for \(hardState.vote) in term \(hardState.term)
        """
    }
    // An in-flight truncation may have reached the disk without the entries that followed it.
    let hasPendingTruncation = pendingWrites.contains { write in
      write.truncateFrom.map { $0.previous <= end.index } ?? false
    }
    guard end >= durableEnd || hasPendingTruncation else {
      return
        """
        recovered its log through \(end.traceDescription), but had synced \
        \(durableEnd.traceDescription)
        """
    }
    return nil
  }

  /// Records a write that leaves the log ending at `end`, returning any violation.
  mutating func willWrite(_ write: Write, in term: Term, endingAt end: LogPosition) -> String? {
    let previousState = latestHardState
    latestHardState = write.hardState ?? latestHardState
    if latestHardState.term < previousState.term {
      return "regressed to term \(latestHardState.term)"
    }
    if latestHardState.term == previousState.term, previousState.vote != .zero,
      latestHardState.vote != previousState.vote
    {
      return
        """
        voted for \(latestHardState.vote) in term \(term) after already voting for \
        \(previousState.vote)
        """
    }
    if latestHardState.term > previousState.term {
      termChanges.append(
        TermChange(newTerm: latestHardState.term, hardState: hardState, maxAckIndex: maxAckIndex)
      )
    }
    if let from = write.truncateFrom {
      if acknowledged.term == term, from <= acknowledged.index {
        return "truncated its log at \(from) after acknowledging \(acknowledged.index) in this term"
      }
      lowerMaxAckIndex(to: from.previous)
    }
    if write.restart != nil { lowerMaxAckIndex(to: .zero) }
    pendingWrites.append(
      InFlightWrite(
        ticket: write.ticket.rawValue,
        hardState: write.hardState,
        end: end,
        maxAckIndex: write.entries.last?.index ?? write.restart?.metadata.index
          ?? pendingWrites.last?.maxAckIndex ?? maxAckIndex,
        truncateFrom: write.truncateFrom
      )
    )
    return nil
  }

  private mutating func lowerMaxAckIndex(to index: LogIndex) {
    maxAckIndex = min(maxAckIndex, index)
    for offset in pendingWrites.indices {
      pendingWrites[offset].maxAckIndex = min(pendingWrites[offset].maxAckIndex, index)
    }
  }

  /// Marks all writes through `ticket` as durable.
  mutating func didPersist(through ticket: UInt64) {
    while let write = pendingWrites.first, write.ticket <= ticket {
      pendingWrites.removeFirst()
      hardState = write.hardState ?? hardState
      durableEnd = write.end
      maxAckIndex = write.maxAckIndex
    }
  }

  /// Records an outgoing message, returning a violation if it depends on unsynced state.
  ///
  /// A message can wait for its connection while the node moves to a later term. It must then be
  /// backed by the state that was durable when the node left the message's term.
  mutating func willSend(_ message: Message, to recipient: NodeID) -> String? {
    let change = termChanges.first { $0.newTerm > message.term }
    let syncedState = change?.hardState ?? hardState
    let syncedIndex = change?.maxAckIndex ?? maxAckIndex
    switch message.body {
    case .accepted(let acceptance):
      guard acceptance.match <= syncedIndex else {
        return "acknowledged index \(acceptance.match), but only synced through \(syncedIndex)"
      }
      guard change == nil else { break }
      let index = acknowledged.term == message.term ? acknowledged.index : .zero
      acknowledged = LogPosition(term: message.term, index: max(index, acceptance.match))
    case .voteReply(granted: true):
      guard syncedState == HardState(term: message.term, vote: recipient) else {
        return "voted for \(recipient) in term \(message.term) without syncing the vote"
      }
    default: break
    }
    return nil
  }

  /// Returns a violation if a leader hasn't synced its vote for itself.
  func checkLeadership(of id: NodeID, in term: Term) -> String? {
    hardState == HardState(term: term, vote: id)
      ? nil : "became leader in term \(term) without syncing its own vote"
  }
}

extension LogIndex {
  fileprivate var previous: LogIndex { LogIndex(max(rawValue, 1) - 1) }
}
