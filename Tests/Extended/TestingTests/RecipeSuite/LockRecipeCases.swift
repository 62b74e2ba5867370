import RoostRecipes
import RoostTesting
import Synchronization
import Testing

/// The cases of the recipes that provide mutual exclusion.
extension RecipeCase {
  static var lockRecipes: [RecipeCase] {
    [election, readWriteLock, semaphore, fairMutex, once, singleFlight, majorityLock]
  }

  private static let election = RecipeCase("Election") { run in
    let gauge = OccupancyGauge()
    let participants = try await run.participants(4) { participant in
      let election = Election<Int>("scheduler", in: participant.cluster)
      try await election.lead(as: participant.index) { _ in
        try await gauge.occupy {
          let leader = try await Election<Int>("scheduler", in: run.cluster).leader()
          #expect(leader == participant.index)
          try await participant.work()
          try await run.expectIdle(ifFirst: participant)
        }
      }
    }
    #expect(gauge.peak == 1)
    #expect(gauge.completedCount == participants.successCount)
    // A candidate that loses its session campaigns again, unless its own task is cancelled.
    if run.scenario.rejoins { #expect(participants.successCount == 4) }
    run.expectCalls(atMost: 4, per: participants)
  }

  private static let readWriteLock = RecipeCase("ReadWriteLock") { run in
    let readers = OccupancyGauge()
    let writers = OccupancyGauge()
    let inside = Mutex<[Int: Bool]>([:])
    let participants = try await run.participants(5, restartingVictims: run.scenario.disruptsAll) {
      participant in
      let lock = ReadWriteLock("table", in: participant.cluster)
      let isWriter = participant.index == 0 || participant.index == 4
      @Sendable func work(_: Grant) async throws {
        let others = inside.withLock { inside in
          defer { inside[participant.index] = isWriter }
          return Array(inside.values)
        }
        defer { inside.withLock { $0[participant.index] = nil } }
        #expect(isWriter ? others.isEmpty : !others.contains(true))
        try await (isWriter ? writers : readers).occupy { try await participant.work() }
      }
      if isWriter { try await lock.write(work) } else { try await lock.read(work) }
    }
    #expect(writers.peak == 1 && readers.peak >= 2)
    run.expectCalls(atMost: 2, per: participants)
  }

  private static let semaphore = RecipeCase("DistributedSemaphore") { run in
    let gauge = OccupancyGauge()
    let participants = try await run.participants(6) { participant in
      try await DistributedSemaphore("pool", permits: 2, in: participant.cluster).withPermits { _ in
        try await gauge.occupy { try await participant.work() }
      }
    }
    #expect(gauge.peak == 2)
    #expect(gauge.completedCount == participants.successCount)
    run.expectCalls(atMost: 2, per: participants)
  }

  private static let fairMutex = RecipeCase("FairMutex") { run in
    let gauge = OccupancyGauge()
    let order = Mutex<[Int]>([])
    let participants = try await run.participants(4) { participant in
      let mutex = FairMutex("ledger", reentrant: true, in: participant.cluster)
      try await mutex.withLock { _ in
        if !participant.isVictim { order.withLock { $0.append(participant.index) } }
        try await mutex.withLock { _ in try await gauge.occupy { try await participant.work() } }
      }
    }
    #expect(gauge.peak == 1)
    #expect(order.withLock { $0 } == participants.filter { !$0.isVictim }.map(\.index))
    run.expectCalls(atMost: 2, per: participants)
  }

  private static let once = RecipeCase("Once") { run in
    let gauge = OccupancyGauge()
    let values = Mutex<Set<Int>>([])
    let participants = try await run.participants(4, restartingVictims: run.scenario.disruptsAll) {
      participant in
      let value = try await Once<Int>("seed", in: participant.cluster).value { _ in
        try await gauge.occupy { try await participant.work() }
        return participant.index
      }
      values.withLock { _ = $0.insert(value) }
    }
    #expect(gauge.peak == 1 && gauge.completedCount == 1)
    #expect(values.withLock { $0.count } == 1)
    run.expectCalls(atMost: 5, per: participants)
    try await Once<Int>("seed", in: run.cluster).reset()
  }

  private static let singleFlight = RecipeCase("SingleFlight") { run in
    let origin = run.clock.now
    let gauge = OccupancyGauge()
    let participants = try await run.participants(4) { participant in
      let start = run.clock.now
      let finish = try await SingleFlight<Int>("report", in: participant.cluster).value {
        try await gauge.occupy { try await participant.work() }
        return Int(origin.duration(to: run.clock.now) / .milliseconds(1))
      }
      #expect(origin.advanced(by: .milliseconds(finish)) > start)
    }
    #expect(gauge.peak == 1)
    if run.scenario.disruption == .contention { #expect(gauge.completedCount == 1) }
    run.expectCalls(atMost: 5, per: participants)
    // The result is kept this long for the waiters.
    try await run.clock.sleep(for: .seconds(10))
  }

  private static let majorityLock = RecipeCase(
    "MajorityLock",
    clusterCount: 3,
    retainsKey: { $0.hasSuffix("/promised") || $0.hasSuffix("/accepted") }
  ) { run in
    let gauge = OccupancyGauge()
    let tokens = Mutex<[FencingToken]>([])
    let ttl = Duration.seconds(3)
    let participants = try await run.participants(4) { participant in
      try await MajorityLock("billing", on: participant.clusters, ttl: ttl).withLock { token in
        tokens.withLock { $0.append(token) }
        try await gauge.occupy { try await participant.work() }
      }
    }
    #expect(gauge.peak == 1)
    #expect(gauge.completedCount == participants.successCount)
    let granted = tokens.withLock { $0 }
    #expect(granted == Set(granted).sorted())
    // A cluster that missed the last release keeps the lease until it expires.
    try await run.clock.sleep(for: ttl)
  }
}

extension RecipeRun {
  /// Checks that the others are idle while the first participant holds what they are waiting for.
  func expectIdle(ifFirst participant: RecipeParticipant) async throws {
    if participant.index == 0, scenario.disruption == .contention { try await expectIdle() }
  }
}

extension RecipeScenario {
  /// Whether victims lose their sessions without their tasks being cancelled.
  var rejoins: Bool { disruption == .sessionExpiry && !isInsideElection }
}

extension [RecipeParticipant] {
  var successCount: Int { count { $0.error == nil } }
}
