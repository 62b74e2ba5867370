import RoostBase
@testable import RoostStore
import RoostWire
import TestSupport
import Testing

/// Tests that results depend only on the log, and not on how a node holds the state in memory.
@Suite struct ReloadTests {
  /// Everything that applying an entry lets a client or another node observe.
  private struct Observation: Equatable {
    var replies: [[UInt8]] = []
    var events: [[UInt8]] = []
    var recipients: [[UInt64]] = []
    var status = StateStatus()
    var usage: UInt64 = 0
    var quotas: [Int] = []
    var deadline: ClusterTime?
  }

  /// Applies an entry, pausing whenever it has done `workLimit` units of work.
  private static func apply(
    _ payload: [UInt8],
    at time: UInt64,
    to state: inout ReplicatedState,
    workLimit: Int
  ) -> Observation {
    var output = AppliedOutput()
    output.auditLevel = workLimit == .max ? .off : .writes
    let index = LogIndex(state.appliedIndex.rawValue + 1)
    var entry = state.begin(payload, at: index, time: ClusterTime(time), into: &output)
    var budget: WorkBudget
    repeat {
      budget = WorkBudget(limit: workLimit)
    } while state.resume(with: &entry, budget: &budget, into: &output) != .finished
    return Observation(
      replies: (0..<output.replyCount).map { Array(output.replyBytes[output.replyRange($0)]) },
      events: output.events.map { Array(output.eventBytes[$0.bytes]) },
      recipients: output.events.map { [$0.session.rawValue, $0.sequence.rawValue] },
      status: state.status,
      usage: state.storageUsage,
      quotas: Resource.allCases.flatMap { [state.quotas.total[$0], state.quotas.ordinary[$0]] },
      deadline: state.nextDeadline
    )
  }

  private static func reloaded(
    _ chunks: [[UInt8]],
    leafCapacity: Int = 56
  ) throws -> ReplicatedState {
    var decoder = StateDecoder(machine: ByteSumMachine())
    decoder.leafCapacity = leafCapacity
    for chunk in chunks { try decoder.add(chunk) }
    return try decoder.finish()
  }

  private static func initialState(_ random: inout SplitMix64) -> ReplicatedState {
    var limits = StateLimits.tiny
    limits.sessions = 12
    limits.oneShots = 40
    limits.oneShotBytes = 20_000
    limits.replyBytes = 4000
    limits.pageBytes = 2000
    limits.pageKeys = 30
    limits.scanKeys = Int(random.draw(from: 4...12))
    limits.cleanupSteps = Int(random.draw(from: 2...12))
    limits.historyRevisions = random.draw(from: 20...120)
    limits.historyBytes = random.draw(from: 20_000...60_000)
    var state = ReplicatedState(limits: limits)
    state.setLeafCapacity(Int(random.draw(from: 4...56)))
    state.machine = ByteSumMachine()
    state.applyLevelChange(LevelChange(FeatureLevel(release: 1, machine: 1)))
    return state
  }

  /// Runs a workload, and returns the kinds of commands that succeeded.
  ///
  /// Each entry is applied to a long-lived state, and to a copy that was just encoded and decoded.
  /// The copy has its own leaf capacity, clock, audit level, and work budget. In a short run, each
  /// copy applies several entries.
  private static func compare(seed: UInt64, entryCount: Int) throws -> Set<UInt8> {
    var workload = EveryCommandWorkload(seed: seed)
    var random = SplitMix64(seed: seed)
    var original = initialState(&random)
    var copy = try reloaded(original.snapshotChunks(), leafCapacity: Int(random.draw(from: 4...56)))
    var kinds: Set<UInt8> = []
    for step in 0..<entryCount {
      let batch = workload.batch()
      var payload: [UInt8] = []
      for (request, credential) in batch {
        let sender = credential == .none ? [] : [RequestLayout.credentialTag] + credential.encoded()
        payload.append(prefixed: request.identity.encoded() + sender + request.command.encoded())
      }
      copy.estimatedTime = ClusterTime(workload.time + random.below(5_000_000_000))
      let expected = apply(payload, at: workload.time, to: &original, workLimit: .max)
      let actual = apply(payload, at: workload.time, to: &copy, workLimit: 2000)
      try #require(actual == expected, "seed \(seed), entry \(step): \(batch)")
      for ((request, _), bytes) in zip(batch, expected.replies) {
        let reply = try Reply(decodingAll: bytes)
        workload.observe(reply, to: request)
        if reply.code == nil { kinds.insert(request.command.encoded()[0]) }
      }
      copy.estimatedTime = .zero
      let query = workload.query()
      var replies: ([UInt8], [UInt8]) = ([], [])
      original.read(query.encoded().span, by: .owner, into: &replies.0)
      copy.read(query.encoded().span, by: .owner, into: &replies.1)
      try #require(replies.0 == replies.1, "seed \(seed), after entry \(step): \(query)")
      guard (step + 1) % scaled(10, full: 1) == 0 else { continue }
      let chunks = original.snapshotChunks()
      try #require(copy.snapshotChunks() == chunks, "seed \(seed), entry \(step): \(batch)")
      copy = try reloaded(chunks, leafCapacity: Int(random.draw(from: 4...56)))
    }
    return kinds
  }

