import RoostBase
import RoostRaft
import RoostReplica
import RoostStore
import RoostValues
import RoostWire
import TestSupport
import Testing

/// Tests skipping a command despite lost messages, leader changes, and restarts.
@Suite struct SkipRecoveryTests {
  @Test(arguments: UInt64(1)...scaled(24, full: 1000))
  func membersAgreeOnSkipDespiteRandomFaults(seed: UInt64) throws {
    var halted = try HaltedCluster(seed: seed)
    var random = SplitMix64(seed: ~seed)
    let deploysFix = seed.isMultiple(of: 3)
    halted.cluster.lossPercentage = random.below(30)
    for _ in 0..<800 {
      let member = Int(random.below(3))
      switch random.below(400) {
      case 0..<3: halted.restart(member, isFixed: deploysFix && random.chance(1, in: 2))
      case 3..<5: halted.cluster.isolated = [member]
      case 5..<12: halted.cluster.isolated = []
      case 12..<50: _ = halted.cluster.replicas[member].transferLeadership(now: halted.cluster.now)
      case 50..<200: halted.requestSkip(at: member)
      default: break
      }
      try halted.step(member)
    }
    (halted.cluster.isolated, halted.cluster.lossPercentage) = ([], 0)
    try halted.recover()
  }

  /// Regression test: a new leader proposed a second skip in the turn that committed the first.
  @Test func repeatedSkipSucceedsWhenNewLeaderCommitsConfirmation() throws {
    var halted = try HaltedCluster(seed: 0)
    let leader = try halted.cluster.elect()
    halted.requestSkip(at: leader)
    let follower = (leader + 1) % 3
    for turn in 0..<100 where !halted.hasConfirmation(at: follower) { try halted.step(turn % 3) }
    halted.cluster.isolated = [leader]
    for _ in 0..<100 {
      for member in 0..<3 {
        halted.requestSkip(at: member)
        try halted.step(member)
      }
    }
    let isAcknowledged = halted.isSkipAcknowledged
    #expect(isAcknowledged)
  }

  @Test func forwardedSkipFailsPromptlyIfReplyIsLost() throws {
    var halted = try HaltedCluster(seed: 0)
    let follower = (try halted.cluster.elect() + 1) % 3
    halted.cluster.dropsForwardReplies = true
    let ticket = halted.requestSkip(at: follower)
    halted.cluster.run(for: .seconds(4))
    #expect(halted.cluster.replies[ticket] == .failure(Failure(.leadershipLost)))
  }

  @Test(arguments: [false, true])
  func startsWithoutDecoderForCommandOnlyIfItWasSkipped(isSkipped: Bool) throws {
    var halted = try HaltedCluster(seed: 0)
    if isSkipped { try halted.recover() }
    var state = ReplicatedState()
    state.machine = TypedMachine<OddNumbers>()
    halted.cluster.restart(0, from: state)
    let features = halted.cluster.replicas[0].features
    let reason = halted.cluster.replicas[0].setSupportedFeatures(features)
    #expect((reason == nil) == isSkipped, "\(reason ?? "started")")
  }
}

private struct Numbers: StateMachine {
  var parts: Set<Int> = []

  mutating func apply(_ command: Int, at context: ApplyContext) { parts.insert(command) }
  mutating func restore(_ part: Int) { parts.insert(part) }
}

/// A successor of `Numbers` that can't decode even numbers.
private struct OddNumbers: StateMachine {
  struct Command: Storable {
    struct EvenNumber: Error {}

    init(decoding bytes: [UInt8]) throws {
      if try Int(decoding: bytes).isMultiple(of: 2) { throw EvenNumber() }
    }

    func encode(into bytes: inout [UInt8]) {}
  }

  var parts: [Int] = []

  mutating func apply(_ command: Command, at context: ApplyContext) {}
  mutating func restore(_ part: Int) {}
}

/// Three members that are halted at the second command of an entry with the commands 1, 2, and 3.
private struct HaltedCluster {
  private struct History: CommandHistory {
    let hasApplied: Bool

    func vote(onSkipping position: CommandPosition) -> SkipVote {
      hasApplied ? .applied : .notApplied
    }
  }

  var cluster: ReplicaCluster
  private(set) var isSkipAcknowledged = false
  private let position: CommandPosition
  /// The members that have applied the command in any process.
  private var appliers: Set<Int> = []
  /// The unanswered skip requests, and whether each was sent after an acknowledged skip.
  private var pendingSkips: [(ticket: ClientTicket, isRepeat: Bool)] = []
  private var lastCorrelationID: UInt64 = 0

