import RoostRecipes
import RoostTesting
import TestSupport
import Testing

/// Runs a recipe on a simulated cluster, as an application's tests would.
@Suite(.hangTimeout) struct TestClusterRecipeTests {
  // Invariants: R5.
  @Test func queueDeliversOnceInOrderDuringLeaderCrash() async throws {
    try await TestCluster.with { test in
      try await test.withFastForward {
        let queues = try (0..<4).map { _ in SharedQueue<[Int]>("q", in: try test.client()) }
        let senders = (0..<2).map { sender in
          Task { for index in 0..<12 { try await queues[sender].add([sender, index]) } }
        }
        let receivers = queues[2...].map { queue in
          Task {
            var received: [[Int]] = []
            for _ in 0..<12 { received.append(try await queue.next()) }
            return received
          }
        }
        try await test.clock.sleep(for: .milliseconds(15))
        await test.inject(.crash, into: .leader, for: .seconds(1))
        for sender in senders { try await sender.value }
        var elements: Set<[Int]> = []
        for receiver in receivers {
          let received = try await receiver.value
          elements.formUnion(received)
          for sender in 0..<2 {
            let numbers = received.filter { $0[0] == sender }.map { $0[1] }
            #expect(numbers == numbers.sorted())
          }
        }
        #expect(try await queues[0].nextIfAny() == nil && elements.count == 24)
      }
    }
  }
}
