import RoostBase
import RoostRaft
package import RoostStore
import RoostWire

/// The state of repairing corrupt evicted values, both as a requester and as a source.
///
/// A record's checksum stays in memory, so a copy of its value can come from any member in any
/// term, and both sides verify it:
///
/// 1. A query, entry, watch, snapshot, or backup fails to read a value and adds it to the queue.
/// 2. The node asks one member at a time for a batch of values. It asks itself last, because the
///    read error may have been transient.
/// 3. Each verified copy goes back into memory, and whatever was waiting for it runs again.
/// 4. Once the queue is empty, a self-contained snapshot replaces the damaged files. That snapshot
///    reads every value, so it also finds any remaining damage.
struct ValueRepair: Sendable {
  /// The batch in flight.
  struct Fetch: Sendable {
    var values: [ValueID]
    /// The member that was asked last, followed by those that haven't been asked yet.
    var sources: [NodeID]
    var deadline = Instant(nanoseconds: 0)
    var hasProgress = false
    /// The values that a voter has already compacted.
    var compactedValues: [ValueID] = []
  }

  /// A member's request that this node hasn't replied to.
  struct IncomingRequest: Sendable {
    let member: NodeID
    let serial: UInt64
    let values: [ValueID]
    var isReading = false
    /// Whether the values were read in the background, so that reading them again won't block.
    var wasRead = false
  }

  /// The time to wait for one member, whose reply is still used if it arrives later.
  static let requestTimeout = Duration.milliseconds(500)
  /// The delay after a batch in which nothing was repaired.
  static let retryInterval = Duration.milliseconds(250)
  static let reviewInterval = Duration.milliseconds(100)
  static let progressLogInterval = Duration.seconds(1)
  static let failureLogInterval = Duration.seconds(30)

  var queue = RepairQueue()
  var fetch: Fetch?
  var lastSerial: UInt64 = 0
  var nextFetchAt = Instant(nanoseconds: 0)
  /// The member that last provided a value, which is asked first.
  var preferredSource = NodeID.zero
  /// At most one request per member.
  var incomingRequests: [IncomingRequest] = []
  /// The IDs in ``ColdQueries`` of the waiting queries, and the value that each needs.
  var blockedQueries: [(query: UInt64, value: ValueID)] = []
  /// The next time to check whether the waiting queries and watches can continue.
  var nextReviewAt = Instant(nanoseconds: 0)
  /// The corrupt values found by the save in progress.
  var foundBySave: CorruptValueSet?
  /// Whether a self-contained snapshot must be saved once the queue is empty.
  var needsRewrite = false
  /// The size of the values repaired since the last successful save began.
  var unsavedByteCount = 0
  /// The part of `unsavedByteCount` that the save in progress includes.
  var savingByteCount = 0
  /// Whether a member has asked this leader for an empty entry.
  var needsEntry = false

  /// The numbers of values that were found and repaired but not logged yet.
  var unlogged = (found: 0, repaired: 0)
  var nextProgressLogAt = Instant(nanoseconds: 0)
  var nextFailureLogAt = Instant(nanoseconds: 0)

  var nextDeadline: Instant {
    if incomingRequests.contains(where: { !$0.isReading }) { return Instant(nanoseconds: 0) }
    return queue.isEmpty ? .distantFuture : min(fetch?.deadline ?? nextFetchAt, nextReviewAt)
  }

  /// Discards the work that belongs to a state that is being replaced.
  mutating func cancel() {
    queue.removeAll()
    fetch = nil
    needsRewrite = false
    nextReviewAt = Instant(nanoseconds: 0)
  }

  /// Records that the background read for a member's request has finished.
  mutating func didRead(for member: NodeID) {
    guard let index = incomingRequests.firstIndex(where: { $0.member == member }) else { return }
    incomingRequests[index].isReading = false
    incomingRequests[index].wasRead = true
  }
}

// MARK: Finding corrupt values

extension Replica {
  /// The number of corrupt values that are waiting for repair.
  package var corruptValueCount: Int { valueRepair.queue.count }

  /// Verifies every evicted value in the background and repairs the corrupt ones.
  package mutating func checkEvictedValues() { snapshotScheduler.request() }

