import RoostWire

extension ReplicatedState {
  /// The flag byte of the snapshot item that identifies the state machine that wrote the parts.
  static let machineWriterFlag: UInt8 = 2

  /// The state machine to name as the writer of a new snapshot, or `nil` if it is unknown.
  var machineWriterForSnapshot: MachineIdentity? {
    guard let machine else { return nil }
    guard !(machine is OpaqueMachine) else { return machineWriter }
    let name = machine.name.isEmpty ? machineWriter?.name ?? [] : machine.name
    return MachineIdentity(version: machine.version, name: name)
  }
}
