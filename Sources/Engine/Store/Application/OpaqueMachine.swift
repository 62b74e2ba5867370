import RoostBase
package import RoostValues
package import RoostWire

/// A stand-in that preserves an application state machine's data in a binary that lacks the
/// application's code.
///
/// Backup checks, restores, and quorum recovery use this type. It keeps snapshot parts as bytes
/// and writes them to the new snapshot. It can't replay commands.
package struct OpaqueMachine: ReplicatedMachine {
  private struct Parts: SnapshotPartIterator {
    var remaining: ArraySlice<[UInt8]>

    mutating func next() -> [UInt8]? { remaining.popFirst() }
  }

  private var parts: [[UInt8]] = []

  package init() {}

  package var version: UInt16 { .max }

  package func version(of command: [UInt8]) -> Int { 1 }

  /// Returns the error message for a log that has a command in the given entry.
  ///
  /// Only the application knows whether a command throws, and so which keys it commits.
  static func refusal(toReplay index: LogIndex) -> String {
    """
    log entry \(index) has a command that only the application's state machine can replay. The \
    data is unchanged. Recover from within the application, with QuorumRecovery(of:running:) or \
    StartMode.restore(from:), or restore a backup file
    """
  }

  package func apply(_ command: [UInt8], at context: MachineContext) -> MachineReply {
    preconditionFailure("an entry with a command must be refused before it is applied")
  }

  package func answer(_ query: [UInt8], at context: QueryContext) -> MachineReply {
    .decodingFailed
  }

  package func makeParts() -> any SnapshotPartIterator { Parts(remaining: parts[...]) }

  package mutating func restore(_ part: [UInt8]) { parts.append(part) }
}
