import RoostBase
import RoostReplica
import RoostStore
import RoostValues
import RoostWire
import Testing

/// Tests application commands in a cluster whose members run different decoders.
@Suite struct MachineCommandTests {
  private struct Recorder: ReplicatedMachine {
    let validCommands: Set<[UInt8]>
    var applied: [UInt8] = []

    let version: UInt16 = 1

    func version(of command: [UInt8]) throws(WireError) -> Int {
      #expect(command != unauthorizedCommand, "the decoder ran for a caller without permission")
      if command == newerCommand { return 2 }
      guard validCommands.contains(command) else { throw .invalid("command") }
      return 1
    }

    mutating func apply(_ command: [UInt8], at context: MachineContext) -> MachineReply {
      applied += command
      return .response(applied)
    }

    func answer(_ query: [UInt8], at context: QueryContext) -> MachineReply { .response(applied) }
    func makeParts() -> any SnapshotPartIterator { OpaqueMachine().makeParts() }
    mutating func restore(_ part: [UInt8]) { applied = part }
  }

  private static let unauthorizedCommand: [UInt8] = [99]
  private static let newerCommand: [UInt8] = [98]

  private var cluster: ReplicaCluster
  private let leader: Int
  private var follower: Int { (leader + 1) % 3 }

  /// Starts three members.
  ///
  /// Member `n` decodes every command from 0 to 3 except `n`.
  init() throws {
    var states: [Int: ReplicatedState] = [:]
    for member in 0..<3 {
      let commands = (0...3).filter { $0 != member }.map { [UInt8($0)] }
      states[member, default: ReplicatedState()].machine = Recorder(validCommands: Set(commands))
    }
    cluster = ReplicaCluster(states: states)
    for member in 0..<3 { cluster.replicas[member].features.level = .first.with(machine: 1) }
    leader = try cluster.elect()
  }

  private mutating func submit(
    _ command: Command,
    id: UInt64,
    as credential: Credential = .none
  ) -> ClientTicket {
    let expiry = ClusterTime(30_000_000_000)
    let bytes = Request(.oneShot(OneShotID(high: 1, low: id), expiry: expiry), command).encoded()
    let ticket = ClientTicket(connection: 1, correlationID: id, credential: credential)
    let member = follower
    var effects = cluster.effects[member]
    cluster.replicas[member].handleRequest(
      bytes.span,
      from: ticket,
      now: cluster.now,
      into: &effects
    )
    cluster.effects[member] = effects
    return ticket
  }

  private mutating func apply(
    _ bytes: [UInt8],
    id: UInt64,
    as credential: Credential = .none
  ) -> Reply? {
    let ticket = submit(.machine(MachineCommand(bytes)), id: id, as: credential)
    cluster.run(for: .milliseconds(200))
    return cluster.replies[ticket]
  }

  private var appliedCommands: [[UInt8]?] {
    cluster.replicas.map { ($0.state.machine as? Recorder)?.applied }
  }

  @Test mutating func allReplicasRejectCommandThatLeaderCannotDecode() {
    #expect(apply([UInt8(leader)], id: 1) == .machine(.decodingFailed))
    #expect(apply([3], id: 2) == .machine(.response([3])))
    #expect(appliedCommands == [[3], [3], [3]])
    #expect(cluster.exitReasons.isEmpty)
    #expect(Set(cluster.replicas.map(\.state.stateHash)).count == 1)
  }

  @Test mutating func rejectsNewerCommandMislabeledAsCurrentVersion() {
    #expect(apply(Self.newerCommand, id: 1) == .machine(.decodingFailed))
    #expect(appliedCommands == [[], [], []])
  }

  @Test mutating func retryGetsCachedReplyEvenIfLeaderCannotDecodeIt() {
    #expect(apply([3], id: 1) == .machine(.response([3])))
    #expect(apply([UInt8(leader)], id: 1) == .machine(.response([3])))
  }

  @Test mutating func decodesCommandsOnlyForPermittedCallers() {
    let admin = Credential(token: "admin")
    let user = Credential(token: "user")
    _ = submit(.user(.setAuthEnabled(true, initialAdmin: admin)), id: 1)
    _ = submit(.user(.set([117], [.read([])])), id: 2, as: admin)
    _ = submit(.user(.addToken(user: [117], label: [116], ttl: 0, user)), id: 3, as: admin)
    cluster.run(for: .milliseconds(200))
    #expect(apply(Self.unauthorizedCommand, id: 4) == .failure(Failure(.notAuthenticated)))
    let denial = Failure.permissionDenied(
      "user 'u' lacks the 'machine' permission to use the application's state machine"
    )
    #expect(apply(Self.unauthorizedCommand, id: 5, as: user) == .failure(denial))

    // The leader returns a retryable error while the permission change is pending.
    _ = submit(.user(.set([117], [.machine])), id: 6, as: admin)
    #expect(apply([3], id: 7, as: user) == .failure(Failure(.busy)))
    #expect(apply([3], id: 7, as: user) == .machine(.response([3])))
  }

  @Test mutating func followerStopsBeforeCommandThatItCannotDecode() throws {
    let other = (leader + 2) % 3
    #expect(apply([UInt8(other)], id: 1) == .machine(.response([UInt8(other)])))
    let next = cluster.replicas[other].applied.rawValue + 1
    #expect(try #require(cluster.exitReasons[other]).contains("log entry \(next):"))
    #expect(appliedCommands[other] == [])
  }
}
