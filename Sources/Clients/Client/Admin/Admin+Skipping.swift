import RoostBase
import RoostClientCore
import RoostWire

extension Admin {
  /// Skips the state machine command before which the cluster is halted.
  ///
  /// No member ever applies the command, and its client gets the code `commandSkipped`. The other
  /// requests in the same log entry are applied as usual. Every member, including learners, must be
  /// running and must confirm that it has never applied the command. It is safe to repeat the call.
  ///
  /// - Parameter index: The log entry, from ``MemberState/haltedEntry`` or a member's log.
  /// - Throws: ``ClientError`` with the code `skipRefused` if a member has or may have applied the
  ///   command, or if the leader isn't halted at that entry.
  public func skipCommand(inEntry index: UInt64) async throws {
    // The leader waits several election timeouts before it reports an unreachable member.
    let timeout = max(cluster.configuration.timeout, .seconds(30))
    _ = try await cluster.send(.admin(.skipCommand(LogIndex(index))), within: timeout)
  }
}
