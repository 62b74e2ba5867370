package import RoostBase
import RoostRaft
import RoostStore
import RoostWire

/// Tracks a leader's requests from their arrival until their entries are applied.
///
/// Requests collect in a batch. When ``canPropose(commitIndex:now:)`` allows it, the caller takes
/// the batch, reports each entry that it proposes, and then reports the log write that holds them.
package struct ProposalPipeline: Sendable {
  /// The maximum number of proposal writes in flight, beyond which requests accumulate in the
  /// batch.
  private static let unsyncedProposalLimit = 2
  /// The write latency after which the leader stops waiting for its own disk, provided that the
  /// followers keep committing.
  private static let slowDiskThreshold = Duration.milliseconds(50)
  /// The time after a log write until which background renewals wait to share the next one.
  private static let renewalInterval = Duration.milliseconds(20)
  /// The wait after which requests are listed as pending, which spares the usual path that work.
  private static let listingDelay = Duration.milliseconds(500)
  /// The maximum backlog of unsynced proposal bytes while the local disk is slow.
  package var unsyncedByteLimit = 16 << 20

  /// The work that proposed entries may need in total, which bounds how long a renewal waits.
  package var unappliedWorkTarget = 16 << 20
  /// The upper limit of `discount`, unless the memory budget requires a lower one.
  private static let defaultMaxDiscount = 32
  /// The maximum number of empty entries in one log write, not counting those needed to expire
  /// newly written keys.
  package var cleanupEntryLimit = 64

  package var batch = OpenBatch()
  var pending = PendingRequests()
  /// The end of the batch's wait for more requests, or `nil` if it isn't waiting.
  package private(set) var batchDeadline: Instant?
  private var lastWriteTime = Instant(nanoseconds: 0)
  /// The ratio of worst-case to actual work in recently applied entries.
  ///
  /// The pipeline knows only a request's worst-case work in advance. It multiplies its work limits
  /// by this ratio, so that it proposes more requests at once while they turn out to be cheap.
  private var discount = Self.defaultMaxDiscount
  private var maxDiscount = Self.defaultMaxDiscount
  /// The proposed entries that haven't been applied, in log order.
  private var proposedBatches: [ProposedBatch] = []
  /// The log writes that aren't durable on this node yet, oldest first.
  private var unsyncedWrites: [UnsyncedWrite] = []
  /// The total size of the proposals since this node started.
  private var proposedByteCount = 0
  /// An upper bound on the index of the last feature level change.
  private var lastLevelChangeIndex = LogIndex.zero
  /// An upper bound on the index of the last entry that changes users or permissions.
  private var lastAuthChangeIndex = LogIndex.zero
  /// The index of this leader's last empty entry.
  private var lastEmptyIndex = LogIndex.zero
  /// The size of the last group of empty entries, or 0 if the state has no cleanup backlog.
  private var cleanupEntryCount = 0
  /// The state's `cleanupDemand` when that size was chosen.
  private var lastCleanupDemand = 0
  private let addressOnlyMarker = AddressOnlyMarker()

  /// Whether no request is batched and no proposal is waiting to be applied.
  var isEmpty: Bool { batch.isEmpty && proposedBatches.isEmpty }
  var hasBatch: Bool { !batch.isEmpty }
  /// Whether the batch has requests that can be proposed now.
  ///
  /// A batch of background renewals waits until ``batchDeadline`` to share a log write. Expensive
  /// requests wait while the unapplied entries use up the work limit.
  var hasProposableRequests: Bool {
    guard batchDeadline == nil else { return false }
    return batch.hasRenewals || hasBatch && (batch.nextChunkWork == 0 || availableWork > 0)
  }

  private var availableWork: Int {
    proposedBatches.reduce(unappliedWorkTarget * discount) { $0 - $1.worstCaseWork }
  }
  /// The size of the requests that are batched, or proposed but not yet applied.
  var pendingByteCount: Int {
    batch.byteCount + proposedByteCount - (proposedBatches.first?.startOffset ?? proposedByteCount)
  }
  var oldestUnsyncedWriteTime: Instant? { unsyncedWrites.first?.startedAt }

  // MARK: Batching

  /// Limits the worst-case work of an entry, and with it the memory that applying one can take.
  mutating func limitEntryWork(to byteCount: Int) {
    maxDiscount = max(min(byteCount / (unappliedWorkTarget / 4), Self.defaultMaxDiscount), 1)
    discount = min(discount, maxDiscount)
  }

  mutating func add(
    _ header: RequestHeader,
    _ request: borrowing Span<UInt8>,
    of sender: OpenBatch.Sender,
    from waiter: Waiter
  ) {
    let maxWork = unappliedWorkTarget * discount / 4
    batch.add(header, request, of: sender, from: waiter, maxWork: maxWork)
    batchDeadline = nil
  }

  /// Adds a renewal that no caller is waiting for, and that may therefore wait for others.
  mutating func addBackgroundRenewal(
    _ header: RequestHeader,
    _ request: borrowing Span<UInt8>,
    of sender: OpenBatch.Sender,
    from waiter: Waiter
  ) {
    let deadline = hasBatch ? batchDeadline : lastWriteTime.advanced(by: Self.renewalInterval)
    add(header, request, of: sender, from: waiter)
    batchDeadline = deadline
  }

  mutating func endWaitIfDue(now: Instant) {
    if let deadline = batchDeadline, now >= deadline { batchDeadline = nil }
  }

  /// Returns whether this node's disk is keeping up well enough to propose another batch.
  ///
  /// If the followers keep committing, the leader continues to propose even though its own disk is
  /// slow. It stops when its unsynced proposals reach `unsyncedByteLimit`.
  func canPropose(commitIndex: LogIndex, now: Instant) -> Bool {
    guard unsyncedWrites.count >= Self.unsyncedProposalLimit, let oldest = unsyncedWrites.first
    else {
      return true
    }
    guard now >= oldest.startedAt.advanced(by: Self.slowDiskThreshold) else { return false }
    let uncommitted = unsyncedWrites.reversed().prefix { $0.lastIndex > commitIndex }
    return uncommitted.count < Self.unsyncedProposalLimit
      && proposedByteCount - oldest.startOffset < unsyncedByteLimit
  }

  /// Removes and returns the requests for one log write, with one chunk per log entry.
  mutating func takeBatch() -> (chunks: [OpenBatch.Chunk], hasAuthChange: Bool) {
    let hasAuthChange = batch.hasAuthChange
    return (batch.take(maxWork: batch.worstCaseWork > 0 ? availableWork : 0), hasAuthChange)
  }

  /// Removes all batched requests and returns the waiters of each chunk.
  mutating func abandonBatch() -> [ArraySlice<Waiter>] {
    var waiters: [ArraySlice<Waiter>] = []
    batchDeadline = nil
    while hasBatch { waiters += batch.take(maxWork: .max).map { $0.waiters[...] } }
    return waiters
  }

  /// Adds to the work spent on the oldest proposal, and adjusts the discount once it is applied.
  mutating func didApply(work: Int, at position: LogPosition, isFinished: Bool) {
    guard let first = proposedBatches.first, first.position == position, first.worstCaseWork > 0
    else { return }
    proposedBatches[0].appliedWork += work
    let ratio = first.worstCaseWork / max(proposedBatches[0].appliedWork, 1)
    discount = max(min(ratio, discount + (isFinished ? 1 : 0), maxDiscount), 1)
  }

  // MARK: Proposals in flight

  mutating func didPropose(_ chunk: OpenBatch.Chunk, at position: LogPosition) {
    proposedBatches.append(
      ProposedBatch(
        position: position,
        waiters: chunk.waiters[...],
        bytes: chunk.bytes,
        listed: chunk.listed,
        arrivedAt: chunk.arrivedAt,
        worstCaseWork: chunk.worstCaseWork,
        startOffset: proposedByteCount
      )
    )
    proposedByteCount += chunk.bytes.count
  }

  /// Records the log write that holds the last `byteCount` bytes of proposals.
  mutating func didStartWrite(
    _ ticket: WriteTicket,
    through lastIndex: LogIndex,
    byteCount: Int,
    now: Instant
  ) {
    lastWriteTime = now
    let startOffset = proposedByteCount - byteCount
    unsyncedWrites.append(
      UnsyncedWrite(ticket: ticket, lastIndex: lastIndex, startOffset: startOffset, startedAt: now)
    )
  }

  mutating func didPersist(through ticket: WriteTicket) {
    unsyncedWrites.removeAll { $0.ticket <= ticket }
  }

  /// Removes and returns the oldest proposal, or `nil` if there is none at or before `index`.
  mutating func takeProposal(through index: LogIndex) -> ProposedBatch? {
    guard let first = proposedBatches.first?.position.index, first <= index else { return nil }
    return proposedBatches.removeFirst()
  }

  /// Removes and returns the next `count` waiters of the oldest proposal, if it is at `position`.
  mutating func takeWaiters(_ count: Int, at position: LogPosition) -> ArraySlice<Waiter> {
    guard let first = proposedBatches.first, first.position == position else { return [] }
    proposedBatches[0].waiters = first.waiters.dropFirst(count)
    return first.waiters.prefix(count)
  }

  /// Removes and returns the waiters of each proposal.
  ///
  /// The proposals themselves remain in flight.
  mutating func takeWaiters() -> [ArraySlice<Waiter>] {
    defer { for index in proposedBatches.indices { proposedBatches[index].waiters = [] } }
    return proposedBatches.map(\.waiters).filter { !$0.isEmpty }
  }

  /// Stops tracking all proposals after a loss of leadership, and returns their waiters.
  mutating func abandonProposals() -> [ArraySlice<Waiter>] {
    let waiters = takeWaiters()
    proposedBatches.removeAll()
    unsyncedWrites.removeAll()
    lastLevelChangeIndex = .zero
    lastEmptyIndex = .zero
    return waiters
  }

  // MARK: Retries

  /// Lists the batched and proposed requests as pending, if the oldest has waited for long.
  mutating func listPendingRequests(now: Instant, workLimit: Int) {
    let oldest = proposedBatches.lazy.compactMap(\.arrivedAt).first ?? batch.oldestArrival
    guard let oldest, now >= oldest.advanced(by: Self.listingDelay) else { return }
    var budget = WorkBudget(limit: workLimit)
    for index in proposedBatches.indices where proposedBatches[index].canList {
      guard !budget.isExhausted else { return }
      pending.list(&proposedBatches[index], &budget)
    }
    batch.list(in: &pending, &budget)
  }

  // MARK: Empty entries

  /// Returns the number of empty entries to propose for the state's overdue cleanup, if any.
  ///
  /// Each entry does a fixed amount of cleanup, so one entry per log write would tie its rate to
  /// the disk's latency. The number doubles while the backlog lasts, which wastes at most half of
  /// them. `demand` is a running total of the empty entries needed to expire the keys written so
  /// far. Its growth since the last call is added to the limit, so that cleanup keeps up with
  /// writes.
  mutating func takeCleanupEntryCount(hasBacklog: Bool, demand: Int) -> Int {
    let limit = cleanupEntryLimit + max(demand - lastCleanupDemand, 0)
    lastCleanupDemand = demand
    cleanupEntryCount = hasBacklog ? min(max(2 * cleanupEntryCount, 1), limit) : 0
    return cleanupEntryCount
  }

  mutating func didProposeEmptyEntries(through position: LogPosition) {
    didPropose(OpenBatch.Chunk(), at: position)
    lastEmptyIndex = position.index
  }

  func hasEmptyEntries(after applied: LogIndex) -> Bool { lastEmptyIndex > applied }

  // MARK: Pending auth and feature level changes

  /// Records that the batch contains a change to users or permissions.
  mutating func markAuthChangeInBatch() { batch.hasAuthChange = true }

  /// Records that entries up to `index` may change users or permissions.
  mutating func markAuthChange(through index: LogIndex) { lastAuthChangeIndex = index }

  func hasAuthChange(after applied: LogIndex) -> Bool {
    batch.hasAuthChange || lastAuthChangeIndex > applied
  }

  mutating func markLevelChange(at index: LogIndex) { lastLevelChangeIndex = index }

  func hasLevelChange(after applied: LogIndex) -> Bool { lastLevelChangeIndex > applied }

  #if INJECTED_BUGS
  /// The proposals in flight, exposed so that injected bugs can corrupt them.
  var proposedForBugInjection: [ProposedBatch] {
    get { proposedBatches }
    set { proposedBatches = newValue }
  }
  #endif
}

