import RoostClient
import RoostTesting
import TestSupport
import Testing

/// Tests the transaction size limit through the Swift client.
@Suite(.hangTimeout) struct TransactionLimitTests {
  private static func fill(_ space: some Keyspace, _ keys: Range<Int>) async throws {
    var request = TransactionRequest()
    for index in keys { request.put("k" / index, 0) }
    try await space.perform(request)
  }

  @Test(.slow) func atomicallyReadsAndWritesKeysUnderGrant() async throws {
    // Each read is a round trip, so 10,000 of them outlast the default timeout.
    let count = scaled(600, full: 10_000)
    try await withFastCluster { test in
      let cluster = test.cluster
      try await Self.fill(cluster, 0..<count)
      let grant = try await cluster.acquire("lock")
      try await cluster.atomically(timeout: patience) { transaction in
        transaction.requireHeld(grant)
        for index in 0..<count {
          let value = try await transaction.get("k" / index, as: Int.self)
          transaction.put("k" / index, (value ?? 0) + 1)
        }
      }
      let entries = try await cluster.entries(as: Int.self).all()
      #expect(entries.count == count && entries.allSatisfy { $0.value == 1 && $0.modified == 3 })
    }
  }

  @Test func largeResultsReflectTheirStep() async throws {
    try await withFastCluster { test in
      let cluster = test.cluster
      try await Self.fill(cluster, 0..<600)
      var request = TransactionRequest()
      request.put("a", "first")
      request.list(.all)
      request.list(.all, limit: 550)
      request.put("a", "second")
      let result = try await cluster.perform(request)
      guard case .page(let all) = result.steps[1], case .page(let limited) = result.steps[2] else {
        return #expect(Bool(false), "expected two pages")
      }
      #expect(
        all.values.count == 601 && all.next == nil && all.values[0].value == Array("first".utf8)
      )
      #expect(limited.values == Array(all.values[..<550]) && limited.next != nil)
      let removal = try await cluster.deleteRange(.all, wantsPrevious: true)
      #expect(removal.previous.count == 601 && removal.previous[0].value == Array("second".utf8))
    }
  }

  @Test func rejectsTransactionOverLimitWithoutEffect() async throws {
    try await withFastCluster { test in
      let cluster = test.cluster
      var error = await #expect(throws: RoostError.self) {
        try await Self.fill(cluster, 0..<10_001)
      }
      #expect(
        error == RoostError(.tooLarge, "transaction has 10001 operations; the limit is 10000")
      )
      var request = TransactionRequest()
      for index in 0..<2 { request.put("k" / index, [UInt8](repeating: 0, count: 1 << 20)) }
      error = await #expect(throws: RoostError.self) { try await cluster.perform(request) }
      #expect(error?.code == .tooLarge && error?.description.hasSuffix("1638400 bytes") == true)
      let count = try await cluster.count()
      #expect(count == 0)
    }
  }

  @Test func rangeReadDetectsEveryKindOfConflict() async throws {
    try await withFastCluster { test in
      let cluster = test.cluster
      let space = cluster.namespace("n")
      try await Self.fill(space, 0..<600)
      var counts: [Int] = []
      try await space.atomically { transaction in
        counts.append(try await transaction.entries(.prefix("k/"), as: Int.self).count)
        transaction.put("count", counts.count)
        switch counts.count {
        case 1: try await space.put("k" / 300, 1)
        case 2: try await space.remove("k" / 301)
        case 3:
          try await space.remove("k" / 302)
          try await space.put("k" / 301, 1)
        default: try await space.put("unrelated", 1)
        }
      }
      #expect(counts == [600, 600, 599, 599])
    }
  }

  @Test func readsOfOwnAdditionsMatchServer() async throws {
    try await withFastCluster { test in
      let cluster = test.cluster
      for stored in ["\(Int.max)", "\(Int.min)", "007", "+1", " 1", "1.0", "", "-0"] {
        for amounts in [[1], [-1], [1, -1], [.max, .max]] {
          var results: [String] = []
          for readsOwnWrite in [true, false] {
            try await cluster.put("n", stored)
            do {
              let own = try await cluster.atomically { transaction in
                for amount in amounts { transaction.add(amount, to: "n") }
                return readsOwnWrite ? try await transaction.get("n", as: String.self) : nil
              }
              let committed = try await cluster.get("n", as: String.self)?.value
              results.append(own ?? committed ?? "")
            } catch let error as RoostError { results.append(error.code.rawValue) }
          }
          #expect(results[0] == results[1], "'\(stored)' plus \(amounts)")
        }
      }
    }
  }

  @Test(.slow, arguments: [(scaled(4000, full: 25_000), 0), (100, 8000)])
  func releaseRemovesAnyNumberOfGrantKeys(count: Int, padding: Int) async throws {
    try await withFastCluster { test in
      let cluster = test.cluster
      let prefix = Key(String(repeating: "k", count: padding + 1))
      let grant = try await cluster.acquire("lock")
      for start in stride(from: 0, to: count, by: 100) {
        var request = TransactionRequest()
        for index in start..<(start + 100) {
          request.put(prefix / index, 1, expiration: .grant(grant))
        }
        try await cluster.perform(request)
      }
      #expect(try await cluster.count() == count)
      try await cluster.release(grant)
      #expect(try await cluster.count() == 0)
    }
  }

  @Test(.slow) func countIsExactAfterManyConcurrentWrites() async throws {
    try await withFastCluster { test in
      try await Self.fill(test.cluster, 0..<2000)
      let counts = try await test.cluster.atomically(timeout: patience) { transaction in
        let first = try await transaction.count()
        try await Self.fill(test.cluster, 2000..<12_000)
        return [first, try await transaction.count()]
      }
      #expect(counts == [2000, 2000])
    }
  }
}
