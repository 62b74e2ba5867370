package import RoostWire

extension Cluster {
  /// Runs a wire-level transaction, for recipes that build protocol operations directly.
  package func transact(
    _ transaction: RoostWire.TransactionOperation
  ) async throws -> TransactionReply {
    guard case .transaction(let reply) = try await run(.operation(.transaction(transaction))) else {
      throw ClientError.unexpectedReply
    }
    return reply
  }
}
