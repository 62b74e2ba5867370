import RoostRecipes
import RoostTesting
import TestSupport
import Testing

/// Tests that locks and registers spanning three clusters survive the loss of one cluster.
@Suite(.serialized, .realTime) struct MajorityTests {
  private static func withThreeClusters(
    _ body: ([TestCluster]) async throws -> Void
  ) async throws {
    try await TestCluster.with(members: 1) { first in
      try await TestCluster.with(members: 3, seed: 2) { second in
        try await TestCluster.with(members: 1, seed: 3) { third in
          try await body([first, second, third])
        }
      }
    }
  }

  private static func powerOff(_ cluster: TestCluster) async {
    await cluster.inject(.powerLoss, into: .number(1), for: .seconds(100_000))
  }

  // Invariants: R2.
  @Test(.timeLimit(.minutes(2)))
  func registerSurvivesLossOfOneCluster() async throws {
    try await Self.withThreeClusters { clusters in
      let register = MajorityRegister<Int>("n", on: clusters.map(\.cluster))
      try await register.update { ($0 ?? 0) + 1 }
      await Self.powerOff(clusters[0])
      try await withThrowingTaskGroup(of: Void.self) { group in
        for _ in 0..<4 {
          group.addTask { for _ in 0..<5 { try await register.update { ($0 ?? 0) + 1 } } }
        }
        try await group.waitForAll()
      }
      let sum = try await register.get()
      #expect(sum == 21)
      // Without a majority, the update must fail instead of hanging.
      await Self.powerOff(clusters[2])
      let shortTimeoutRegister = MajorityRegister<Int>(
        "n",
        on: clusters.map(\.cluster),
        timeout: .seconds(1)
      )
      await #expect(throws: ClientError.self) {
        try await shortTimeoutRegister.update { ($0 ?? 0) + 1 }
      }
    }
  }

  private actor CriticalSection {
    var holderCount = 0
    var maxHolderCount = 0
    var tokens: [FencingToken] = []

    func enter(_ token: FencingToken) {
      holderCount += 1
      maxHolderCount = max(maxHolderCount, holderCount)
      tokens.append(token)
    }
    func leave() { holderCount -= 1 }
  }

  // Invariants: R2.
  @Test(.timeLimit(.minutes(2)))
  func lockSurvivesLossOfOneCluster() async throws {
    try await Self.withThreeClusters { clusters in
      let lock = MajorityLock("one", on: clusters.map(\.cluster), ttl: .seconds(3))
      let section = CriticalSection()
      try await withThrowingTaskGroup(of: Void.self) { group in
        for worker in 0..<3 {
          group.addTask {
            for _ in 0..<3 {
              try await lock.withLock { token in
                await section.enter(token)
                // If the lock were broken, other tasks could enter the section during this write.
                try await clusters[1].cluster.put("holder", worker)
                await section.leave()
              }
              if worker == 0 { await Self.powerOff(clusters[0]) }
            }
          }
        }
        try await group.waitForAll()
      }
      let (maxHolderCount, tokens) = (await section.maxHolderCount, await section.tokens)
      #expect(maxHolderCount == 1)
      #expect(tokens.count == 9 && tokens == tokens.sorted() && Set(tokens).count == 9)
    }
  }
}
