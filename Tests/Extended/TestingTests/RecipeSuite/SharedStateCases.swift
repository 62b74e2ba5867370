import RoostRecipes
import RoostTesting
import Synchronization
import Testing

/// The cases of the recipes that share values, membership, or failures.
extension RecipeCase {
  static var sharedStateRecipes: [RecipeCase] {
    [
      membershipGroup, claim, sharedCounter, sharedMap, majorityRegister, errorGroup,
      circuitBreaker, errorRateFallback, retryPolicy,
    ]
  }

  private struct ServiceError: Error {}

  private static let membershipGroup = RecipeCase("MembershipGroup") { run in
    let members = try await MembershipGroup<Int>("workers", in: run.cluster).members()
    let participants = try await run.participants(4) { participant in
      let name = Key("worker \(participant.index)")
      let group = MembershipGroup<Int>("workers", in: participant.cluster)
      try await group.join(name, as: participant.index) {
        try await members.wait { $0[name]?.value == participant.index }
        try await participant.work()
        #expect(members[name]?.value == participant.index)
      }
    }
    if run.scenario.rejoins { #expect(participants.successCount == 4) }
    run.expectCalls(atMost: 5, per: participants)
  }

  private static let claim = RecipeCase("Claim") { run in
    let owners = Mutex<Set<String>>([])
    try await run.participants(4) { participant in
      for _ in 0..<2 {
        let claim = Claim("migration", in: participant.cluster)
        let owner = try await claim.make(for: "\(participant.index)")
        owners.withLock { _ = $0.insert(owner) }
        try await participant.work()
      }
    }
    #expect(owners.withLock { $0 } == ["0"])
    try await Claim("migration", in: run.cluster).withdraw()
  }

  /// Runs increments across the disruption, and checks that `total` counts each one once.
  private static func checkIncrements(
    _ run: RecipeRun,
    total: () async throws -> Int?,
    increment: @escaping @Sendable (RecipeParticipant) async throws -> Void
  ) async throws {
    let counts = Mutex((started: 0, finished: 0))
    try await run.participants(4) { participant in
      for _ in 0..<4 {
        counts.withLock { $0.started += 1 }
        try await increment(participant)
        counts.withLock { $0.finished += 1 }
        try await run.clock.sleep(for: .milliseconds(120))
      }
    }
    let (started, finished) = counts.withLock { $0 }
    let total = try await total() ?? 0
    #expect(finished >= 8 && (finished...started).contains(total))
  }

  private static let sharedCounter = RecipeCase(
    "SharedCounter",
    retainsKey: { $0 == "_roost/shared-counter/hits" }
  ) { run in
    try await checkIncrements(run) {
      try await SharedCounter("hits", in: run.cluster).value()
    } increment: {
      try await SharedCounter("hits", in: $0.cluster).add()
    }
  }

  private static let sharedMap = RecipeCase("SharedMap") { run in
    let map = SharedMap<Int>("stock", in: run.cluster)
    try await checkIncrements(run) {
      try await map.get("apples")
    } increment: {
      try await SharedMap<Int>("stock", in: $0.cluster).update("apples") { $0 = ($0 ?? 0) + 1 }
    }
    try await map.remove("apples")
  }

  private static let majorityRegister = RecipeCase(
    "MajorityRegister",
    clusterCount: 3,
    retainsKey: { $0.hasSuffix("/promised") || $0.hasSuffix("/accepted") }
  ) { run in
    try await checkIncrements(run) {
      try await MajorityRegister<Int>("n", on: run.clusters).get()
    } increment: {
      try await MajorityRegister<Int>("n", on: $0.clusters).update { ($0 ?? 0) + 1 }
    }
  }

  private static let retryPolicy = RecipeCase("Retrier") { run in
    try await checkIncrements(run) {
      try await run.cluster.get("n", as: Int.self)?.value
    } increment: { participant in
      _ = try await Retrier().run { try await participant.cluster.add(1, to: "n") }
    }
    try await run.cluster.remove("n")
  }

  private static let errorGroup = RecipeCase("ErrorGroup") { run in
    let reported = Mutex<[String]>([])
    try await run.participants(4) { participant in
      do {
        try await ErrorGroup("import", in: participant.cluster).run {
          try await run.clock.sleep(for: .seconds(participant.index == 3 ? 6 : 60))
          #expect(participant.index == 3, "the participant was not cancelled")
          throw ServiceError()
        }
      } catch let error where error is ErrorGroup.Failure || error is ServiceError {
        if !participant.isVictim { reported.withLock { $0.append("\(error)") } }
      }
    }
    let expected =
      switch run.scenario.disruption {
      case .contention, .leaderLoss: "ServiceError()"
      case .cancellation, .close: "CancellationError()"
      case .sessionExpiry, .permissionLoss, .outageWithCancellation, .restore:
        "a participant crashed or lost its session"
      }
    let group = ErrorGroup("import", in: run.cluster)
    let failure = await #expect(throws: ErrorGroup.Failure.self) { try await group.wait() }
    #expect(failure?.description == expected)
    #expect(reported.withLock { Set($0) } == (run.scenario.disruptsAll ? [] : [expected]))
    try await group.reset()
  }

  /// Trips a breaker with failing calls, and checks that a single trial call closes it.
  private static func checkBreaker(
    _ run: RecipeRun,
    _ make: @escaping @Sendable (ClusterClient) async throws -> CircuitBreaker
  ) async throws {
    let observer = try await make(run.cluster)
    try await run.participants(4, restartingVictims: run.scenario.disruptsAll) { participant in
      let result = try await make(participant.cluster).run {
        try await participant.work()
        throw ServiceError()
      } fallback: { _ in
        "fallback"
      }
      #expect(result == "fallback")
    }
    try await run.clock.sleep(for: .seconds(4))
    #expect(observer.isOpen)
    let trials = OccupancyGauge()
    try await run.participants(4) { participant in
      try await make(participant.cluster).run {
        try await trials.occupy { try await participant.work() }
      } fallback: { error in
        #expect(error is CircuitBreaker.Open)
      }
    }
    try await run.clock.sleep(for: .milliseconds(100))
    #expect(trials.completedCount == 1 && !observer.isOpen)
  }

  private static let circuitBreaker = RecipeCase("CircuitBreaker") { run in
    try await checkBreaker(run) {
      try await CircuitBreaker("payments", limit: 2, cooldown: .seconds(1), in: $0)
    }
  }

  private static let errorRateFallback = RecipeCase("CircuitBreaker with error rate") { run in
    try await checkBreaker(run) {
      try await CircuitBreaker("p", errorRate: 0.5, minimumCalls: 2, cooldown: .seconds(1), in: $0)
    }
  }
}
