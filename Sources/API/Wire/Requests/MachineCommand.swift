package import RoostBase

/// Kind 80: a command to the state machine that the application's own program brings along.
///
///     size  field
///     1     version   of that state machine in which the command was new, from 1
///     1     flags     bit 0: a lock guard follows; bit 1: rejected by the leader
///     ...   guard     refused unless this grant still holds
///     4+n   command   bytes that only the state machine can read
package struct MachineCommand: Hashable, Sendable {
  package static let kind = CommandKind.machine.rawValue

  package let version: UInt8
  package let fence: Fence?
  package let bytes: [UInt8]
  /// Whether the leader rejected the command before proposing it.
  ///
  /// Recording the decision in the log makes it independent of the version that replays the entry.
  package var isRejected = false

  package init(version: UInt8 = 1, fence: Fence? = nil, _ bytes: [UInt8]) {
    precondition(version > 0, "versions of state machines begin at 1")
    self.version = version
    self.fence = fence
    self.bytes = bytes
  }
}

extension MachineCommand {
  /// Extracts the command from an encoded request, or returns `nil` if the request is malformed or
  /// holds another kind of command.
  package init?(inRequest request: borrowing Span<UInt8>) {
    guard let offset = Request.commandOffset(in: request), request[offset] == Self.kind else {
      return nil
    }
    try? self.init(decodingAll: request.extracting(droppingFirst: offset + 1))
  }
}

extension MachineCommand: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    version = try input.read()
    guard version > 0 else { throw .invalid("state machine version") }
    let flags = try input.read(UInt8.self)
    guard flags < 4 else { throw .invalid("state machine command flags") }
    isRejected = flags & 2 != 0
    fence = flags & 1 != 0 ? try Fence(decoding: &input) : nil
    bytes = try input.readPrefixedBytes("command", limit: CommandLimits.valueByteCount)
  }

  package func encode(into output: inout [UInt8]) {
    output.append(version)
    output.append((fence == nil ? 0 : 1) | (isRejected ? 2 : 0))
    fence?.encode(into: &output)
    output.append(prefixed: bytes)
  }
}

/// Kind 14: what the application's state machine says to a command or a question.
///
///     size  field
///     1     outcome   0 answered, 1 the bytes are no command or question and changed nothing,
///                     2 the command took effect, but its response can't be sent
///     4+n   bytes     of the response or answer; for 0 alone
package enum MachineReply: Hashable, Sendable {
  case answered([UInt8])
  case unreadable
  case unsendable
}

extension MachineReply: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    switch try input.read(UInt8.self) {
    case 0:
      self = .answered(
        try input.readPrefixedBytes("response", limit: CommandLimits.valueByteCount)
      )
    case 1: self = .unreadable
    case 2: self = .unsendable
    default: throw .invalid("state machine outcome")
    }
  }

  package func encode(into output: inout [UInt8]) {
    switch self {
    case .answered(let bytes):
      output.append(0)
      output.append(prefixed: bytes)
    case .unreadable: output.append(1)
    case .unsendable: output.append(2)
    }
  }
}
