package import RoostBase

/// A command for an application-defined state machine (kind 80).
///
///     size  field
///     1     version   the state machine version that introduced the command, at least 1
///     1     flags     bit 0: has a fence; bit 1: rejected by the leader
///     ...   fence     a lock grant that must still be held
///     4+n   command   an opaque payload that the state machine decodes
package struct MachineCommand: Hashable, Sendable {
  package static let kind = CommandKind.machine.rawValue

  package let version: UInt8
  package let fence: Fence?
  package let bytes: [UInt8]
  /// Whether the leader rejected the command before proposing it.
  ///
  /// The decision is stored in the log so that every version of the application gets the same
  /// result when it replays the entry.
  package var isRejected = false

  package init(version: UInt8 = 1, fence: Fence? = nil, _ bytes: [UInt8]) {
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

/// The application state machine's response to a command or query (reply kind 14).
///
///     size  field
///     1     outcome   0 success
///                     1 the command or query couldn't be decoded and had no effect
///                     2 the command took effect, but its response can't be sent
///     4+n   response  outcome 0 only
package enum MachineReply: Hashable, Sendable {
  case response([UInt8])
  case decodingFailed
  case encodingFailed
}

extension MachineReply: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    switch try input.read(UInt8.self) {
    case 0:
      self = .response(
        try input.readPrefixedBytes("response", limit: CommandLimits.valueByteCount)
      )
    case 1: self = .decodingFailed
    case 2: self = .encodingFailed
    default: throw .invalid("state machine outcome")
    }
  }

  package func encode(into output: inout [UInt8]) {
    switch self {
    case .response(let bytes):
      output.append(0)
      output.append(prefixed: bytes)
    case .decodingFailed: output.append(1)
    case .encodingFailed: output.append(2)
    }
  }
}
