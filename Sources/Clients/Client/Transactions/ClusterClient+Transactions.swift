import RoostBase
import RoostClientCore
package import RoostWire

extension ClusterClient {
  /// Runs a wire-level transaction, for recipes that build protocol operations directly.
  package func transact(
    _ transaction: RoostWire.TransactionOperation
  ) async throws -> TransactionReply {
    guard case .transaction(let reply) = try await run(.operation(.transaction(transaction))) else {
      throw RoostError.unexpectedReply
    }
    return reply
  }

  /// Runs a transaction with a command, and returns their separate replies.
  ///
  /// If the command is rejected, the transaction is reported as failed, without any results.
  func transact(
    _ transaction: TransactionOperation,
    applying command: MachineCommand
  ) async throws -> (TransactionReply, MachineReply?) {
    switch try await run(.machineTransaction(command, transaction)) {
    case .machine(let rejection):
      return (TransactionReply(revision: .zero, succeeded: false, results: []), rejection)
    case .transaction(var reply):
      guard case .machine(let response) = reply.results.last else { return (reply, nil) }
      reply.results.removeLast()
      return (reply, response)
    default: throw RoostError.unexpectedReply
    }
  }

  /// Runs a transaction as a query if it only reads, and as a command otherwise.
  ///
  /// An empty transaction is a command, because it is used to check that the cluster can commit.
  package func transactOrQuery(
    _ transaction: RoostWire.TransactionOperation
  ) async throws -> TransactionReply {
    let isEmpty = transaction.compares.isEmpty && transaction.then.isEmpty
    guard transaction.isReadOnly, !isEmpty else { return try await transact(transaction) }
    do {
      let reply = try await send(.query(.linearizable, .transaction(transaction)))
      guard case .transaction(let result) = reply else { throw RoostError.unexpectedReply }
      return result
    } catch let error as RoostError where error.number == ErrorCode.tooManyOperations.rawValue {
      // A command can visit more keys, because it runs over several turns.
      return try await transact(transaction)
    }
  }

  /// Returns a transaction's reply with the entries of all deferred results filled in.
  func readDeferredResults(
    of transaction: TransactionOperation,
    _ reply: TransactionReply
  ) async throws -> TransactionReply {
    do {
      return try await complete(transaction, reply, superseded: reply.superseded)
    } catch let error as RoostError where Reply.transaction(reply).hasEffect {
      throw RoostError(
        error.code,
        "the write was applied at revision \(reply.revision), but reading its results failed: "
          + error.summary,
        mayHaveHappened: true,
        number: error.number,
        detail: error.detail,
        endpoints: error.endpoints
      )
    }
  }

  private func complete(
    _ transaction: TransactionOperation,
    _ reply: TransactionReply,
    superseded: [SupersededVersion]
  ) async throws -> TransactionReply {
    var results = reply.results
    let operations = reply.succeeded ? transaction.then : transaction.otherwise
    for (index, operation) in zip(results.indices, operations) {
      switch (operation, results[index]) {
      case (.transaction(let nested), .transaction(let result)):
        results[index] = .transaction(try await complete(nested, result, superseded: superseded))
      case (_, .deferred(let deferred)):
        guard var reader = DeferredReader(operation, deferred, superseded: superseded) else {
          throw RoostError.unexpectedReply
        }
        var entries: [KeyValue] = []
        while let query = reader.nextQuery {
          // The node may not have applied the transaction yet, so the read must be linearizable.
          guard case .page(let page) = try await send(.query(.linearizable, .range(query))) else {
            throw RoostError.unexpectedReply
          }
          entries += reader.advance(past: page)
        }
        results[index] = reader.reply(with: entries)
      default: break
      }
    }
    return TransactionReply(revision: reply.revision, succeeded: reply.succeeded, results: results)
  }
}
