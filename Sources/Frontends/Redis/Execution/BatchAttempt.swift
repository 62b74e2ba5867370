import RoostBase

/// One pass over a batch's commands, which can be suspended in the middle of a script.
struct BatchAttempt: Sendable {
  /// A client of a shared batch, with the index of its first command.
  typealias Client = (start: Int, session: RedisSession)

  /// The number of bytes that a batch of several commands may read, or return before it ends.
  static let targetByteCount = 2 << 20
  /// The cost after which an attempt leaves the remaining commands to the next batch.
  private static let targetCost = WorkBudget.maxAtomicCost / 8

  var scope: RedisScope
  /// Whether a script has waited for a read.
  var hasWaited = false
  /// The replies so far, each with the RESP version in effect for its command.
  private(set) var replies: [(RedisReply, version: Int)] = []
  /// Whether commands were left to a later batch because of a limit.
  private(set) var wasCutShort = false
  private var replyByteCount = 0
  private var heldReplyByteCount = 0

  init(_ scope: RedisScope) { self.scope = scope }

  /// The size of the replies, queries, and writes.
  var heldByteCount: Int { heldReplyByteCount + scope.transaction.heldByteCount }

  /// Runs as many of the remaining commands as can share one transaction, or until one suspends.
  ///
  /// `clients` is empty unless the batch is shared.
  mutating func run(_ commands: [RedisCommand], of clients: [Client]) {
    let targetCost = clients.isEmpty ? Self.targetCost : 2 * Self.targetCost
    for command in commands.dropFirst(replies.count) {
      let isFull =
        replyByteCount >= Self.targetByteCount || scope.meter.spent >= targetCost
        || scope.transaction.isFull
      // After a failure, a command that was left to the next batch might take effect twice.
      guard !isFull || scope.isSuspended || scope.transaction.failure != nil else {
        wasCutShort = true
        return
      }
      if let session = sessionOfNextClient(in: clients) {
        scope.earlierSessions.append(scope.session)
        scope.session = session
      }
      let reply: RedisReply
      do throws(CommandInterruption) {
        reply = try scope.run(command)
      } catch {
        switch error {
        case .failure(let failure): reply = .failure(failure)
        // Run the remaining commands to collect their queries into the same round trip.
        case .needsQuery: reply = .null
        case .suspended: return
        case .needsOwnBatch:
          let index = scope.earlierSessions.count
          if index > 0, clients[index].start == replies.count {
            scope.session = scope.earlierSessions.removeLast()
          }
          guard replies.isEmpty else { return }
          reply = .failure(TransactionCommands.notAllowedInTransaction(command))
        }
      }
      replies.append((scope.session.filter(reply), scope.session.version))
      replyByteCount += reply.byteCount
      heldReplyByteCount += reply.heldByteCount
      scope.commandCount += 1
      // A client that blocks on its last command doesn't hold up the clients after it.
      if sessionOfNextClient(in: clients) != nil { scope.isComplete = false }
      if scope.isComplete || scope.session.hasQuit || scope.transaction.isListing { return }
    }
  }

  /// Returns the next client's session if the next command is its first.
  private func sessionOfNextClient(in clients: [Client]) -> RedisSession? {
    let index = scope.earlierSessions.count + 1
    guard index < clients.count, clients[index].start == replies.count else { return nil }
    return clients[index].session
  }
}
