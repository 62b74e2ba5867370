package import RoostWire

extension Cluster {
  /// Runs a transaction as the protocol has it; for recipes whose logic is written in its terms.
  package func transact(
    _ transaction: RoostWire.TransactionOperation
  ) async throws -> TransactionReply {
    guard case .transaction(let reply) = try await run(.operation(.transaction(transaction))) else {
      throw ClientError.unexpectedReply
    }
    return reply
  }
}
