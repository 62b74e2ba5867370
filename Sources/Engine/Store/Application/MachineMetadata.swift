package import RoostBase
import RoostWire

/// Facts about the application's state machine that a snapshot stores before its parts.
///
///     size  field
///     3+n   writer, as a `MachineIdentity`
///     4     number of skipped commands
///     12n   their positions
package struct MachineMetadata: Sendable {
  /// The value of a snapshot item's flag byte that identifies the metadata.
  static let itemFlag: UInt8 = 2

  /// The state machine that wrote the loaded snapshot, with a version of 0 if there is none.
  var writer = MachineIdentity(version: 0, name: [])
  /// The commands that an operator skipped, in log order.
  package internal(set) var skippedCommands: [CommandPosition] = []
}

extension MachineMetadata: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    writer = try MachineIdentity(decoding: &input)
    for _ in 0..<(try input.read(UInt32.self)) {
      skippedCommands.append(try CommandPosition(decoding: &input))
    }
  }

  package func encode(into output: inout [UInt8]) {
    writer.encode(into: &output)
    output.append(littleEndian: UInt32(skippedCommands.count))
    for position in skippedCommands { position.encode(into: &output) }
  }
}

extension ReplicatedState {
  /// The metadata for a new snapshot, or `nil` if there is nothing to store.
  var metadataForSnapshot: MachineMetadata? {
    guard let machine else { return nil }
    var metadata = machineMetadata
    if !(machine is OpaqueMachine) {
      let name = machine.name.isEmpty ? metadata.writer.name : machine.name
      metadata.writer = MachineIdentity(version: machine.version, name: name)
    }
    return metadata.writer.version == 0 && metadata.skippedCommands.isEmpty ? nil : metadata
  }
}
