import RoostRecipes
import RoostTesting
import TestSupport
import Testing

/// Locks and registers on three clusters, of which a whole one is lost.
@Suite(.serialized, .inTurn) struct MajorityTests {
  private static func withThree(
    _ body: ([TestCluster]) async throws -> Void
  ) async throws {
    try await TestCluster.with(members: 1) { one in
      try await TestCluster.with(members: 3, seed: 2) { two in
        try await TestCluster.with(members: 1, seed: 3) { three in
          try await body([one, two, three])
        }
      }
    }
  }

  private static func lose(_ cluster: TestCluster) async {
    await cluster.inject(.powerLoss, into: .number(1), for: .seconds(100_000))
  }

  // Invariants: R2.
  @Test(.timeLimit(.minutes(2)))
  func aRegisterOutlivesAWholeCluster() async throws {
    try await Self.withThree { tests in
      let register = MajorityRegister<Int>("n", on: tests.map(\.cluster))
      try await register.update { ($0 ?? 0) + 1 }
      await Self.lose(tests[0])
      try await withThrowingTaskGroup(of: Void.self) { group in
        for _ in 0..<4 {
          group.addTask { for _ in 0..<5 { try await register.update { ($0 ?? 0) + 1 } } }
        }
        try await group.waitForAll()
      }
      let sum = try await register.get()
      #expect(sum == 21)
      // Without a majority nothing is promised, and nobody hangs.
      await Self.lose(tests[2])
      let hasty = MajorityRegister<Int>("n", on: tests.map(\.cluster), timeout: .seconds(1))
      await #expect(throws: ClientError.self) { try await hasty.update { ($0 ?? 0) + 1 } }
    }
  }

  private actor Room {
    var inside = 0
    var most = 0
    var tokens: [UInt64] = []

    func enter(_ token: UInt64) {
      inside += 1
      most = max(most, inside)
      tokens.append(token)
    }
    func leave() { inside -= 1 }
  }

  // Invariants: R2.
  @Test(.timeLimit(.minutes(2)))
  func aLockOutlivesAWholeCluster() async throws {
    try await Self.withThree { tests in
      let lock = MajorityLock("one", on: tests.map(\.cluster), ttl: .seconds(3))
      let room = Room()
      try await withThrowingTaskGroup(of: Void.self) { group in
        for number in 0..<3 {
          group.addTask {
            for _ in 0..<3 {
              try await lock.withLock { token in
                await room.enter(token)
                // A round trip gives the other tasks a chance to enter.
                try await tests[1].cluster.put("holder", number)
                await room.leave()
              }
              if number == 0 { await Self.lose(tests[0]) }
            }
          }
        }
        try await group.waitForAll()
      }
      let (most, tokens) = (await room.most, await room.tokens)
      #expect(most == 1)
      #expect(tokens.count == 9 && tokens == tokens.sorted() && Set(tokens).count == 9)
    }
  }
}
