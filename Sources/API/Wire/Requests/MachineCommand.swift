package import RoostBase

/// A command for an application-defined state machine (kinds 80 and 81).
///
///     size  field
///     2     version   the state machine version that introduced the command, at least 1
///     1     flags     bit 0: has a fence; bit 1: rejected by the leader; bit 2: has a writer
///     4+n   writer    the version and name of the client's state machine
///     ...   fence     a lock grant that must still be held
///     4+n   command   an opaque payload that the state machine decodes
package struct MachineCommand: Hashable, Sendable {
  package let version: UInt16
  package let fence: Fence?
  package let bytes: [UInt8]
  /// Whether the leader rejected the command before proposing it.
  ///
  /// The decision is stored in the log so that every version of the application gets the same
  /// result when it replays the entry.
  package var isRejected = false
  /// The state machine that encoded the command, or `nil` if it has no name and is of `version`.
  package var writer: MachineIdentity?

  /// The version of the state machine that encoded the command.
  package var writerVersion: UInt16 { writer?.version ?? version }

  package init(version: UInt16 = 1, fence: Fence? = nil, _ bytes: [UInt8]) {
    self.version = version
    self.fence = fence
    self.bytes = bytes
  }
}

extension MachineCommand {
  /// Extracts the command from an encoded request, or returns `nil` if the request is malformed or
  /// holds another kind of command.
  package init?(inRequest request: borrowing Span<UInt8>, with features: Features) {
    guard let offset = RequestLayout.commandOffset(in: request),
      features.kind(request[offset])?.runsMachine == true
    else { return nil }
    var input = request.extracting(droppingFirst: offset + 1)
    try? self.init(decoding: &input)
  }
}

extension MachineCommand: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    version = try input.read()
    guard version > 0 else { throw .invalid("state machine version") }
    let flags = try input.read(UInt8.self)
    guard flags < 8 else { throw .invalid("state machine command flags") }
    isRejected = flags & 2 != 0
    writer = flags & 4 != 0 ? try MachineIdentity(decoding: &input) : nil
    fence = flags & 1 != 0 ? try Fence(decoding: &input) : nil
    bytes = try input.readPrefixedBytes("command", limit: CommandLimits.valueByteCount)
  }

  package func encode(into output: inout [UInt8]) {
    output.append(littleEndian: version)
    var flags: UInt8 = fence == nil ? 0 : 1
    if isRejected { flags |= 2 }
    if writer != nil { flags |= 4 }
    output.append(flags)
    writer?.encode(into: &output)
    fence?.encode(into: &output)
    output.append(prefixed: bytes)
  }
}

/// The version and name of the state machine that wrote a command or snapshot.
///
///     size  field
///     2     version
///     2+n   name     empty if the state machine has none
package struct MachineIdentity: Hashable, Sendable {
  package static let maxNameByteCount = 64

  package let version: UInt16
  package let name: [UInt8]

  package init(version: UInt16, name: [UInt8]) {
    self.version = version
    self.name = name
  }
}

extension MachineIdentity: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    version = try input.read()
    name = try input.readShortBytes("state machine name", limit: Self.maxNameByteCount)
  }

  package func encode(into output: inout [UInt8]) {
    output.append(littleEndian: version)
    output.append(short: name)
  }
}

/// The application state machine's response to a command or query (reply kind 14).
///
///     size  field
///     1     outcome   0 success
///                     1 the command or query couldn't be decoded and had no effect
///                     2 the command took effect, but its response can't be sent
///                     3 the command threw an error of the machine's storable error type
///                     4 the command threw another error, described in UTF-8
///     4+n   response  outcomes 0, 3, and 4 only
package enum MachineReply: Hashable, Sendable {
  case response([UInt8])
  case decodingFailed
  case encodingFailed
  case error([UInt8])
  case errorMessage([UInt8])

  /// Whether the state machine ran the command without throwing.
  package var isAccepted: Bool {
    if case .response = self { true } else { self == .encodingFailed }
  }
}

extension MachineReply: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    let limit = CommandLimits.valueByteCount
    switch try input.read(UInt8.self) {
    case 0: self = .response(try input.readPrefixedBytes("response", limit: limit))
    case 1: self = .decodingFailed
    case 2: self = .encodingFailed
    case 3: self = .error(try input.readPrefixedBytes("error", limit: limit))
    case 4: self = .errorMessage(try input.readPrefixedBytes("error", limit: limit))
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
    case .error(let bytes):
      output.append(3)
      output.append(prefixed: bytes)
    case .errorMessage(let bytes):
      output.append(4)
      output.append(prefixed: bytes)
    }
  }
}
