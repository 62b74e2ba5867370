package import RoostBase

/// The leader's replication state for one member, which may be the leader itself.
struct Progress: Hashable, Sendable {
  var id: NodeID
  var incarnation: Incarnation
  /// Whether the member is a voter, disregarding any change in progress.
  var isCurrentVoter = false
  var isIncomingVoter = false

  /// The last index that the member has acknowledged as durable.
  ///
  /// If corruption destroys these entries, the member still votes as if it had them.
  var match: LogIndex = .zero
  /// The position that the member had acknowledged before it lost entries, or `nil` if it has
  /// acknowledged them again or lost none.
  private(set) var lostThrough: LogPosition?
  /// The index of the next entry to send.
  var next: LogIndex
  var mode: Mode = .probe
  /// The heartbeat round in which the outstanding probe was sent, if any.
  var probeRound: UInt64?
  /// The last index that the latest probe covers, or 0 if none has been sent in this mode.
  var probeEnd: LogIndex = .zero
  /// The first index of the in-flight disk read for this member, if any.
  var pendingReadIndex: LogIndex?
  var inFlight: [InFlightAppend] = []
  /// The heartbeat round in which the member was last sent entries or entered `replicate` mode.
  private var lastSendRound: UInt64 = 0
  private(set) var byteCountInFlight = 0
  /// The latest heartbeat round that the member has acknowledged.
  var confirmedRound: UInt64 = 0
  /// The time of the member's last reply, which affects liveness decisions but not safety.
  var lastContact: Instant?
  var announcedCommit: LogIndex = .zero
  /// The member's latest status report.
  var report = PeerReport()
  var transfer: SnapshotTransfer?
  var catchUp: CatchUp?

  enum Mode: UInt8, Sendable {
    /// The leader sends one append at a time to find where the logs match.
    case probe
    /// The logs match, and the leader pipelines appends.
    case replicate
    /// The leader is sending a snapshot because the required entries have been compacted.
    case snapshot
  }

  /// An append that hasn't been acknowledged.
  struct InFlightAppend: Hashable, Sendable {
    let last: LogIndex
    let byteCount: Int
    /// The heartbeat round in which the append was sent.
    let round: UInt64
  }

  init(_ member: Member, next: LogIndex) {
    id = member.id
    incarnation = member.incarnation
    self.next = next
  }

  mutating func becomeProbe(next: LogIndex) {
    mode = .probe
    self.next = max(next, match.next)
    probeRound = nil
    pendingReadIndex = nil
    transfer = nil
    clearInFlight()
  }

  mutating func becomeReplicate(next: LogIndex, in round: UInt64) {
    mode = .replicate
    lastSendRound = round
    self.next = max(next, match.next)
    probeRound = nil
    pendingReadIndex = nil
    transfer = nil
    clearInFlight()
  }

  mutating func becomeSnapshot(_ transfer: SnapshotTransfer) {
    mode = .snapshot
    probeRound = nil
    pendingReadIndex = nil
    self.transfer = transfer
    clearInFlight()
  }

  /// Whether the member has taken everything that was sent to it, and is ready for more.
  var isDrained: Bool {
    mode == .snapshot ? transfer?.isDrained == true : inFlight.isEmpty && !report.isBacklogged
  }

  /// Whether flow control allows another append in `replicate` mode.
  func canPipeline(within settings: RaftConfiguration) -> Bool {
    pendingReadIndex == nil && !report.isBacklogged
      && inFlight.count < settings.inFlightMessageLimit
      && byteCountInFlight < settings.inFlightByteLimit
  }

  /// Changes the mode after an acknowledgment, given the leader's round and first in-memory index.
  mutating func updateMode(after ack: AppendAck, in round: UInt64, firstIndex: LogIndex) {
    let next = ack.received.next
    switch mode {
    case .probe:
      expireProbe(before: ack.round)
      // An acknowledgment that predates the probe must not end it, or its entries would be resent.
      let predatesProbe = pendingReadIndex != nil || probeRound != nil && ack.received < probeEnd
      if next >= self.next, !predatesProbe { becomeReplicate(next: next, in: round) }
    case .replicate:
      if hasLostEntries(received: ack.received, round: ack.round) { becomeProbe(next: next) }
    case .snapshot:
      // Entries after the snapshot may no longer be in memory, but can be read from disk.
      let snapshotIndex = transfer?.snapshot.metadata.index ?? .zero
      if next >= firstIndex || next > snapshotIndex { becomeReplicate(next: next, in: round) }
    }
  }

  /// Assumes that the probe was lost if the follower has acknowledged a later heartbeat.
  mutating func expireProbe(before round: UInt64) {
    if let probeRound, round > probeRound { self.probeRound = nil }
  }

  mutating func didSend(through last: LogIndex, byteCount: Int, in round: UInt64) {
    inFlight.append(InFlightAppend(last: last, byteCount: byteCount, round: round))
    byteCountInFlight += byteCount
    lastSendRound = round
    next = last.next
  }

  mutating func didMatch(_ index: LogIndex) {
    match = max(match, index)
    if let lostThrough, match >= lostThrough.index { self.lostThrough = nil }
    next = max(next, match.next)
    var acknowledgedCount = 0
    for append in inFlight {
      guard append.last <= match else { break }
      byteCountInFlight -= append.byteCount
      acknowledgedCount += 1
    }
    inFlight.removeFirst(acknowledgedCount)
  }

  /// Lowers the match index after the member reports having no matching entries past `index`.
  mutating func didLoseEntries(after index: LogIndex, through position: LogPosition) {
    match = min(match, index)
    if position.index > lostThrough?.index ?? .zero { lostThrough = position }
  }

  /// Records the report in an acknowledgment.
  ///
  /// An acknowledgment below the match index can't clear `isLoadingSnapshot`. Either it was
  /// delayed, or it was sent after a restart that may have discarded the snapshot, so it doesn't
  /// show that the member has loaded the snapshot.
  mutating func updateReport(from ack: AppendAck) {
    let isStillLoading = report.isLoadingSnapshot && ack.match < match
    report = ack.report
    if isStillLoading { report.isLoadingSnapshot = true }
  }

  /// Returns whether the member lacks entries that were sent before the heartbeat `round` that it
  /// just acknowledged.
  ///
  /// Either the network dropped an append, or the member lost track of which entries match this
  /// leader's log.
  func hasLostEntries(received: LogIndex, round: UInt64) -> Bool {
    guard received < next.previous else { return false }
    return round > lastSendRound || inFlight.contains { $0.round < round && $0.last > received }
  }

  private mutating func clearInFlight() {
    inFlight.removeAll(keepingCapacity: true)
    byteCountInFlight = 0
    probeEnd = .zero
  }
}

/// The catch-up state of a future voter (thesis §4.2.1).
///
/// Each round replicates the entries that existed when it started. The member is caught up once a
/// round finishes within an election timeout.
struct CatchUp: Hashable, Sendable {
  var target: LogIndex
  var startedAt: Instant
  var isDone = false
}

/// A member's replication status, for monitoring.
package struct MemberStatus: Hashable, Sendable {
  package let id: NodeID
  package let match: LogIndex
  package let next: LogIndex
  package let byteCountBehind: Int
  package let byteCountInFlight: Int
  package let isReceivingSnapshot: Bool
}
