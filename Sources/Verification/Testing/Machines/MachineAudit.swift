import RoostBase
import RoostClient
import RoostPlatform
import RoostStore
import RoostValues
import RoostWire
import Synchronization

/// Connects a ``MachineChecker`` to a simulated cluster, and ends the test if a check fails.
final class MachineAudit: Sendable {
  private struct State {
    var checker: MachineChecker
    var hasFailed = false
    /// The Unix time in seconds at which the latest command was applied.
    var lastCommandSecond = 0
  }

  private let state: Mutex<State>
  private let clients: TestClients

  init(_ type: MachineType, reportingTo clients: TestClients) {
    state = Mutex(State(checker: MachineChecker(type)))
    self.clients = clients
  }

  /// The newest version that any member runs.
  var type: MachineType { state.withLock { $0.checker.type } }

  /// The machine for the simulator's reference state, which applies each command exactly once.
  var referenceMachine: any ReplicatedMachine { ReferenceMachine(audit: self) }

  /// Returns a machine for a member, which reports its replies and queries.
  func makeMemberMachine(_ type: MachineType) -> any ReplicatedMachine {
    MemberMachine(base: type.makeInstance(), type: type, audit: self)
  }

  /// Checks an upgrade before any member performs it.
  func upgrade(to type: MachineType) throws {
    check { try $0.upgrade(to: type) }
    if let failure = clients.failure { throw failure }
  }

  /// Runs the final checks.
  ///
  /// This first waits for the system clock to reach the next second, so that replaying the commands
  /// exposes a state machine that reads that clock, even if it rounds to seconds.
  func finish() async {
    guard clients.failure == nil, state.withLock({ $0.checker.hasCommands }) else { return }
    let (seconds, milliseconds) = SystemClock.wallClock()
    if seconds == state.withLock({ $0.lastCommandSecond }) {
      let system = SystemTimeSource()
      // The margin allows for coarse clocks, which lag by a few milliseconds.
      await system.sleep(until: system.now + UInt64(1020 - milliseconds) * 1_000_000)
    }
    check { try $0.finish() }
  }

  fileprivate var original: any InspectableMachine { state.withLock { $0.checker.original } }

  fileprivate func apply(_ command: [UInt8], at context: MachineContext) -> MachineReply {
    // After a failure, the test is ending and nothing reads the reply.
    var reply = MachineReply.decodingFailed
    check { reply = try $0.apply(command, at: context) }
    state.withLock { $0.lastCommandSecond = SystemClock.wallClock().seconds }
    return reply
  }

  /// Runs a check, unless an earlier one has failed.
  fileprivate func check(_ body: (inout MachineChecker) throws -> Void) {
    do {
      try state.withLock { state in
        guard !state.hasFailed else { return }
        state.hasFailed = true
        try body(&state.checker)
        state.hasFailed = false
      }
    } catch {
      clients.fail(with: error)
    }
  }
}

/// A machine whose state is the checker's original instance.
///
/// It lacks value semantics, which is safe because a test cluster never copies its reference state.
private struct ReferenceMachine: ReplicatedMachine {
  let audit: MachineAudit

  var version: UInt16 { audit.original.version }

  func version(of command: [UInt8]) throws(WireError) -> Int {
    try audit.original.version(of: command)
  }

  func apply(_ command: [UInt8], at context: MachineContext) -> MachineReply {
    audit.apply(command, at: context)
  }

  func answer(_ query: [UInt8], at context: QueryContext) -> MachineReply {
    audit.original.answer(query, at: context)
  }

  func makeParts() -> any SnapshotPartIterator { audit.original.makeParts() }

  func restore(_ part: [UInt8]) throws(WireError) {
    preconditionFailure("the reference state of a test cluster must not be restored")
  }
}

/// A member's machine, which reports its replies and queries to the audit.
private struct MemberMachine: ReplicatedMachine {
  var base: any ReplicatedMachine
  let type: MachineType
  let audit: MachineAudit

  var version: UInt16 { base.version }
  var name: [UInt8] { base.name }

  func version(of command: [UInt8]) throws(WireError) -> Int { try base.version(of: command) }

  mutating func apply(_ command: [UInt8], at context: MachineContext) -> MachineReply {
    let reply = base.apply(command, at: context)
    audit.check { [type] in try $0.check(reply, to: command, at: context, from: type) }
    return reply
  }

  func answer(_ query: [UInt8], at context: QueryContext) -> MachineReply {
    audit.check { try $0.observe(query: query) }
    return base.answer(query, at: context)
  }

  func makeParts() -> any SnapshotPartIterator { base.makeParts() }

  mutating func restore(_ part: [UInt8]) throws(WireError) { try base.restore(part) }
}
