package import RoostBase
package import RoostRaft
package import RoostStore

/// The payload of a log entry that is a step in the decision to skip an application command.
///
///     size  field
///     1     step      1 proposed, 2 confirmed, 3 canceled
///     12    position  the command's position
package struct SkipRecord: Hashable, Sendable {
  package enum Step: UInt8, Sendable {
    case proposed = 1
    case confirmed = 2
    case canceled = 3
  }

  package let step: Step
  package let position: CommandPosition
}

extension SkipRecord: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    guard let step = Step(rawValue: try input.read()) else { throw .invalid("skip step") }
    self.step = step
    position = try CommandPosition(decoding: &input)
  }

  package func encode(into output: inout [UInt8]) {
    output.append(step.rawValue)
    position.encode(into: &output)
  }
}

/// A member's answer to a proposal to skip a command.
package enum SkipVote: UInt64, Sendable {
  /// The member has never applied the command, and won't until the proposal is decided.
  case notApplied = 1
  case applied = 2
  /// The member lost the record of its progress, for example in a power failure.
  case unknown = 3
}

/// A node's durable record of the application commands that it has applied in any process.
package protocol CommandHistory: Sendable {
  /// Returns whether this node ever applied a command.
  ///
  /// After returning ``SkipVote/notApplied``, the node must never apply the command's entry at
  /// startup, before it has read the rest of the log.
  func vote(onSkipping position: CommandPosition) -> SkipVote
}

extension LogEntry {
  /// The decoded record, or `nil` if this isn't a valid skip entry.
  package var skipRecord: SkipRecord? {
    kind == .skip ? try? SkipRecord(decodingAll: payload) : nil
  }

  /// Returns a copy of the entry in which any of the given commands are marked as skipped.
  package func skipping(_ positions: [CommandPosition]) -> LogEntry {
    guard kind == .requests, positions.contains(where: { $0.index == index }) else { return self }
    var payload = payload
    for position in positions where position.index == index { position.markSkipped(in: &payload) }
    return LogEntry(term: term, index: index, time: time, kind: kind, payload: payload)
  }
}
