import RoostClient
import RoostStore
public import RoostValues
import RoostWire

/// A command that a node has applied to its state machine.
public struct AppliedCommand<Machine: StateMachine>: Sendable {
  /// The command.
  public let command: Machine.Command
  /// The context in which the command was applied.
  public let context: ApplyContext
  /// The response or the error, as the client that sent the command receives it.
  public let result: Result<Machine.Response, any Error>
}

/// The commands that a node applies after ``initialState``, in log order and without gaps.
///
/// The sequence finishes when the node stops. It throws ``NodeError/Code/missedCommands`` if its
/// buffer overflows or a snapshot from the leader replaces the state. In that case, call
/// ``ClusterNode/appliedCommands(of:bufferLimit:)`` again and start over from the new state.
public struct AppliedCommands<Machine: StateMachine>: AsyncSequence, Sendable {
  /// The state before the first command of the sequence.
  public let initialState: Machine
  let stream: MachineMonitor.Stream

  /// An iterator over applied commands.
  public struct AsyncIterator: AsyncIteratorProtocol {
    var base: MachineMonitor.Stream.AsyncIterator

    /// Waits for the next command.
    ///
    /// - Parameter actor: The actor on which the iteration runs.
    /// - Returns: The command, or `nil` if the node has stopped or the task is canceled.
    /// - Throws: ``NodeError/Code/missedCommands`` if the sequence can't continue without a gap.
    public mutating func next(
      isolation actor: isolated (any Actor)? = #isolation
    ) async throws -> AppliedCommand<Machine>? {
      guard let applied = try await base.next(isolation: actor) else { return nil }
      return AppliedCommand(
        command: try Machine.decode(applied.bytes, in: applied.context),
        context: ApplyContext(applied.context),
        result: Result { try Replicated<Machine>.response(from: applied.reply) }
      )
    }
  }

  /// Creates the sequence's only iterator.
  public func makeAsyncIterator() -> AsyncIterator {
    AsyncIterator(base: stream.makeAsyncIterator())
  }
}
