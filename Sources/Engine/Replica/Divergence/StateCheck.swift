import RoostBase
import RoostRaft

/// A message used to compare the members' states at a log index, sent as a Raft notice.
struct StateCheck: Hashable, Sendable {
  enum Step: UInt8, Sendable {
    /// The leader requests the hash of the state at the index.
    case request = 1
    case response = 2
    /// The leader sends the majority's hash to a member that reported a different one.
    case verdict = 3
    /// A request that also covers the application's state machine, whose version is in `hash`.
    case machineRequest = 4
    case machineResponse = 5
    /// The sender is halted before the entry at the index.
    case halted = 6
    /// The sender has applied the entry before which the recipient is halted.
    case applied = 7
    /// The leader has found that no majority shares one state.
    case split = 8
  }

  let step: Step
  let index: LogIndex
  /// The state hash, a value that depends on the step, or 0.
  let hash: UInt64

  init(_ step: Step, at index: LogIndex, hash: UInt64 = 0) {
    self.step = step
    self.index = index
    self.hash = hash
  }
}

/// The wire format of a state check.
///
///     size  field
///     1     step    see ``Step``
///     8     index
///     8     hash    0 for `request`
extension StateCheck: WireCodable {
  init(decoding input: inout Span<UInt8>) throws(WireError) {
    step = try input.readCase("state check")
    index = try LogIndex(decoding: &input)
    hash = try input.read()
    guard index.isInSafeRange, step != .request || hash == 0 else { throw .invalid("state check") }
  }

  func encode(into output: inout [UInt8]) {
    output.append(step.rawValue)
    index.encode(into: &output)
    output.append(littleEndian: hash)
  }
}
