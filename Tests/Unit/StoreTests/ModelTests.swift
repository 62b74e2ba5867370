import RoostBase
@testable import RoostStore
import RoostWire
import TestSupport
import Testing

/// Compares all observable behavior of the state machine with the reference model.
@Suite struct ModelTests {
  /// Limits that are small enough for the workload to reach.
  ///
  /// The cleanup step limit is high because the model doesn't implement incremental cleanup.
  static var limits: StateLimits {
    var limits = StateLimits.tiny
    limits.cleanupSteps = 10_000
    limits.scanKeys = 6
    limits.historyRevisions = 25
    return limits
  }

  /// The number of entries per seed.
  ///
  /// Set `ROOST_STEPS` for a longer run.
  static let steps = Environment.integer("ROOST_STEPS") ?? 250
  static let seeds = UInt64(1)...UInt64(Environment.integer("ROOST_SEEDS") ?? scaled(1, full: 10))

  // Invariants: E2, E3, E4, E8, S1, S5, F1, F9, F11, F22, C9.
  @Test(arguments: seeds)
  func repliesMatchModel(seed: UInt64) throws {
    let limits = seed % 3 == 0 ? StateLimits() : Self.limits
    let state = ReplicatedState(limits: limits)
    let difference = try Self.firstDifference(seed: seed, steps: Self.steps, state)
    #expect(difference == nil)
  }

  // Invariants: S5.
  @Test(arguments: seeds)
  func repliesMatchModelWithSmallHistory(seed: UInt64) throws {
    var limits = Self.limits
    limits.historyBytes = 1200
    let state = ReplicatedState(limits: limits)
    let difference = try Self.firstDifference(seed: seed, steps: Self.steps, state)
    #expect(difference == nil)
  }

  /// Regression seeds for which `nextDeadline` differed from the model's.
  static let deadlineSeeds: [UInt64] = [3178, 6354, 3610, 4393, 7860, 8748, 11140, 11682]

  @Test(arguments: deadlineSeeds.prefix(scaled(2, full: .max)))
  func nextDeadlineMatchesModel(seed: UInt64) throws {
    try repliesMatchModel(seed: seed)
  }

  /// Starts with very large counters, as if the cluster had run for centuries.
  ///
  /// The revision is close to `Int64.max` (the limit for etcd clients), IDs are in the
  /// second-to-last epoch, the log index is close to its maximum, and cluster time is 2^63 ns.
  // Invariants: H11.
  @Test(arguments: seeds)
  func repliesMatchModelNearCounterLimits(seed: UInt64) throws {
    var state = ReplicatedState(limits: Self.limits, epoch: 254)
    let revision = Revision(UInt64(Int64.max) - 1_000_000)
    state.keyspace = MVCCStore(revision: revision, oldestRevision: revision, firstChange: 1 << 40)
    state.time = ClusterTime(1 << 63)
    state.appliedIndex = LogIndex(.max - 1_000_000)
    let difference = try Self.firstDifference(seed: seed, steps: Self.steps, state)
    #expect(difference == nil)
  }

  #if INJECTED_BUGS
  /// The model comparison must detect each injected bug within 20 seeds.
  ///
  /// The model has no quotas, tokens, restores, or application, so `LifecycleSimulationTests`
  /// covers those bugs. Its keys fit in one leaf, so `SimulationRunTests` covers the one that
  /// depends on the tree.
  // Invariants: S1.
  @Test(
    .slow,
    arguments: StateBug.allCases.filter {
      ![.quotaIgnored, .deleteRejectedAtQuota, .restoreDropsLeases, .restoreFreesLocks].contains($0)
        && ![.compactionFallsBehind, .tokenExpiryNotScheduled, .tombstonesCharged].contains($0)
        && $0 != .rejectedCommandCommitsJobs
    }
  )
  func detectsInjectedBug(bug: StateBug) throws {
    let state = ReplicatedState(limits: Self.limits)
    let isDetected = try (UInt64(1)...20).contains { seed in
      try Self.firstDifference(seed: seed, steps: 250, state) { $0.injecting(bug) } != nil
    }
    #expect(isDetected, "the injected bug was not detected")
  }
  #endif

