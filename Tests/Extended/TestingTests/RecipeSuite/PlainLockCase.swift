import RoostTesting
import Testing

extension RecipeCase {
  /// Checks that `withLock` runs one body at a time, and that its waiters don't poll.
  static let plainLock = RecipeCase("withLock") { run in
    let gauge = OccupancyGauge()
    let participants = try await run.participants(4, restartingVictims: true) { participant in
      try await participant.cluster.withLock("ledger") { grant in
        try await gauge.occupy {
          try await participant.cluster.put("holder", participant.index, expiration: .grant(grant))
          try await participant.work()
          if participant.index == 0, run.scenario.disruption == .contention {
            try await run.expectIdle()
          }
        }
      }
    }
    #expect(gauge.peak == 1)
    #expect(gauge.completedCount == 4)
    run.expectCalls(atMost: 4, per: participants)
  }
}
