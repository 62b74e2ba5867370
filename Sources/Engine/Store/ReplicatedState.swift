package import RoostBase
package import RoostWire

/// What the log means: keys with their history, sessions, leases, locks.
///
/// The state is a value that the log alone decides: ``apply(_:at:time:into:)`` with the same entries gives
/// the same replies, events and hash on every replica. It knows no clock and no dice; time is what the
/// entries say. A copy costs next to nothing and stays as it was, so that a snapshot can be written from
/// it while the original goes on.
///
/// It leaves to others when entries are made, to whom replies go, and which node answers a read.
package struct ReplicatedState: Sendable {
  var limits: StateLimits
  /// Raised by every restore from a backup; ids of an earlier epoch name nothing.
  var epoch: UInt64

  var keyspace = MVCCStore()
  var sessions: SlotTable<Session>
  var leases: LeaseTable
  var locks: LockTable
  /// Bytes of replies that all sessions store.
  var storedReplyBytes = 0
  var replyCache = ReplyCache()
  var timers = TimerHeap()
  /// The cluster time of the newest entry.
  package internal(set) var time = ClusterTime.zero
  /// Where cluster time stands by this node's clock, as its owner sets it.
  ///
  /// Lists tell ages and what is left by it, so that they don't stand still while nothing is written. Nothing is decided by it.
  package var presentTime = ClusterTime.zero
  /// The newest entry that was applied.
  package internal(set) var appliedIndex = LogIndex.zero
  /// The log's level: commands of a later one are not known, whatever this program could do.
  package internal(set) var level = FeatureLevel.first
  /// Whether the level stays, so that members may go back to an older program.
  package internal(set) var isLevelHeld = false
  /// What this program speaks; whoever restores a state sets it again.
  package var features = Features.current
  /// Who may do what.
  var users = UserTable()
  /// The application's own state machine, if this program has one.
  package var machine: (any ReplicatedMachine)?
  /// A running hash over all that was ever answered.
  var transcript: UInt64 = 0
  /// What may still be cleared away or granted before the rest has to wait for another entry; it is set anew
  /// for each command and for what is due.
  var stepsLeft = 0
  private let addressOnlyMarker = AddressOnlyMarker()
  /// A deletion of a whole range that has begun; nothing else happens before it is done.
  var deletion: RangeDeletion?
  #if INJECTED_BUGS
  var injectedBug: StateBug?
  #endif

  package init(limits: StateLimits = StateLimits(), epoch: UInt64 = 0) {
    self.limits = limits
    self.epoch = epoch
    sessions = SlotTable(kind: 0, epoch: epoch)
    leases = LeaseTable(epoch: epoch)
    locks = LockTable(epoch: epoch)
  }

  /// The newest revision of the keyspace.
  package var revision: Revision { Revision(keyspace.revision) }

  /// The lowest revision that can still be read.
  package var oldestRevision: Revision { Revision(keyspace.oldest) }

  /// A hash of the state, equal on all replicas that have applied the same entries.
  package var stateHash: UInt64 {
    var hash = StateHash.mix(keyspace.hash ^ StateHash.mix(transcript))
    for number in [keyspace.revision, keyspace.oldest, time.rawValue, appliedIndex.rawValue] {
      hash = StateHash.mix(hash ^ number)
    }
    if keyspace.compacted > 0 { hash = StateHash.mix(hash ^ keyspace.compacted) }
    guard level != .first || isLevelHeld else { return hash }
    return StateHash.mix(hash ^ UInt64(level.rawValue) << 1 ^ (isLevelHeld ? 1 : 0))
  }

  /// Takes over the log's level from the entry that is applied next.
  package mutating func applyLevelChange(_ change: LevelChange) {
    level = change.level
    isLevelHeld = change.isHeld
  }

  /// When the next entry for time is due: something ends then, though no request comes.
  package var nextDeadline: ClusterTime? {
    var earliest = timers.first?.time
    if let expiry = replyCache.nextDeadline { earliest = min(earliest ?? expiry, expiry) }
    if hasTooMuchHistory { earliest = min(earliest ?? .max, time.rawValue) }
    return earliest.map { ClusterTime($0) }
  }

  /// Applies a committed entry: a batch of requests, or nothing but its time.
  ///
  /// Every request gets exactly one reply, in order. Bytes that follow no request's format get a reply
  /// that says so, on every replica alike.
  ///
  /// - Parameters:
  ///   - payload: Requests, each behind its length, as `RequestBatch` writes them.
  ///   - index: The entry's place; greater than that of every entry before.
  ///   - stamp: The entry's time; one that is older than the newest counts as the newest.
  ///   - output: Where replies and events are appended.
  package mutating func apply(
    _ payload: [UInt8],
    at index: LogIndex,
    time stamp: ClusterTime,
    into output: inout AppliedOutput
  ) {
    var entry = begin(payload, at: index, time: stamp, into: &output)
    let isDone = resume(with: &entry, steps: .max, into: &output)
    precondition(isDone, "with enough steps an entry is applied in one go")
  }

  static func nextRequest(in payload: [UInt8], at offset: inout Int) -> Range<Int>? {
    guard payload.count - offset >= 4 else { return nil }
    let start = offset + 4
    let byteCount = Int(payload.load(at: offset, as: UInt32.self))
    guard byteCount <= payload.count - start else { return nil }
    offset = start + byteCount
    return start..<offset
  }

  mutating func updateTranscript(
    _ output: AppliedOutput,
    repliesFrom replyStart: Int,
    eventsFrom eventStart: Int
  ) {
    guard output.replyBytes.count > replyStart || output.eventBytes.count > eventStart else {
      return
    }
    let replies = output.replyBytes.span.extracting(droppingFirst: replyStart)
    let events = output.eventBytes.span.extracting(droppingFirst: eventStart)
    let sums = UInt64(CRC32C(of: replies).value) | UInt64(CRC32C(of: events).value) << 32
    transcript = StateHash.mix(transcript ^ sums)
  }

  /// Bytes of values that an entry which writes nothing gives back to the system: that takes time too.
  static let minCompactionBytes = 1 << 20

  /// Forgets changes that nothing keeps any more, a bounded number at a time.
  ///
  /// Those from `end` on are the entry's own, which watches have not been told yet: they stay.
  mutating func compactHistory(before end: UInt64, steps: Int, byteCount: Int) {
    var bytesLeft = byteCount
    for _ in 0..<steps {
      guard keyspace.changes.first < end, bytesLeft > 0 else { return }
      let (revision, time) = keyspace.changes.revisionAndTime(of: keyspace.changes.first)
      guard isCompactable(changeOf: revision, at: time) else { return }
      bytesLeft -= keyspace.discardOldestChange()
    }
  }

  private func isCompactable(changeOf revision: UInt64, at moment: UInt64) -> Bool {
    guard revision > keyspace.oldest, keyspace.historyBytes <= historyByteLimit else { return true }
    guard keyspace.revision - revision >= limits.historyRevisions else { return false }
    return time.rawValue - min(time.rawValue, moment) > limits.historyAge
  }

  /// What history may cost at most: whoever overwrites large values must not fill the node.
  private var historyByteLimit: UInt64 { max(limits.historyBytes, keyspace.liveBytes / 10) }

  /// Whether history costs more than it may, so that every entry forgets some of it.
  package var hasTooMuchHistory: Bool { keyspace.historyBytes > historyByteLimit }
}

extension AppliedOutput {
  /// Appends a failure as the reply, or as the part of it that is being written.
  mutating func fail(_ code: ErrorCode, detail: UInt64 = 0) {
    Failure(code, detail: detail).encode(into: &replyBytes)
  }

  mutating func reply(_ reply: Reply) { reply.encode(into: &replyBytes) }
}

extension ReplicatedState: Hashable {
  /// Two states are taken for equal when their hashes are; a full comparison would walk all keys.
  package static func == (left: ReplicatedState, right: ReplicatedState) -> Bool {
    left.stateHash == right.stateHash
  }

  package func hash(into hasher: inout Hasher) { hasher.combine(stateHash) }
}