/// The requests received since the last proposal, split into one chunk per log entry.
///
/// During a backlog, users take turns: each has at most one chunk per *round*, and the chunks are
/// sorted by round. A user's own requests stay in order.
package struct OpenBatch: Sendable {
  /// The origin of a request.
  struct Sender {
    /// The credential to attach, or `.none` if the request already embeds one.
    var credential = Credential.none
    /// The user's ID, or 0 if there is no user or auth is disabled.
    var user: UInt64 = 0
    var arrivedAt: Instant?
  }

  /// The payload of one entry and the waiters for its requests.
  struct Chunk: RequestGroup, Sendable {
    var bytes: [UInt8] = []
    var waiters: [Waiter] = []
    var listed = (count: 0, byteCount: 0)
    /// The arrival of the first request, or `nil` if there are only urgent renewals or no requests.
    var arrivedAt: Instant?
    var worstCaseWork = 0
    var user: UInt64 = 0
    var round = 0
  }

  /// The maximum number of chunks per user, which bounds the cost of searching the backlog.
  private static let maxUserChunkCount = 1024

  /// The maximum size of a chunk that contains more than one request.
  ///
  /// Applying an entry blocks the event loop. An entry of this size takes a fraction of a
  /// millisecond to apply.
  package var maxChunkByteCount = 64 << 10

  /// The maximum total size of the waiting requests.
  ///
  /// Servers slow their clients down long before this, unless they have thousands of them.
  package var maxByteCount = 16 * LogEntry.payloadLimit

  private var chunks: [Chunk] = []
  /// The renewals that arrived during a backlog, which are proposed ahead of it.
  private var renewals = Chunk()
  /// The size of the renewals that have skipped the backlog since it last advanced.
  private var skipped = (byteCount: 0, byUser: [UInt64: Int]())
  private(set) var byteCount = 0
  /// The upper bound on the work to apply ``chunks``.
  private(set) var worstCaseWork = 0
  /// Whether a request changes users or permissions.
  ///
  /// Unless the node runs an application-defined state machine, this flag is set only by
  /// ``Replica/willProposeAuthChange()``, for a request that enables auth.
  var hasAuthChange = false

  var isEmpty: Bool { byteCount == 0 }
  var hasRenewals: Bool { !renewals.waiters.isEmpty }
  var nextChunkWork: Int { chunks.first?.worstCaseWork ?? 0 }
  var oldestArrival: Instant? { chunks.first?.arrivedAt }

  mutating func list(in pending: inout PendingRequests, _ budget: inout WorkBudget) {
    for index in chunks.indices where !budget.isExhausted { pending.list(&chunks[index], &budget) }
  }

  /// Returns whether a request fits in the batch, which has extra space for renewals.
  ///
  /// An empty batch takes any request, so that the limit only ever delays one.
  func hasCapacity(
    for header: RequestHeader,
    _ request: borrowing Span<UInt8>,
    of user: UInt64
  ) -> Bool {
    let freeByteCount =
      maxByteCount - byteCount - (4 + RequestLayout.credentialByteCount + request.count)
    return isEmpty || freeByteCount >= 0 && (user == 0 || isWithinShare(user))
      || isUrgent(header, from: user)
  }

  /// Returns whether a user has less than three quarters of the space that the others have left.
  private func isWithinShare(_ user: UInt64) -> Bool {
    guard byteCount > maxByteCount / 2 || chunks.count >= Self.maxUserChunkCount else {
      return true
    }
    var ownByteCount = 0
    var ownChunkCount = 0
    for index in chunks.indices where chunks[index].user == user {
      ownByteCount += chunks[index].bytes.count
      ownChunkCount += 1
    }
    return ownByteCount < 3 * (maxByteCount - byteCount) && ownChunkCount < Self.maxUserChunkCount
  }

  /// Returns whether a request may skip the backlog.
  ///
  /// Anyone can send renewals, so a user gets only three quarters of the space that others left.
  @inline(__always)
  private func isUrgent(_ header: RequestHeader, from user: UInt64) -> Bool {
    (byteCount > LogEntry.payloadLimit || worstCaseWork > 2 * WorkBudget.maxAtomicCost)
      && header.isSmallRenewal
      && skipped.byUser[user] ?? 0 < 3 * (LogEntry.payloadLimit / 4 - skipped.byteCount)
  }

  /// Adds a request to the batch, in a chunk whose worst-case work is at most `maxWork`.
  mutating func add(
    _ header: RequestHeader,
    _ request: borrowing Span<UInt8>,
    of sender: Sender,
    from waiter: Waiter,
    maxWork: Int
  ) {
    let credential = sender.credential
    let user = sender.user
    let work = header.worstCaseWork
    let encodedSize =
      4 + request.count + (credential == .none ? 0 : RequestLayout.credentialByteCount)
    defer { byteCount += encodedSize }
    if isUrgent(header, from: user) {
      skipped.byteCount += encodedSize
      skipped.byUser[user, default: 0] += encodedSize
      renewals.worstCaseWork += work
      return renewals.add(request, of: credential, from: waiter)
    }
    if chunks.isEmpty { chunks.append(Chunk(arrivedAt: sender.arrivedAt, user: user)) }
    // All users share the first chunk, so that a batch without a backlog takes one entry.
    var index = chunks.count - 1
    while index > 0, chunks[index].user != user { index -= 1 }
    let isFull = chunks[index].bytes.count + encodedSize > maxChunkByteCount
    if !chunks[index].bytes.isEmpty,
      isFull || work > 0 && chunks[index].worstCaseWork + work > maxWork
    {
      let round = chunks[index].round + 1
      let isStreaming = isFull && chunks[index].user == user
      while index < chunks.count, chunks[index].round <= round { index += 1 }
      chunks.insert(Chunk(arrivedAt: sender.arrivedAt, user: user, round: round), at: index)
      // If the user's previous chunk filled up, this one probably will too.
      if isStreaming { chunks[index].bytes.reserveCapacity(maxChunkByteCount) }
    }
    chunks[index].add(request, of: credential, from: waiter)
    chunks[index].worstCaseWork += work
    worstCaseWork += work
  }

  /// Removes and returns the chunks for one log write, stopping once they may need `maxWork`.
  mutating func take(maxWork: Int) -> [Chunk] {
    var taken = renewals.waiters.isEmpty ? [] : [renewals]
    var takenByteCount = renewals.bytes.count
    renewals = Chunk()
    var chunkCount = 0
    var work = 0
    for chunk in chunks {
      guard takenByteCount + chunk.bytes.count <= LogEntry.payloadLimit,
        chunk.worstCaseWork == 0 || work < maxWork
      else { break }
      takenByteCount += chunk.bytes.count
      work += chunk.worstCaseWork
      chunkCount += 1
    }
    if skipped.byteCount > 0, chunkCount > 0 { skipped = (0, [:]) }
    taken += chunks.prefix(chunkCount)
    chunks.removeFirst(chunkCount)
    worstCaseWork -= work
    byteCount = chunks.isEmpty ? 0 : byteCount - takenByteCount
    if chunks.isEmpty { hasAuthChange = false }
    return taken
  }
}

extension OpenBatch.Chunk {
  fileprivate mutating func add(
    _ request: borrowing Span<UInt8>,
    of credential: Credential,
    from waiter: Waiter
  ) {
    RequestBatch.append(request, of: credential, to: &bytes)
    waiters.append(waiter)
  }
}

/// A batch that has been appended to the log, with one waiter per unapplied request.
struct ProposedBatch: RequestGroup, Sendable {
  let position: LogPosition
  var waiters: ArraySlice<Waiter>
  var bytes: [UInt8] = []
  var listed = (count: 0, byteCount: 0)
  var arrivedAt: Instant?
  var worstCaseWork = 0
  var appliedWork = 0
  /// The value of ``ProposalPipeline/proposedByteCount`` before this batch.
  var startOffset = 0

  /// Whether some requests are unlisted, and none of those has been answered.
  var canList: Bool { waiters.indices.contains(listed.count) }
}

/// A log write of this node's proposals that isn't durable yet.
private struct UnsyncedWrite: Sendable {
  let ticket: WriteTicket
  let lastIndex: LogIndex
  /// The value of ``ProposalPipeline/proposedByteCount`` before this write's proposals.
  let startOffset: Int
  let startedAt: Instant
}