  /// Queues corrupt values that no client is waiting for.
  package mutating func scheduleRepair(of values: [ValueID]) {
    for value in values { enqueue(value, isAwaited: false) }
  }

  /// Queues the corrupt values that a client or entry needs, ahead of all others.
  mutating func awaitRepair(of values: [ValueID]) {
    for value in values { enqueue(value, isAwaited: true) }
  }

  private mutating func enqueue(_ value: ValueID, isAwaited: Bool) {
    guard valueRepair.queue.add(value, isAwaited: isAwaited) else { return }
    valueRepair.unlogged.found += 1
    valueRepair.needsRewrite = true
    valueRepair.nextFetchAt = Instant(nanoseconds: 0)
  }

  /// The error for requests that need the log to advance, or `nil` unless an entry is stuck.
  var blockedLogError: ErrorCode? {
    valueRepair.queue.blockingValue.flatMap { valueRepair.queue.error(for: $0) }
  }

  /// Returns the error for a request that must not be proposed because it needs a corrupt value.
  ///
  /// A committed request can't be skipped, so one that needs a lost value would block the log. The
  /// check reads from disk, so it runs only if no peer exists or corruption is already known.
  mutating func corruptionError(
    for request: borrowing Span<UInt8>,
    of credential: Credential,
    now: Instant
  ) -> ErrorCode? {
    guard state.evictedByteCount > 0,
      !valueRepair.queue.isEmpty || consensus.membership.members.count == 1
    else { return nil }
    valueRepair.queue.now = now
    if let code = blockedLogError { return code }
    let values = state.corruptValues(readBy: request, of: credential)
    guard let first = values.first else { return nil }
    awaitRepair(of: values)
    return valueRepair.queue.error(for: first) ?? .busy
  }
}

// MARK: Fetching

extension Replica {
  /// Handles a value repair message from a current member.
  mutating func handleValueRepair(_ bytes: [UInt8], from member: NodeID) {
    // The sender retries, so a malformed message can be dropped.
    guard let message = try? ValueRepairMessage(decodingAll: bytes) else { return }
    handle(message, from: member)
  }

  /// Serves other members, fetches corrupt values, and resumes the work that waited for them.
  mutating func advanceRepair(now: Instant, into effects: inout ReplicaEffects) {
    valueRepair.queue.now = now
    if !valueRepair.incomingRequests.isEmpty { serveValueRequests(into: &effects) }
    scheduleRepair(of: state.takeCorruptValues())
    if isDiverged { valueRepair.cancel() }
    if !valueRepair.queue.isEmpty {
      valueRepair.queue.isLeaderless = !hasActiveLeader(now: now)
      advanceFetch(now: now, into: &effects)
    }
    if valueRepair.queue.isEmpty, valueRepair.needsRewrite {
      valueRepair.cancel()
      checkEvictedValues()
    }
    if now >= valueRepair.nextReviewAt { reviewWaiters(now: now, into: &effects) }
    logRepairProgress(now: now, into: &effects)
  }

  private mutating func handle(_ message: ValueRepairMessage, from member: NodeID) {
    switch message {
    case .request(let serial, let values): didReceiveRequest(serial, for: values, from: member)
    case .reply(let serial, let items): didReceiveReply(serial, items, from: member)
    case .entryRequest: valueRepair.needsEntry = consensus.isLeader
    }
  }

  private mutating func send(_ message: ValueRepairMessage, to member: NodeID) {
    guard member != id else { return handle(message, from: id) }
    consensus.sendValueRepair(message.encoded(), to: member, into: &raftEffects)
  }

  /// Asks the leader for an empty entry if there is none that a new snapshot could end with.
  mutating func requestEntryForSnapshot() {
    guard leader != .zero, snapshotScheduler.newestIndex >= committed else { return }
    send(.entryRequest, to: leader)
  }

