package import RoostBase
package import RoostWire

/// The replicated state machine, which holds keys and their history, sessions, leases, and locks.
///
/// The state is a deterministic function of the log: calling ``apply(_:at:time:into:)`` with the
/// same entries produces the same replies, events, and hash on every replica. It uses no randomness
/// and takes the time from log entries. Copies are cheap and independent, so a snapshot can be
/// written from a copy while the original keeps applying entries.
///
/// The caller is responsible for proposing entries, routing replies, and deciding which node serves
/// a read.
package struct ReplicatedState: Sendable {
  var limits: StateLimits
  /// The number of restores that the data has been through, which is part of each generated ID.
  package internal(set) var epoch: UInt64

  var keyspace = MVCCStore()
  var sessions: SlotTable<Session>
  var leases: LeaseTable
  var locks = LockTable()
  /// The total size in bytes of the cached replies across all sessions.
  var storedReplyBytes = 0
  var replyCache = ReplyCache()
  var timers = TimerHeap()
  /// The cluster time of the last applied entry.
  package internal(set) var time = ClusterTime.zero
  /// This node's estimate of the current cluster time, set by the caller.
  ///
  /// Listings use it to keep ages and remaining TTLs current while the log is idle. It must not
  /// affect how entries are applied.
  package var estimatedTime = ClusterTime.zero
  /// The index of the last applied entry.
  package internal(set) var appliedIndex = LogIndex.zero
  /// The cluster's feature level.
  ///
  /// Commands from a higher level are rejected even if this binary supports them.
  package internal(set) var level = FeatureLevel.first
  /// Whether the feature level is pinned so that members can be downgraded.
  package internal(set) var isLevelHeld = false
  /// The features that this binary supports, which the caller must set again after a restore.
  package var features = Features.current
  var users = UserTable()
  var quotas = QuotaLedger()
  var settings = ClusterSettings()
  var peakUsage = PeakUsage()
  /// The application's state machine, if this binary has one.
  package var machine: (any ReplicatedMachine)?
  /// The state machine that wrote the loaded snapshot, if any.
  var machineWriter: MachineIdentity?
  /// The offset of the current request in its entry, which isn't replicated.
  var requestOffset: UInt32 = 0
  /// A running hash of all replies, events, and user changes.
  var outputHash: UInt64 = 0
  /// The number of steps of cleanup and lock granting that may still run before the remaining work
  /// is deferred to a later entry.
  ///
  /// It is reset for each command and before timers are processed. It decides results, so it counts
  /// only logical quantities, like an ``Allowance``.
  var stepsLeft = 0
  /// The work done by the current command, other than reading its request and writing its reply.
  ///
  /// This only determines where an entry pauses, so it isn't replicated.
  var commandWork = WorkBudget.unlimited
  /// The maximum number of keys that one step scans, deletes, commits, or rolls back.
  package var keysPerStep = 256
  private let addressOnlyMarker = AddressOnlyMarker()
  /// The operation in progress, which must complete before any other request runs.
  var pendingOperation: PendingOperation?
  #if INJECTED_BUGS
  var injectedBug: StateBug?
  #endif

  package init(limits: StateLimits = StateLimits(), epoch: UInt64 = 0) {
    self.limits = limits
    self.epoch = epoch
    sessions = SlotTable(kind: 0, epoch: epoch)
    leases = LeaseTable(epoch: epoch)
  }

  /// Limits the number of keys in a leaf of the tree, which must be empty.
  ///
  /// Tests give each node its own limit to check that the tree's shape affects no result.
  package mutating func setLeafCapacity(_ capacity: Int) {
    precondition(keyspace.tree.count == 0, "leaf capacity must be set before the first write")
    keyspace.tree = RecordTree(leafCapacity: capacity)
  }

  /// The latest revision of the keyspace.
  package var revision: Revision { keyspace.revision }

  /// The oldest revision that can still be read.
  package var oldestRevision: Revision { keyspace.oldestRevision }

  /// The memory allocated for keys, values, and their history, including what copies retain.
  package var memoryByteCount: Int {
    (keyspace.tree.allocator?.byteCount ?? 0)
      + keyspace.changes.count * MemoryLayout<KeyChange>.stride
  }

  /// An estimate of the memory of the key index and of the other tables.
  package var tableByteCount: Int {
    // A lock's name can take 1 KiB, and a snapshot can retain a copy of the key index.
    let largeItemCount = sessions.count + locks.records.count
    let smallItemCount = locks.entries.count + leases.count + replyCache.count
    return 1024 * largeItemCount + 256 * smallItemCount + 64 * keyspace.tree.count
      + storedReplyBytes
  }

  /// A hash of the state, equal on all replicas that have applied the same entries.
  package var stateHash: UInt64 {
    var hash = StateHash.mix(keyspace.hash ^ StateHash.mix(outputHash))
    let fields = [
      keyspace.revision.rawValue, keyspace.oldestRevision.rawValue, time.rawValue,
      appliedIndex.rawValue,
    ]
    for field in fields {
      hash = StateHash.mix(hash ^ field)
    }
    if keyspace.compactedRevision > .zero {
      hash = StateHash.mix(hash ^ keyspace.compactedRevision.rawValue)
    }
    if let held = keyspace.holds.oldestRevision { hash = StateHash.mix(hash ^ ~held.rawValue) }
    if settings.hash != 0 { hash = StateHash.mix(hash ^ settings.hash) }
    guard level != .first || isLevelHeld else { return hash }
    return StateHash.mix(hash ^ UInt64(level.rawValue) << 1 ^ (isLevelHeld ? 1 : 0))
  }

  /// Adopts the feature level from the entry that is about to be applied.
  package mutating func applyLevelChange(_ change: LevelChange) {
    level = change.level
    isLevelHeld = change.isHeld
  }

  /// Applies a committed entry, which contains a timestamp and zero or more requests.
  ///
  /// Every request gets exactly one reply, in order. A malformed request gets the same error on
  /// every replica.
  ///
  /// - Parameters:
  ///   - payload: Length-prefixed requests, as encoded by `RequestBatch`.
  ///   - index: The entry's log index, which must be greater than the applied index.
  ///   - timestamp: The entry's time, which is clamped so that cluster time never decreases.
  ///   - output: The buffers to append replies and events to.
  package mutating func apply(
    _ payload: [UInt8],
    at index: LogIndex,
    time timestamp: ClusterTime,
    into output: inout AppliedOutput
  ) {
    var entry = begin(payload, at: index, time: timestamp, into: &output)
    var budget = WorkBudget.unlimited
    while resume(with: &entry, budget: &budget, into: &output) != .finished {}
  }

  /// Applies a committed entry in bounded memory, discarding its replies and events.
  package mutating func replay(
    _ payload: [UInt8],
    at index: LogIndex,
    time timestamp: ClusterTime,
    auditing auditLevel: AuditLevel = .off,
    _ record: (AuditRecord) -> Void = { _ in }
  ) {
    var output = AppliedOutput()
    output.auditLevel = auditLevel
    var entry = begin(payload, at: index, time: timestamp, into: &output)
    while true {
      var budget = WorkBudget(limit: 1 << 20)
      let progress = resume(with: &entry, budget: &budget, into: &output)
      for change in output.auditRecords { record(change) }
      if progress == .finished { return }
      output.removeAll()
    }
  }

  static func nextRequest(in payload: [UInt8], at offset: inout Int) -> Range<Int>? {
    guard payload.count - offset >= 4 else { return nil }
    let start = offset + 4
    let byteCount = Int(payload.load(at: offset, as: UInt32.self))
    guard byteCount <= payload.count - start else { return nil }
    offset = start + byteCount
    return start..<offset
  }

  /// Discards changes that are outside the retention limits, as far as one entry's budget allows.
  ///
  /// The budget is exceeded if that is necessary to shrink the history by `minByteCount`. Changes
  /// at or after `end` belong to the current entry, and watchers haven't received them yet.
  mutating func compactHistory(before end: UInt64, atLeast minByteCount: UInt64) {
    if !keyspace.holds.isEmpty { keyspace.holds.removeExpired(now: time) }
    let byteLimit = raisedHistoryByteLimit
    let retention = historyRetention
    let target = keyspace.historyBytes - min(keyspace.historyBytes, minByteCount)
    var steps = limits.cleanupSteps
    var byteCount = limits.minCompactionBytes
    while keyspace.changes.firstPosition < end {
      guard steps > 0 && byteCount > 0 || keyspace.historyBytes > target else { return }
      if keyspace.historyBytes <= byteLimit {
        let change = keyspace.changes.revisionAndTime(of: keyspace.changes.firstPosition)
        let isExpired =
          keyspace.revision.revisions(since: change.revision) >= retention.revisions
          && time.nanoseconds(since: change.time) > retention.age
        guard isExpired || change.revision <= keyspace.oldestRevision else { return }
      }
      guard keyspace.holds.isEmpty || !isOldestChangeHeld else { return }
      byteCount -= keyspace.discardOldestChange()
      steps -= 1
    }
  }
}

extension AppliedOutput {
  /// Appends an error to the current reply.
  mutating func fail(_ code: ErrorCode, detail: UInt64 = 0) {
    Failure(code, detail: detail).encode(into: &replyBytes)
  }

  mutating func reply(_ reply: Reply) { reply.encode(into: &replyBytes) }
}

extension ReplicatedState: Hashable {
  /// Compares two states by hash, because a full comparison would scan every key.
  package static func == (lhs: ReplicatedState, rhs: ReplicatedState) -> Bool {
    lhs.stateHash == rhs.stateHash
  }

  package func hash(into hasher: inout Hasher) { hasher.combine(stateHash) }
}
