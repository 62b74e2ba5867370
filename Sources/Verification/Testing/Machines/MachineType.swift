import RoostClient
import RoostStore
import RoostValues

/// An instance of an application's state machine whose typed state can be inspected.
protocol InspectableMachine: ReplicatedMachine {
  var inspectedState: Any { get }
}

extension TypedMachine: InspectableMachine {
  var inspectedState: Any { machine }
}

/// A type-erased state machine type.
struct MachineType: Sendable {
  let id: ObjectIdentifier
  /// The name of the Swift type.
  let typeName: String
  let version: Int
  /// Creates an instance that shares no storage with any other.
  let makeInstance: @Sendable () -> any InspectableMachine

  init<Machine: StateMachine>(_: Machine.Type) throws {
    guard (1...65535).contains(Machine.version) else {
      let message = "invalid version \(Machine.version) of \(Machine.self): expected 1 to 65535"
      throw RoostError(.invalid, message)
    }
    id = ObjectIdentifier(Machine.self)
    typeName = "\(Machine.self)"
    version = Machine.version
    makeInstance = { TypedMachine<Machine>() }
  }
}
