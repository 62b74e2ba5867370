import RoostBase

/// Queues readable connections and limits how much client input each turn processes.
///
/// Members are exempt from the limit. The caller skips connections that closed while queued.
struct ReadScheduler: Sendable {
  static let maxReadSize = 1 << 18
  private static let minReadSize = 1 << 13
  /// The duration above which a turn is considered slow, in nanoseconds.
  ///
  /// This is a third of the default election timeout. A lower threshold would reduce throughput on
  /// CPU-bound nodes, where session and lease renewals already wait behind other requests.
  private static let slowTurnThreshold: UInt64 = 100_000_000

  private let maxBytesPerTurn: Int
  private var readableMembers = FIFOQueue<ConnectionID>()
  private var readableClients = FIFOQueue<ConnectionID>()
  private var connectionsToResume = FIFOQueue<ConnectionID>()
  /// The client byte budget at the start of this turn.
  private var turnBudget: Int
  /// The unused part of `turnBudget`.
  private var remainingBudget = 0

  init(maxBytesPerTurn: Int) {
    self.maxBytesPerTurn = maxBytesPerTurn
    turnBudget = maxBytesPerTurn
  }

  var hasPendingClients: Bool { !readableClients.isEmpty || !connectionsToResume.isEmpty }

  /// The byte limit for the client that was just dequeued: an equal share of the turn's budget.
  var clientReadLimit: Int {
    min(Self.maxReadSize, max(Self.minReadSize, turnBudget / (readableClients.count + 1)))
  }

  /// Refills the client budget, shrinking it after a slow turn so that heartbeats aren't starved.
  mutating func beginTurn(now: Instant, previousTurn: Instant) {
    // The driver doesn't sleep while clients are pending, so all of the elapsed time was work.
    if hasPendingClients, now.nanoseconds(since: previousTurn) > Self.slowTurnThreshold {
      turnBudget = max(turnBudget / 2, maxBytesPerTurn / 16)
    } else {
      turnBudget = min(turnBudget * 2, maxBytesPerTurn)
    }
    remainingBudget = turnBudget
  }

  mutating func enqueue(_ id: ConnectionID, isMember: Bool) {
    if isMember { readableMembers.append(id) } else { readableClients.append(id) }
  }

  /// Queues a paused client whose buffered input can now be processed.
  mutating func resume(_ id: ConnectionID) { connectionsToResume.append(id) }

  mutating func nextMember() -> ConnectionID? { readableMembers.popFirst() }

  /// Dequeues a resumed client, unless the turn's budget is spent.
  mutating func nextResumedClient() -> ConnectionID? {
    remainingBudget > 0 ? connectionsToResume.popFirst() : nil
  }

  /// Dequeues a readable client, unless the turn's budget is spent.
  mutating func nextClient() -> ConnectionID? {
    remainingBudget > 0 ? readableClients.popFirst() : nil
  }

  mutating func didReadFromClient(byteCount: Int) { remainingBudget -= byteCount }
}