  private mutating func advanceFetch(now: Instant, into effects: inout ReplicaEffects) {
    if var fetch = valueRepair.fetch {
      guard now >= fetch.deadline else { return }
      fetch.values = unresolvedValues(in: fetch.values)
      fetch.sources.removeFirst()
      guard fetch.values.isEmpty || fetch.sources.isEmpty else { return ask(fetch, now: now) }
      finish(fetch, now: now, into: &effects)
    }
    guard now >= valueRepair.nextFetchAt else { return }
    let isPaused = isRepairWaitingForMemory
    if isPaused { requestEntryForSnapshot() }
    let batch = valueRepair.queue.nextBatch(awaitedOnly: isPaused)
    if batch.isEmpty { valueRepair.nextFetchAt = now.advanced(by: ValueRepair.retryInterval) }
    let values = unresolvedValues(in: batch)
    guard !values.isEmpty else { return }
    let peers = consensus.membership.members.map(\.id).filter { $0 != id }
    let first = peers.firstIndex(of: valueRepair.preferredSource) ?? peers.firstIndex(of: leader)
    let sources = Array(peers[(first ?? 0)...]) + Array(peers[..<(first ?? 0)]) + [id]
    ask(ValueRepair.Fetch(values: values, sources: sources), now: now)
  }

  /// Whether repaired values must be saved and evicted before more are fetched in bulk.
  private var isRepairWaitingForMemory: Bool {
    valueRepair.unsavedByteCount >= memory.minHeadroom && state.memoryByteCount > memory.byteCount
      && (snapshotProgress != .notDue || evictor.isMovingValues)
  }

  /// Resolves the values that the state no longer keeps on disk and returns the others.
  private mutating func unresolvedValues(in values: [ValueID]) -> [ValueID] {
    for value in values where !state.isEvicted(value) { valueRepair.queue.resolve(value) }
    return values.filter { valueRepair.queue.contains($0) }
  }

  private mutating func ask(_ fetch: ValueRepair.Fetch, now: Instant) {
    valueRepair.lastSerial += 1
    valueRepair.fetch = fetch
    valueRepair.fetch?.deadline = now.advanced(by: ValueRepair.requestTimeout)
    send(.request(serial: valueRepair.lastSerial, fetch.values), to: fetch.sources[0])
  }

  private mutating func didReceiveReply(
    _ serial: UInt64,
    _ items: [ValueRepairMessage.Item],
    from member: NodeID
  ) {
    for item in items where valueRepair.queue.contains(item.id) {
      switch item.copy {
      case .intact(let value):
        guard state.repair(item.id, with: value) else { continue }
        valueRepair.queue.resolve(item.id)
        valueRepair.fetch?.hasProgress = true
        valueRepair.preferredSource = member
        valueRepair.nextReviewAt = Instant(nanoseconds: 0)
        valueRepair.unlogged.repaired += 1
        valueRepair.unsavedByteCount += value.count
        // Like a write, a repair uses memory that only a snapshot can free.
        snapshotScheduler.didApply(byteCount: value.count)
      case .compacted where serial == valueRepair.lastSerial && member != id:
        guard consensus.membership.isVoter(member) else { continue }
        valueRepair.fetch?.compactedValues.append(item.id)
      case .compacted, .unavailable: break
      }
    }
    if serial == valueRepair.lastSerial { valueRepair.fetch?.deadline = Instant(nanoseconds: 0) }
  }

  /// Ends a batch after its values were repaired or every member was asked.
  ///
  /// Compaction is deterministic, so this node will also discard a version that a peer has
  /// compacted. Only an entry that needs the version first requires a snapshot from the leader.
  private mutating func finish(
    _ fetch: ValueRepair.Fetch,
    now: Instant,
    into effects: inout ReplicaEffects
  ) {
    valueRepair.fetch = nil
    guard !fetch.values.isEmpty else { return }
    if !fetch.hasProgress { valueRepair.nextFetchAt = now.advanced(by: ValueRepair.retryInterval) }
    if let value = valueRepair.queue.blockingValue, fetch.compactedValues.contains(value) {
      let cause = "entry \(applied.rawValue + 1) needs a corrupt value that no member still has"
      markDiverged(cause, now: now)
      return valueRepair.cancel()
    }
    guard now >= valueRepair.nextFailureLogAt else { return }
    valueRepair.nextFailureLogAt = now.advanced(by: ValueRepair.failureLogInterval)
    let names = fetch.values.prefix(8).map { value in
      let key = String(decoding: value.key.prefix(256), as: UTF8.self)
      return "\(String(reflecting: key)) at revision \(value.revision)"
    }
    let remedy =
      valueRepair.queue.blockingValue == nil
      ? "To give up on a value, overwrite or delete its key and compact the history"
      : "Entry \(applied.rawValue + 1) can't be applied until the first value is repaired"
    effects.warnings.append(
      """
      no reachable member has an intact copy of \(names.joined(separator: ", ")) (corrupt values: \
      \(corruptValueCount)); still retrying. \(remedy)
      """
    )
  }

