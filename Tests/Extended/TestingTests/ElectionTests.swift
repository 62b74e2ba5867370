import RoostRecipes
import RoostTesting
import TestSupport
import Testing

@Suite(.serialized, .hangTimeout) struct ElectionTests {
  @Test func observerSeesTermsThatEndWhileItIsDisconnected() async throws {
    try await withFastCluster { test in
      let client = try test.client()
      var leaders = Election<Int>("e", in: client).leaders.makeAsyncIterator()
      var seen = [try await leaders.next()??.value]
      await test.inject(.disconnect, into: client, for: .seconds(1))
      for term in 1...2 { try await Election<Int>("e", in: test.cluster).lead(as: term) { _ in } }
      for _ in 0..<4 { seen.append(try await leaders.next()??.value) }
      #expect(seen == [nil, 1, nil, 2, nil])
    }
  }

  @Test func candidateBacksOffDuringOutageAndEndsWithClient() async throws {
    try await withFastCluster { test in
      let counter = CallCounter()
      let client = try counter.client(of: test)
      await test.inject(.disconnect, into: client, for: .seconds(10))
      let task = Task {
        try await Election<Int>("e", in: client).lead(as: 1) { _ in try await test.sleep(100) }
      }
      try await test.sleep(14)
      let leader = try await Election<Int>("e", in: test.cluster).leader()
      #expect(leader == 1 && counter.count < 30)
      await client.close()
      let code = await task.failureCode
      #expect(code == .closed)
    }
  }
}

@Suite(.serialized, .hangTimeout) struct OnceTests {
  private struct ServiceError: Error {}

  @Test func resetRemovesUnreadableValue() async throws {
    try await withFastCluster { test in
      _ = try await Once<String>("o", in: test.cluster).value { _ in "text" }
      let once = Once<Int>("o", in: test.cluster)
      let code = await Task { try await once.value { _ in 1 } }.failureCode
      try await once.reset()
      let value = try await once.value { _ in 2 }
      #expect(code == .unreadable && value == 2)
    }
  }

  @Test func singleFlightIgnoresUnreadableEarlierResult() async throws {
    try await withFastCluster { test in
      _ = try await SingleFlight<String>("f", in: test.cluster).value { "text" }
      let value = try await SingleFlight<Int>("f", in: test.cluster).value { 1 }
      #expect(value == 1)
    }
  }

  @Test func singleFlightCostsConstantCallsWhenEveryComputationFails() async throws {
    try await withFastCluster { test in
      let counter = CallCounter()
      let flight = SingleFlight<Int>("f", in: try counter.client(of: test))
      let tasks = (0..<16).map { _ in
        Task {
          try await flight.value {
            try await test.sleep(0.1)
            throw ServiceError()
          }
        }
      }
      for task in tasks {
        let error = await task.failure
        #expect(error is ServiceError)
      }
      #expect(counter.count <= 8 * tasks.count)
    }
  }
}
