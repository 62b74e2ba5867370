import RoostBase
package import RoostWire

/// A stand-in that preserves an application state machine's data in a binary that lacks the
/// application's code.
///
/// Backup checks, restores, and quorum recovery use this type. It keeps snapshot parts as bytes,
/// and it saves the commands replayed from the log instead of applying them. The parts and these
/// deferred commands are written to the new snapshot. The application applies the commands when it
/// loads that snapshot.
package struct OpaqueMachine: ReplicatedMachine {
  private struct Parts: SnapshotPartIterator {
    var remaining: ArraySlice<[UInt8]>

    mutating func next() -> [UInt8]? { remaining.popFirst() }
  }

  private var parts: [[UInt8]] = []
  private(set) var deferredCommands: [DeferredCommand] = []

  package init() {}

  package var version: UInt8 { .max }

  package func version(of command: [UInt8]) -> Int { 1 }

  /// Defers the command.
  ///
  /// No client sees the reply, because a restore discards cached replies.
  package mutating func apply(_ command: [UInt8], at context: MachineContext) -> MachineReply {
    deferredCommands.append(DeferredCommand(bytes: command, context: context))
    return .encodingFailed
  }

  package func executeQuery(_ query: [UInt8]) -> MachineReply { .decodingFailed }

  package func makeParts() -> any SnapshotPartIterator { Parts(remaining: parts[...]) }

  package mutating func restore(_ part: [UInt8]) { parts.append(part) }
}

/// A command that passed deduplication, permission, and fencing checks but hasn't been applied.
///
///     size  field
///     8     log index
///     8     cluster time
///     1     machine version
///     1     writer's version
///     4+n   command
struct DeferredCommand: Sendable {
  let bytes: [UInt8]
  let context: MachineContext
}

extension DeferredCommand: WireCodable {
  init(decoding input: inout Span<UInt8>) throws(WireError) {
    context = MachineContext(
      index: try LogIndex(decoding: &input),
      time: try ClusterTime(decoding: &input),
      version: try input.read(),
      writerVersion: try input.read()
    )
    bytes = try input.readPrefixedBytes("command", limit: CommandLimits.valueByteCount)
  }

  func encode(into output: inout [UInt8]) {
    context.index.encode(into: &output)
    context.time.encode(into: &output)
    output.append(context.version)
    output.append(context.writerVersion)
    output.append(prefixed: bytes)
  }
}