  /// Reruns the queries and watches whose values were resolved or have timed out.
  private mutating func reviewWaiters(now: Instant, into effects: inout ReplicaEffects) {
    valueRepair.nextReviewAt = now.advanced(by: ValueRepair.reviewInterval)
    let (queue, queries) = (valueRepair.queue, valueRepair.blockedQueries)
    valueRepair.blockedQueries = []
    for waiter in queries {
      if queue.contains(waiter.value), queue.error(for: waiter.value) == nil {
        valueRepair.blockedQueries.append(waiter)
      } else {
        coldQueries.didRead(waiter.query)
      }
    }
    watches.reviewBlockedWatchers(into: &effects.events.watches) { queue.status(of: $0) }
  }

  private mutating func logRepairProgress(now: Instant, into effects: inout ReplicaEffects) {
    let (found, repaired) = valueRepair.unlogged
    guard found + repaired > 0, now >= valueRepair.nextProgressLogAt else { return }
    valueRepair.unlogged = (0, 0)
    valueRepair.nextProgressLogAt = now.advanced(by: ValueRepair.progressLogInterval)
    if found > 0 {
      effects.warnings.append(
        "found corrupt or unreadable evicted values: \(found); fetching intact copies"
      )
    }
    guard repaired > 0 else { return }
    effects.warnings.append(
      """
      repaired corrupt values: \(repaired), most recently from member \
      \(valueRepair.preferredSource); \(corruptValueCount) remaining
      """
    )
  }
}

// MARK: Serving

extension Replica {
  private mutating func didReceiveRequest(
    _ serial: UInt64,
    for values: [ValueID],
    from member: NodeID
  ) {
    var byteCount = 0
    let values = Array(
      values.prefix { value in
        defer { byteCount += value.key.count + value.valueByteCount }
        return byteCount < ValueRepairMessage.targetByteCount
      }
    )
    // Keep an earlier request, so that a slow disk doesn't start a read for every retry.
    guard !valueRepair.incomingRequests.contains(where: { $0.member == member }) else { return }
    valueRepair.incomingRequests.append(
      ValueRepair.IncomingRequest(member: member, serial: serial, values: values)
    )
  }

  /// Replies to each member's request, reading the values in the background first if necessary.
  private mutating func serveValueRequests(into effects: inout ReplicaEffects) {
    let requests = valueRepair.incomingRequests
    valueRepair.incomingRequests.removeAll { !$0.isReading }
    for var request in requests where !request.isReading {
      if !request.wasRead { state.beginNonblockingReads() }
      let items = request.values.map { id in
        let copy = state.copy(of: id)
        // A diverged state may lack a version for reasons other than compaction.
        return ValueRepairMessage.Item(
          id: id,
          copy: isDiverged && copy == .compacted ? .unavailable : copy
        )
      }
      let missing = state.endNonblockingReads()
      let corruptValues = state.takeCorruptValues()
      if missing == nil, !request.wasRead, !corruptValues.isEmpty {
        // Read once more in the next turn, in case the error was transient.
        request.wasRead = true
        valueRepair.incomingRequests.append(request)
      } else if let missing {
        request.isReading = true
        valueRepair.incomingRequests.append(request)
        effects.enqueue(.readValues(ValueRead(query: 0, member: request.member, values: missing)))
      } else {
        scheduleRepair(of: corruptValues)
        send(.reply(serial: request.serial, items), to: request.member)
      }
    }
  }
}
