import RoostBase
import RoostStore
import RoostValues
import RoostWire

/// Bugs in restores, identities, file maintenance, and the health report.
package enum LifecycleBug: String, CaseIterable, Sendable {
  /// Discards the application's state during a restore or a quorum recovery.
  case restoreDropsMachine
  /// Recovers only a survivor's snapshot, without the entries that follow it.
  case recoveryIgnoresLog
  /// Derives revisions and fencing tokens from the backup alone, so a second restore repeats them.
  case restoreIgnoresClock
  /// Omits the identity from handshakes and notices, so that members never compare it.
  case identityIgnored
  /// Never verifies files in the background.
  case filesNotScrubbed
  /// Counts every member that responds as healthy.
  case healthIgnoresFaults
}

extension InjectedBug {
  /// Returns `status` without the members' faults if `bug` is `healthIgnoresFaults`.
  static func apply(_ bug: InjectedBug?, to status: ClusterStatus) -> ClusterStatus {
    guard bug == .lifecycle(.healthIgnoresFaults) else { return status }
    var nodes = status.nodes
    for index in nodes.indices {
      nodes[index][.fault] = 0
      for member in nodes[index].members.indices { nodes[index].members[member].fault = nil }
    }
    return ClusterStatus(responder: status.responder, nodes: nodes)
  }
}

/// A state machine that accepts all data and keeps none, for `restoreDropsMachine`.
struct DiscardingMachine: ReplicatedMachine {
  var version: UInt16 { .max }

  func version(of command: [UInt8]) -> Int { 0 }

  func apply(_ command: [UInt8], at context: MachineContext) -> MachineReply { .response([]) }

  func answer(_ query: [UInt8], at context: QueryContext) -> MachineReply { .response([]) }

  func makeParts() -> any SnapshotPartIterator { OpaqueMachine().makeParts() }

  func restore(_ part: [UInt8]) {}
}
