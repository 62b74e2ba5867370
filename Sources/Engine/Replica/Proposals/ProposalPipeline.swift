import RoostBase
import RoostRaft
import RoostStore
import RoostWire

/// Tracks a leader's requests from their arrival until their entries are applied.
///
/// Requests collect in a batch. When ``canPropose(commitIndex:now:)`` allows it, the caller takes
/// the batch, reports each entry that it proposes, and then reports the log write that holds them.
struct ProposalPipeline: Sendable {
  /// How many of its own entries a leader writes at once; while they are on their way to the disk, the next batch fills.
  private static let unsyncedProposalLimit = 2
  /// After so long a leader no longer waits for its own disk, as long as the others' commit what it proposes.
  private static let slowDiskThreshold = Duration.milliseconds(50)
  /// The most bytes of own entries that may wait for this node's disk then.
  private static let unsyncedByteLimit = 16 << 20

  private var batch = OpenBatch()
  /// The proposed entries that haven't been applied, in log order.
  private var proposed: [ProposedBatch] = []
  /// The log writes that aren't durable on this node yet, oldest first.
  private var unsynced: [UnsyncedWrite] = []
  /// The total size of the proposals since this node started.
  private var proposedByteCount = 0
  /// The index of this leader's last feature level change.
  private var lastLevelChangeIndex = LogIndex.zero
  /// An upper bound on the index of the last entry that changes users or permissions.
  private var lastAuthChangeIndex = LogIndex.zero

  /// Whether no request is batched and no proposal is waiting to be applied.
  var isEmpty: Bool { batch.isEmpty && proposed.isEmpty }
  var hasBatch: Bool { !batch.isEmpty }
  var oldestUnsyncedWriteTime: Instant? { unsynced.first?.startedAt }

  // MARK: Batching

  func hasCapacity(for requestByteCount: Int) -> Bool { batch.hasCapacity(for: requestByteCount) }

  mutating func add(
    _ request: borrowing Span<UInt8>,
    of credential: Credential,
    from waiter: Waiter
  ) {
    batch.add(request, of: credential, from: waiter)
  }

  /// Returns whether this node's disk is keeping up well enough to propose another batch.
  ///
  /// A slow disk doesn't block proposals that the followers commit without it, until its backlog
  /// reaches the memory limit.
  func canPropose(commitIndex: LogIndex, now: Instant) -> Bool {
    guard unsynced.count >= Self.unsyncedProposalLimit, let oldest = unsynced.first else {
      return true
    }
    guard now >= oldest.startedAt.advanced(by: Self.slowDiskThreshold) else { return false }
    let uncommitted = unsynced.reversed().prefix { $0.last > commitIndex }
    return uncommitted.count < Self.unsyncedProposalLimit
      && proposedByteCount - oldest.start < Self.unsyncedByteLimit
  }

  /// Removes and returns the batch, with one piece per log entry.
  mutating func takeBatch() -> (pieces: [OpenBatch.Piece], hasAuthChange: Bool) {
    let hasAuthChange = batch.hasAuthChange
    return (batch.take(), hasAuthChange)
  }

  // MARK: Proposals in flight

  mutating func didPropose(_ piece: OpenBatch.Piece, at position: LogPosition) {
    proposed.append(ProposedBatch(position: position, waiters: piece.waiters))
    proposedByteCount += piece.bytes.count
  }

  /// Records the log write that holds the last `byteCount` bytes of proposals.
  mutating func didStartWrite(
    _ ticket: WriteTicket,
    through last: LogIndex,
    byteCount: Int,
    now: Instant
  ) {
    let start = proposedByteCount - byteCount
    unsynced.append(UnsyncedWrite(ticket: ticket, last: last, start: start, startedAt: now))
  }

  mutating func didPersist(through ticket: WriteTicket) {
    unsynced.removeAll { $0.ticket <= ticket }
  }

  /// Removes and returns the oldest proposal, or `nil` if there is none at or before `index`.
  mutating func takeProposal(through index: LogIndex) -> ProposedBatch? {
    guard let first = proposed.first?.position.index, first <= index else { return nil }
    return proposed.removeFirst()
  }

  /// Removes and returns the waiters of all proposals, which remain in flight.
  mutating func takeWaiters() -> [Waiter] {
    var waiters: [Waiter] = []
    for index in proposed.indices where !proposed[index].waiters.isEmpty {
      waiters += proposed[index].waiters
      proposed[index] = ProposedBatch(position: proposed[index].position, waiters: [])
    }
    return waiters
  }

  /// Stops tracking all proposals after a loss of leadership, and returns their waiters.
  mutating func abandonProposals() -> [Waiter] {
    let waiters = proposed.flatMap(\.waiters)
    proposed.removeAll()
    unsynced.removeAll()
    lastLevelChangeIndex = .zero
    return waiters
  }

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
    get { proposed }
    set { proposed = newValue }
  }
  #endif
}

/// Requests that have come since the last proposal, in pieces that each become an entry.
struct OpenBatch: Sendable {
  /// The payload of one entry, and those who wait for the replies to its requests.
  struct Piece: Sendable {
    var bytes: [UInt8] = []
    var waiters: [Waiter] = []
  }

  /// A piece takes no more requests beyond that.
  ///
  /// An entry is applied in one go, and what came meanwhile waits: so many bytes take a fraction of a millisecond.
  static let pieceByteCount = 64 << 10

  private var pieces: [Piece] = []
  private var byteCount = 0
  /// Whether a request changes users or permissions.
  ///
  /// Tracked only with an application machine.
  var hasAuthChange = false

  var isEmpty: Bool { pieces.isEmpty }

  /// Whether another request of that length can still be taken.
  func hasCapacity(for requestByteCount: Int) -> Bool {
    byteCount + 4 + Request.credentialByteCount + requestByteCount <= LogEntry.payloadLimit
  }

  /// Adds a request; `credential` is what the client has shown, or none if the request says so itself.
  mutating func add(
    _ request: borrowing Span<UInt8>,
    of credential: Credential,
    from waiter: Waiter
  ) {
    let needed = 4 + request.count + (credential == .none ? 0 : Request.credentialByteCount)
    byteCount += needed
    if let last = pieces.indices.last, pieces[last].bytes.count + needed <= Self.pieceByteCount {
      pieces[last].add(request, of: credential, from: waiter)
    } else {
      var piece = Piece()
      // Where one piece is full, the next one mostly gets full too.
      if !pieces.isEmpty { piece.bytes.reserveCapacity(Self.pieceByteCount) }
      piece.add(request, of: credential, from: waiter)
      pieces.append(piece)
    }
  }

  mutating func take() -> [Piece] {
    defer {
      pieces = []
      byteCount = 0
      hasAuthChange = false
    }
    return pieces
  }
}

extension OpenBatch.Piece {
  fileprivate mutating func add(
    _ request: borrowing Span<UInt8>,
    of credential: Credential,
    from waiter: Waiter
  ) {
    RequestBatch.append(request, of: credential, to: &bytes)
    waiters.append(waiter)
  }
}

/// A batch that is in the log, with those who wait for its replies, one for each request.
struct ProposedBatch: Sendable {
  let position: LogPosition
  let waiters: [Waiter]
}

/// A write with entries that this node proposed, while its disk works on it.
private struct UnsyncedWrite: Sendable {
  let ticket: WriteTicket
  let last: LogIndex
  /// What had been proposed before: ``ProposalPipeline/proposedByteCount`` at that moment.
  let start: Int
  let startedAt: Instant
}
