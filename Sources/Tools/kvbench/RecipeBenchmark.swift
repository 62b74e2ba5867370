import RoostRecipes
import Synchronization

/// Measures the calls and throughput of `WorkQueue`, and the cost of `MajorityLock`.
///
/// The results are counts and ratios within one run, so they depend little on the machine.
struct RecipeBenchmark {
  private struct QueueResult {
    let callsPerJob: Double
    let jobsPerSecond: Double
  }

  private final class CallCounter: Sendable {
    let count = Atomic(0)
  }

  private static let workerCounts = [1, 8, 32]
  private static let lockRounds = 200

  /// The client endpoints of each of three independent clusters.
  private let endpoints: [[String]]

  /// Starts three local clusters with the given workload options and runs the benchmark.
  static func run(_ commandLine: [String]) async throws {
    let options = try LoadOptions(.put, parsing: commandLine)
    var clusters: [LocalCluster] = []
    defer { for cluster in clusters { cluster.shutDown() } }
    for _ in 0..<3 { clusters.append(try LocalCluster(options)) }
    let benchmark = RecipeBenchmark(endpoints: clusters.map { $0.addresses.map { "\($0)" } })
    try await benchmark.measureQueues()
    try await benchmark.measureLocks()
  }

  private func client(of cluster: Int, counting calls: CallCounter? = nil) async throws -> Cluster {
    var configuration = ClientConfiguration(endpoints: endpoints[cluster])
    // The nodes may still be starting.
    configuration.failsFast = false
    configuration.timeout = .seconds(30)
    configuration.quorumTimeout = .seconds(30)
    configuration.hooks.call = { _ in
      calls?.count.add(1, ordering: .relaxed)
      return { _ in }
    }
    let client = try Cluster(configuration)
    try await client.put("warm-up", true)
    calls?.count.store(0, ordering: .relaxed)
    return client
  }

  private func measureQueues() async throws {
    let table = Table(["ms per job", "workers", "calls per job", "jobs per second", "vs 1 worker"])
    for milliseconds in [0, 5] {
      var baseline: Double?
      for workers in Self.workerCounts {
        let result = try await drain(workers: workers, jobDuration: .milliseconds(milliseconds))
        let ratio = result.jobsPerSecond / (baseline ?? result.jobsPerSecond)
        baseline = baseline ?? result.jobsPerSecond
        let cells = [result.callsPerJob, result.jobsPerSecond, ratio].map(Self.format)
        table.row(["\(milliseconds)", "\(workers)"] + cells)
      }
    }
  }

  /// Fills a queue and measures the workers that drain it, excluding the producer's calls.
  private func drain(workers: Int, jobDuration: Duration) async throws -> QueueResult {
    let calls = CallCounter()
    let (producer, consumer) = (try await client(of: 0), try await client(of: 0, counting: calls))
    let name = Key("jobs \(workers) \(jobDuration)")
    let queue = WorkQueue<Int>(name, in: producer)
    let jobCount = 100 + 100 * workers
    try await withThrowingTaskGroup(of: Void.self) { group in
      for _ in 0..<100 {
        group.addTask { for job in 0..<jobCount / 100 { try await queue.add(job) } }
      }
      try await group.waitForAll()
    }
    let elapsed = try await ContinuousClock().measure {
      try await withThrowingTaskGroup(of: Void.self) { group in
        group.addTask { try await queue.waitUntilEmpty() }
        group.addTask {
          try await WorkQueue<Int>(name, in: consumer).run(workers: workers) { _ in
            if jobDuration > .zero { try await Task.sleep(for: jobDuration) }
          }
        }
        try await group.next()
        group.cancelAll()
      }
    }
    let callCount = calls.count.load(ordering: .relaxed)
    for client in [producer, consumer] { await client.close() }
    return QueueResult(
      callsPerJob: Double(callCount) / Double(jobCount),
      jobsPerSecond: Double(jobCount) / (elapsed / .seconds(1))
    )
  }

  /// Alternates between the locks, so that a slowdown of the machine affects both.
  private func measureLocks() async throws {
    var clients: [Cluster] = []
    for cluster in endpoints.indices { clients.append(try await client(of: cluster)) }
    let majorityLock = MajorityLock("majority", on: clients)
    let clock = ContinuousClock()
    var (plain, majority) = (Duration.zero, Duration.zero)
    for _ in 0..<Self.lockRounds {
      plain += try await clock.measure { try await clients[0].withLock("plain") { _ in } }
      majority += try await clock.measure { try await majorityLock.withLock { _ in } }
    }
    for client in clients { await client.close() }
    print("")
    let table = Table(["plain lock ms", "MajorityLock ms", "ratio"])
    let times = [plain, majority].map { $0 / Self.lockRounds / .milliseconds(1) }
    table.row((times + [majority / plain]).map(Self.format))
  }

  private static func format(_ number: Double) -> String { "\((number * 100).rounded() / 100)" }
}