  /// Runs a workload against the state and the model, and returns the first mismatch, if any.
  private static func firstDifference(
    seed: UInt64,
    steps: Int,
    _ initialState: ReplicatedState,
    injectBug: (ReplicatedState) -> ReplicatedState = { $0 }
  ) throws -> String? {
    var workload = RandomWorkload(seed: seed, on: initialState)
    var driver = Driver(limits: initialState.limits)
    driver.state = injectBug(initialState)
    var model = Model(matching: initialState)
    for step in 0..<steps {
      let batch = workload.batch()
      driver.time = workload.time
      let replies = try driver.apply(batch)
      let expected = model.apply(batch, time: workload.time, hints: replies)
      for (index, pair) in zip(replies, expected).enumerated() where pair.0 != pair.1 {
        return "step \(step): \(batch[index])\n  got \(pair.0)\n  expected \(pair.1)"
      }
      if let difference = try stateDifference(driver, model) {
        return "step \(step): \(difference)\n  after \(batch)"
      }
      for reply in replies { workload.observe(reply) }
      let query = workload.query()
      guard try driver.read(query) == model.read(query) else { return "step \(step): \(query)" }
      if workload.random.chance(1, in: 60) {
        driver.state = injectBug(try ReplicatedState(chunks: driver.state.snapshotChunks()))
      }
    }
    return nil
  }

  private static func stateDifference(_ driver: Driver, _ model: Model) throws -> String? {
    let events = try driver.output.events.map { event in
      try Event(decodingAll: Array(driver.output.eventBytes[event.bytes]))
    }
    let recipients = driver.output.events.map { [$0.session.rawValue, $0.sequence.rawValue] }
    let state = driver.state
    if events != model.events.map({ $0.event }) { return "events \(events)" }
    if recipients != model.events.map({ [$0.session, $0.sequence] }) {
      return "event recipients differ"
    }
    if state.revision.rawValue != model.revision { return "revision \(state.revision)" }
    if state.oldestRevision.rawValue != model.oldestRevision {
      return "oldest revision \(state.oldestRevision), expected \(model.oldestRevision)"
    }
    if state.nextDeadline?.rawValue != model.nextDeadline {
      let actual = state.nextDeadline?.rawValue ?? 0
      let expected = model.nextDeadline ?? 0
      return "deadline \(actual) (\(String(describing: state.timers.first))), expected \(expected)"
    }
    if !state.hasAccurateQuotas { return "the quota ledger differs from the tables" }
    return state.stateHash == model.stateHash ? nil : "state hashes differ"
  }

  /// The model comparison only verifies the paths that the workload exercises.
  // Invariants: S1.
  @Test(.slow) func workloadCoversErrorCodesAndReplyKinds() throws {
    let coveredElsewhere: [ErrorCode] = [
      .malformed, .unsupported, .tooLarge, .requestAborted, .permissionDenied, .nestedTooDeep,
      .lockTimedOut, .lockCancelled, .tooManyOperations,
      // `PermissionModelTests` and `UserTests` cover the auth errors.
      .notAuthenticated, .invalidAuthConfiguration, .quotaExceeded, .sessionNotOwned,
      // `StorageQuotaTests` covers these.
      .storageQuotaExceeded, .invalidSetting,
      // `ReplyCacheScopeTests` covers this one.
      .idempotencyKeyReused,
    ]
    var missedCodes = Set(ErrorCode.allCases.filter { $0.rawValue < 100 })
    missedCodes.subtract(coveredElsewhere)
    var missedKinds = Set(UInt8(0)...11)
    for seed in UInt64(1)...12 where !missedCodes.isEmpty || !missedKinds.isEmpty {
      var workload = RandomWorkload(seed: seed)
      var driver = Driver(limits: Self.limits)
      for _ in 0..<500 {
        driver.time = workload.time
        for reply in try driver.apply(workload.batch()) {
          workload.observe(reply)
          if case .failure(let failure) = reply {
            missedCodes.remove(failure.code)
          } else {
            missedKinds.remove(reply.encoded()[2])
          }
        }
      }
    }
    #expect(missedCodes == [])
    #expect(missedKinds == [])
  }
}