  /// Set `ROOST_SEEDS` and `ROOST_STEPS` for a longer run.
  // Invariants: S9.
  @Test(.slow) func reloadedStateAppliesEveryCommandLikeOriginal() throws {
    let seedCount = Environment.integer("ROOST_SEEDS") ?? scaled(5, full: 100)
    let entryCount = Environment.integer("ROOST_STEPS") ?? scaled(250, full: 1000)
    var kinds: Set<UInt8> = []
    for seed in 1...UInt64(seedCount) {
      kinds.formUnion(try Self.compare(seed: seed, entryCount: entryCount))
    }
    let missing = (0...255).filter { !kinds.contains($0) }.compactMap(CommandKind.init(rawValue:))
    #expect(missing == [], "the workload must succeed with every kind of command")
  }

  /// Applies commands to a state and to a reloaded copy, and returns the replies if they agree.
  private func applyToBoth(_ driver: inout Driver, _ commands: [Command]) throws -> [Reply] {
    var copy = driver
    copy.state = try ReplicatedState(chunks: driver.state.snapshotChunks())
    copy.state.estimatedTime = ClusterTime(driver.time + 1_000_000_000)
    let replies = try driver.run(commands)
    #expect(try copy.run(commands) == replies)
    #expect(copy.state.stateHash == driver.state.stateHash)
    return replies
  }

  private func key(_ number: Int) -> [UInt8] { Array("q/\(10_000 + number)".utf8) }

  /// Returns a state in which 99 of every 100 keys were deleted, after writes in random order.
  private func sparseQueue(_ limits: StateLimits) throws -> Driver {
    var driver = Driver(limits: limits)
    var random = SplitMix64(seed: 1)
    let order = (0..<1500).map { ($0, random.next()) }.sorted { $0.1 < $1.1 }.map(\.0)
    _ = try driver.run(order.map { .operation(.put(Put(key: key($0), value: []))) })
    let gaps = (0..<15).map { KeyRange(from: key(100 * $0 + 1), to: key(100 * $0 + 100)) }
    _ = try driver.run(gaps.map { .operation(.deleteRange(DeleteRange($0))) })
    return driver
  }

  /// Regression test: a restart undid an acknowledged transaction, and a follower diverged.
  // Invariants: S9.
  @Test func deletedKeysDoNotCountTowardLimits() throws {
    var limits = StateLimits()
    limits.scanKeys = 16
    var driver = try sparseQueue(limits)
    // These visit 255 live keys, and the limit is 256.
    let compares = Array(repeating: Compare(.allKeys(.all, .version(1))), count: 17)
    let replies = try applyToBoth(
      &driver,
      [
        .operation(.range(RangeQuery(.all))),
        .operation(.transaction(TransactionOperation(compares: compares, then: []))),
        .operation(.deleteRange(DeleteRange(.all, limit: 15))),
      ]
    )
    guard case .page(let page) = replies[0], case .transaction(let transaction) = replies[1],
      case .deleted(let deleted) = replies[2]
    else { return #expect(Bool(false), "\(replies)") }
    #expect(page.count == 15 && page.next == nil && transaction.succeeded && deleted.count == 15)
  }

  /// Skip pointers that were built before a compaction differ from those of a reloaded state.
  // Invariants: S9.
  @Test func versionLookupsDoNotCountTowardLimits() throws {
    var limits = StateLimits()
    limits.scanKeys = 3
    limits.cleanupSteps = 10_000
    var driver = Driver(limits: limits)
    _ = try driver.run((0..<3000).map { put("\($0 % 3)", "") })
    _ = try driver.run([.compact(Revision(700))])
    let reads = stride(from: UInt64(700), to: 3000, by: 23).map { revision in
      var query = RangeQuery(.all)
      query.revision = Revision(revision)
      return Command.operation(.range(query))
    }
    let counts = try applyToBoth(&driver, reads).map { reply -> UInt64? in
      if case .page(let page) = reply { page.count } else { nil }
    }
    #expect(Set(counts) == [3])
  }

  /// Regression test: the reply listed the TTLs of the admin's tokens by the node's own clock.
  // Invariants: S9.
  @Test func replyToEnablingAuthIgnoresLocalClock() throws {
    var driver = Driver()
    let name = Array("admin".utf8)
    let token = UserChange.addToken(user: name, label: [97], ttl: 60_000, Credential(token: "a"))
    _ = try driver.run([.user(.set(name, [.admin])), .user(token)])
    let enable = Command.user(.setAuthEnabled(true, initialAdmin: Credential(token: "b")))
    guard case .inspection(.users(_, let admins)) = try applyToBoth(&driver, [enable])[0] else {
      return #expect(Bool(false))
    }
    #expect(admins.first?.tokens.map(\.remaining) == [60_000, .max])
  }

  /// Regression test: the session exceeded the size limit of a snapshot item.
  @Test func nodeSessionAtReplyLimitSurvivesReload() throws {
    var driver = Driver()
    guard case .sessionOpened(let opened) = try driver.apply(.node, .openSession(.init(ttl: 9000)))
    else { return #expect(Bool(false)) }
    let value = [UInt8](repeating: 1, count: CommandLimits.valueByteCount)
    let swap = Put(key: [1], value: value, options: WriteOptions(wantsPrevious: true))
    let replies = try (1...10).map { sequence in
      try driver.apply(requestID(opened.session, sequence), .operation(.put(swap)))
    }
    #expect(replies.last?.code == .storedReplyLimit)
    #expect(try ReplicatedState(chunks: driver.state.snapshotChunks()) == driver.state)
  }
}

extension Driver {
  /// Applies commands as one entry of one-shot requests.
  fileprivate mutating func run(_ commands: [Command]) throws -> [Reply] {
    let index = state.appliedIndex.rawValue
    let expiry = ClusterTime(time)
    return try apply(
      commands.enumerated().map { offset, command in
        Request(.oneShot(OneShotID(high: index, low: UInt64(offset)), expiry: expiry), command)
      }
    )
  }
}