  private static var emptyState: ReplicatedState {
    var state = ReplicatedState()
    state.machine = TypedMachine<Numbers>()
    return state
  }

  init(seed: UInt64) throws {
    let state = Self.emptyState
    cluster = ReplicaCluster(seed: seed, states: [0: state, 1: state, 2: state])
    cluster.savesSnapshots = true
    for member in 0..<3 { cluster.replicas[member].features.level = .first.with(machine: 1) }
    let leader = try cluster.elect()
    let requests = try (1...3).map { number in
      let id = OneShotID(high: 1, low: UInt64(number))
      let command = MachineCommand(try number.encoded())
      return Request(.oneShot(id, expiry: ClusterTime(30_000_000_000)), .machine(command)).encoded()
    }
    let index = LogIndex(cluster.replicas[leader].consensus.lastIndex.rawValue + 1)
    position = CommandPosition(index: index, offset: UInt32(4 + requests[0].count))
    for (id, request) in requests.enumerated() {
      _ = cluster.request(request, at: leader, UInt64(id))
    }
    for member in 0..<3 {
      cluster.replicas[member].adopt(History(hasApplied: false), haltingAt: position)
    }
    cluster.run(for: .milliseconds(100))
  }

  private var contents: [Set<Int>] {
    cluster.replicas.map { ($0.state.machine as? TypedMachine<Numbers>)?.machine.parts ?? [] }
  }

  func hasConfirmation(at member: Int) -> Bool {
    let consensus = cluster.replicas[member].consensus
    return consensus.entry(at: consensus.lastIndex)?.skipRecord?.step == .confirmed
  }

  /// Restarts a member, which halts again unless it runs a fixed state machine.
  mutating func restart(_ member: Int, isFixed: Bool) {
    cluster.restart(member, from: Self.emptyState)
    let history = History(hasApplied: appliers.contains(member))
    cluster.replicas[member].adopt(history, haltingAt: isFixed ? nil : position)
  }

  @discardableResult
  mutating func requestSkip(at member: Int) -> ClientTicket {
    lastCorrelationID += 1
    let ticket = ClientTicket(connection: 9, correlationID: lastCorrelationID)
    let bytes = AdminRequest.skipCommand(position.index).encoded()
    var effects = cluster.effects[member]
    cluster.replicas[member].handleAdminRequest(
      bytes.span,
      from: ticket,
      now: cluster.now,
      into: &effects
    )
    cluster.effects[member] = effects
    pendingSkips.append((ticket, isSkipAcknowledged))
    return ticket
  }

  /// Advances the clock, runs one turn of a member, and checks the invariants.
  mutating func step(_ member: Int) throws {
    cluster.now = cluster.now.advanced(by: .milliseconds(5))
    cluster.replicas[member].tick(now: cluster.now)
    cluster.runTurn(member)
    try checkInvariants()
  }

  private mutating func checkInvariants() throws {
    for (member, numbers) in contents.enumerated() where numbers.contains(2) {
      appliers.insert(member)
    }
    for (ticket, isRepeat) in pendingSkips {
      if cluster.replies[ticket] == .done { isSkipAcknowledged = true }
      guard case .failure(let failure) = cluster.replies[ticket], failure.code == .skipRefused
      else { continue }
      let reason = String(decoding: failure.bytes, as: UTF8.self)
      let isJustified = reason.contains(appliers.isEmpty ? "is unreachable" : "applied")
      try #require(isJustified && !isRepeat, "\(reason)")
    }
    pendingSkips.removeAll { [replies = cluster.replies] in replies[$0.ticket] != nil }
    let isSkipped =
      isSkipAcknowledged
      || cluster.replicas.contains { !$0.state.machineMetadata.skippedCommands.isEmpty }
    try #require(!isSkipped || appliers.isEmpty, "the command was both skipped and applied")
  }

  /// Ends the halt as an operator would, and checks that the members have the same state.
  mutating func recover() throws {
    let leader = try cluster.elect()
    try checkInvariants()
    if appliers.isEmpty {
      let ticket = requestSkip(at: leader)
      cluster.run(for: .milliseconds(500))
      #expect(cluster.replies[ticket] == .done)
      #expect(cluster.warnings.joined().isEmpty)
    } else {
      for member in 0..<3 { restart(member, isFixed: true) }
      cluster.run(for: .seconds(2))
    }
    try checkInvariants()
    #expect(contents == Array(repeating: appliers.isEmpty ? [1, 3] : [1, 2, 3], count: 3))
    #expect(Set(cluster.replicas.map(\.appliedStateHash)).count == 1)
  }
}
