import RoostBase
import RoostRaft
import RoostReplica
import RoostStore
import RoostValues
import RoostWire
import Testing

/// Tests halting and the comparison of application state machines.
@Suite struct MachineSafetyTests {
  /// Keeps its commands in a set, so its parts have no fixed order.
  private struct Numbers: StateMachine {
    var parts: Set<Int> = []

    mutating func apply(_ command: Int, at context: ApplyContext) { parts.insert(command) }
    func save(to writer: inout PartWriter<Int>) { writer.write(contentsOf: parts) }
    mutating func restore(_ part: Int) { parts.insert(part) }
  }

  private var cluster: ReplicaCluster
  private var leader: Int
  private var follower: Int { (leader + 1) % 3 }
  private var lastID: UInt64 = 0

  init() throws {
    var state = ReplicatedState()
    state.machine = TypedMachine<Numbers>()
    cluster = ReplicaCluster(states: [0: state, 1: state, 2: state])
    cluster.savesSnapshots = true
    for member in 0..<3 { cluster.replicas[member].features.level = .first.with(machine: 1) }
    leader = try cluster.elect()
  }

  private var contents: [Set<Int>?] {
    cluster.replicas.map { ($0.state.machine as? TypedMachine<Numbers>)?.machine.parts }
  }

  private static func request(_ number: Int) throws -> [UInt8] {
    let command = MachineCommand(try number.encoded())
    let id = OneShotID(high: 1, low: UInt64(number))
    return Request(.oneShot(id, expiry: ClusterTime(30_000_000_000)), .machine(command)).encoded()
  }

  private mutating func submit(_ request: [UInt8]) -> ClientTicket {
    lastID += 1
    return cluster.request(request, at: leader, lastID)
  }

  /// Commits commands 1, 2, and 3 in one entry, before which the given members halt.
  private mutating func halt(_ members: [Int] = [0, 1, 2]) throws {
    let index = LogIndex(cluster.replicas[leader].consensus.lastIndex.rawValue + 1)
    for number in 1...3 { _ = submit(try Self.request(number)) }
    for member in members { cluster.replicas[member].haltBeforeEntry(at: index) }
    cluster.run(for: .milliseconds(100))
  }

  private func code(of ticket: ClientTicket) -> ErrorCode? {
    if case .failure(let failure) = cluster.replies[ticket] { failure.code } else { nil }
  }

  // Invariants: M5.
  @Test mutating func haltedClusterRejectsRequestsAndPausesClock() throws {
    try halt()
    let rejected = submit(try Self.request(4))
    let read = cluster.query("key", .linearizable, at: follower, 99)
    let time = cluster.replicas[leader].clusterTime(now: cluster.now)
    cluster.run(for: .seconds(1))
    #expect(code(of: rejected) == .halted && code(of: read) == .halted)
    let laterTime = cluster.replicas[leader].clusterTime(now: cluster.now)
    #expect(laterTime == time, "sessions must not expire during a halt")
    #expect(contents == [[], [], []])
  }

  // Invariants: M5.
  @Test(arguments: [false, true])
  mutating func restartOfOneMemberWithFixEndsHalt(isLeader: Bool) throws {
    try halt()
    var state = ReplicatedState()
    state.machine = TypedMachine<Numbers>()
    cluster.restart(isLeader ? leader : follower, from: state)
    cluster.run(for: .seconds(4))
    #expect(contents == [[1, 2, 3], [1, 2, 3], [1, 2, 3]])
    #expect(cluster.replicas.allSatisfy { $0.haltedEntry == nil })
  }

  @Test(arguments: [false, true])
  mutating func haltedMemberIsRepairedByMemberThatAppliedCommand(isLeader: Bool) throws {
    let member = isLeader ? leader : follower
    try halt([member])
    cluster.run(for: .seconds(2))
    #expect(contents == [[1, 2, 3], [1, 2, 3], [1, 2, 3]])
    #expect(cluster.replicas[member].haltedEntry == nil)
  }

  /// Restarts the cluster with members that already hold different numbers.
  private mutating func restart(with numbers: [[Int]], versions: [UInt16] = [1, 1, 1]) throws {
    var states: [Int: ReplicatedState] = [:]
    for (member, parts) in numbers.enumerated() {
      var machine = TypedMachine<Numbers>()
      for part in parts { try machine.restore(try part.encoded()) }
      states[member, default: ReplicatedState()].machine = machine
    }
    cluster = ReplicaCluster(states: states)
    cluster.savesSnapshots = true
    for (member, version) in versions.enumerated() {
      cluster.replicas[member].features.level = .first.with(machine: version)
    }
    cluster.run(for: .seconds(4))
    leader = try cluster.elect()
  }

  // Invariants: M6.
  @Test(arguments: 0..<3)
  mutating func replacesStateMachineThatDiffersFromMajority(member: Int) throws {
    try restart(with: (0..<3).map { $0 == member ? [7] : Array(1...50) })
    #expect(contents == Array(repeating: Set(1...50), count: 3))
    #expect(cluster.warnings.map(\.isEmpty) == (0..<3).map { $0 != member })
  }

  // Invariants: M6.
  @Test mutating func keepsRejectingWritesWhileAllStateMachinesDiffer() throws {
    try restart(with: [[1], [2], [3]])
    for number in 1...10 {
      let ticket = submit(try Self.request(number))
      let read = cluster.query("key", .linearizable, at: number % 3, 100 + lastID)
      let inspection = cluster.query("key", .serializable, at: number % 3, 200 + lastID)
      cluster.run(for: .milliseconds(300))
      #expect([ticket, read, inspection].map(code) == [.diverged, .diverged, nil])
    }
  }

  @Test mutating func newLeaderRejectsWritesWhileStateMachinesDiffer() throws {
    try restart(with: [[1], [2], [3]])
    _ = cluster.replicas[leader].transferLeadership(now: cluster.now)
    cluster.run(for: .milliseconds(100))
    let successor = cluster.replicas.firstIndex { $0.consensus.isEstablished }
    try #require(successor != leader)
    leader = try #require(successor)
    let ticket = submit(try Self.request(4))
    cluster.run(for: .milliseconds(100))
    #expect(code(of: ticket) == .diverged)
  }

  @Test mutating func doesNotCompareStateMachinesOfDifferentVersions() throws {
    try restart(with: [[1], [1], [2]], versions: [1, 1, 2])
    #expect(cluster.warnings.joined().isEmpty && contents == [[1], [1], [2]])
  }
}
