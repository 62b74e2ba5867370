import RoostClient
import RoostRecipes
import RoostTesting
import TestSupport
import Testing

@Suite(.hangTimeout) struct ReservedPrefixTests {
  private struct ServiceError: Error {}

  /// Opens a circuit breaker and closes it again with a successful trial call.
  private func cycleBreaker(_ name: Key, in cluster: ClusterClient) async throws {
    let breaker = try await CircuitBreaker(name, limit: 1, cooldown: .seconds(0.1), in: cluster)
    _ = try? await breaker.run { throw ServiceError() }
    #expect(breaker.isOpen)
    try await cluster.clock.sleep(for: .seconds(1))
    try await breaker.run {}
  }

  private func useEveryRecipe(named name: Key, in cluster: ClusterClient) async throws {
    try await cycleBreaker(name, in: cluster)
    #expect(try await Claim(name, in: cluster).make(for: "me") == "me")
    #expect(try await SharedCounter(name, in: cluster).add() == 1)
    #expect(try await CountDownLatch(name, count: 2, in: cluster).countDown() == 1)
    #expect(try await Once<Int>(name, in: cluster).value { _ in 7 } == 7)
    #expect(try await SingleFlight<Int>(name, in: cluster).value { 8 } == 8)
    #expect(try await SlidingWindow(name, limit: 1, per: .seconds(60), in: cluster).take())
    #expect(try await TokenBucket(name, capacity: 1, interval: .seconds(60), in: cluster).take())
    try await SharedMap<Int>(name, in: cluster).set("1", to: 1)
    try await Election<Int>(name, in: cluster).lead(as: 1) { _ in }
    try await MembershipGroup<Int>(name, in: cluster).join("1", as: 1) {}
    try await WaitGroup(name, in: cluster).run {}
    try await Barrier(name, in: cluster).close()
    try await CyclicBarrier(name, parties: 1, in: cluster).arrive()
    try await DoubleBarrier(name, parties: 1, in: cluster).run {}
    try await SharedQueue<Int>(name, in: cluster).add(1)
    try await PriorityQueue<Int>(name, in: cluster).add(2, priority: 0)
    try await DelayQueue<Int>(name, in: cluster).add(3, after: .seconds(60))
    try await WorkQueue<Int>(name, in: cluster).add(4)
    #expect(try await SharedQueue<Int>(name, in: cluster).count() == 1)
    try await MajorityLock(name, on: [cluster]).withLock { _ in }
    #expect(try await MajorityRegister<Int>(name, on: [cluster]).update { ($0 ?? 0) + 1 } == 1)
  }

  @Test func recipesChangeOnlyReservedKeys() async throws {
    try await withFastCluster { test in
      let cluster = test.cluster
      for key in ["payments", "payments/1"] as [Key] { try await cluster.put(key, "receipt") }
      let changes = try await cluster.watch(as: [UInt8].self)
      try await useEveryRecipe(named: "payments", in: cluster)
      try await cluster.put("end", 1)
      for try await change in changes {
        if change.key == "end" { break }
        #expect(change.key.hasPrefix("_roost/"))
      }
      #expect(try await cluster.count(.prefix("payments")) == 2)
    }
  }

  @Test(arguments: [(9000, 1), (1, 1_572_750)])
  func registerRejectsOversizedNameOrValue(nameSize: Int, valueSize: Int) async throws {
    try await withFastCluster { test in
      let cluster = test.cluster
      let name = Key(String(repeating: "n", count: nameSize))
      let register = MajorityRegister<[UInt8]>(name, on: [cluster])
      let error = await #expect(throws: RoostError.self) {
        try await register.update { _ in [UInt8](repeating: 0, count: valueSize) }
      }
      #expect(error?.code == .tooLarge && error?.mayHaveHappened == false)
    }
  }

  @Test func recipesWithNestedNamesAreIndependent() async throws {
    try await withFastCluster { test in
      let cluster = test.cluster
      let maps = ["a", "a/b", "a%2Fb"].map { SharedMap<Int>($0, in: cluster.namespace("app")) }
      for (index, map) in maps.enumerated() { try await map.set("\(index)", to: index) }
      for map in maps { #expect(try await map.count() == 1) }
      #expect(try await cluster.count(.prefix("app/_roost/")) == 3)
    }
  }
}
