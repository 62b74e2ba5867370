import RoostRecipes
import ClusterSupport
import TestSupport
import Testing

/// Runs a few recipes against real servers, in addition to the virtual ones of `TestingTests`.
@Suite(.realTime, .hangTimeout) struct RecipeTests {
  private struct JobError: Error {}

  // Invariants: R1.
  @Test func electionHasSingleWinnerDuringRaftLeaderCrashes() async throws {
    let servers = try Servers(3)
    defer { servers.shutDown() }
    let clients = try servers.clients(4)
    let tracker = ConcurrencyTracker()
    let terms = ConcurrentList<String>()
    let observations = AtomicCounter()
    let observer = Task {
      var observedLeaders: [String] = []
      for try await leader in Election<String>("e", in: clients[0]).leaders {
        observations.increment()
        if let leader { observedLeaders.append(leader.value) }
        if observedLeaders.count == 12 { break }
      }
      return observedLeaders
    }
    // The observer would miss terms that end before its watch starts.
    try await eventually { observations.count > 0 }
    try await servers.withLeaderCrashes {
      try await withThrowingTaskGroup(of: Void.self) { group in
        for (index, client) in clients.enumerated() {
          group.addTask {
            let election = Election<String>("e", in: client)
            for term in 0..<3 {
              try await election.lead(as: "\(index).\(term)") { grant in
                try await tracker.track {
                  terms.append("\(index).\(term)")
                  try await client.put("leader", index, under: grant)
                  try await Task.sleep(for: .milliseconds(50))
                }
              }
            }
          }
        }
        try await group.waitForAll()
      }
    }
    #expect(tracker.peak == 1 && tracker.total >= 12)
    #expect(try await Set(observer.value) == Set(terms.elements))
    #expect(try await Election<String>("e", in: clients[0]).leader() == nil)
  }

  // Invariants: R6.
  @Test(.slow) func workQueueCompletesJobsDespiteWorkerAndLeaderCrashes() async throws {
    let count = scaled(16, full: 60)
    let servers = try Servers(3)
    defer { servers.shutDown() }
    let clients = try servers.clients(4)
    let startedJobs = ConcurrentList<Int>()
    let queue = WorkQueue<Int>("jobs", in: clients[0])
    let workers = clients.dropFirst().map { client in
      Task {
        try await WorkQueue<Int>("jobs", in: client).run(workers: 3) { delivery in
          startedJobs.append(delivery.job)
          // Some jobs fail on their first run. That can be a later attempt, because a worker may
          // exit between claiming a job and running it.
          let runCount = startedJobs.elements.count { $0 == delivery.job }
          if delivery.job % 7 == 0, runCount == 1 { throw JobError() }
          try await Task.sleep(for: .milliseconds(20))
          // Record the completion only if this worker still holds the job.
          try await client.atomically { transaction in
            transaction.requireHeld(delivery.grant)
            transaction.add(1, to: "done" / delivery.job)
          }
        }
      }
    }
    try await servers.withLeaderCrashes {
      for index in 0..<count {
        try await queue.add(index)
        // Simulate a worker process exiting with jobs in progress.
        if index == count / 2 { await clients[1].close() }
      }
      try await queue.waitUntilEmpty()
    }
    let completedJobs = try await clients[0].entries(.prefix("done/"), as: Int.self).all()
    #expect(completedJobs.count == count)
    #expect(startedJobs.elements.count { $0 == 7 } >= 2)
    for worker in workers { worker.cancel() }
    #expect(
      try await clients[0].count(.prefix("_roost/work-queue/jobs/")) == 0,
      "no keys should remain"
    )
  }

  // Invariants: R7.
  @Test(.slow) func counterAndMapUpdatesSurviveLeaderCrashes() async throws {
    let count = scaled(10, full: 40)
    let servers = try Servers(3)
    defer { servers.shutDown() }
    let clients = try servers.clients(3)
    try await servers.withLeaderCrashes {
      try await withThrowingTaskGroup(of: Void.self) { group in
        for client in clients {
          group.addTask {
            for _ in 0..<count {
              try await SharedCounter("n", in: client).add()
              try await SharedMap<[Int]>("m", in: client).update("list") { $0 = ($0 ?? []) + [1] }
            }
          }
        }
        try await group.waitForAll()
      }
    }
    let counter = SharedCounter("n", in: clients[0])
    #expect(try await counter.value() == 3 * count)
    #expect(try await counter.change(from: 3 * count, to: 5))
    #expect(try await !counter.change(from: 3 * count, to: 6))
    let map = SharedMap<[Int]>("m", in: clients[0])
    #expect(try await map.get("list")?.count == 3 * count)
    try await map.update("list") { $0 = nil }
    #expect(try await map.count() == 0)
  }
}
