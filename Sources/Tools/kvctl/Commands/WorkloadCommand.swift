import RoostCLI
import RoostBase
import RoostClient
import RoostPlatform
import RoostReports
import RoostWire

/// Implements `kvctl debug workload`, the load generator for `./cluster.sh demo` and `chaos`.
///
/// It transfers money between accounts while the script injects faults, and verifies every
/// response.
enum WorkloadCommand {
  private static let clientCount = 8
  private static let workersPerClient = 6
  private static let convergenceTimeout = Duration.seconds(30)

  static let command = CLICommand(
    "debug workload DIR",
    help: """
      Generates load for './cluster.sh demo' and 'chaos'. Transfers money between 100
      accounts, reads them, and acquires a lock until DIR/stop exists.
      DIR/numbers reports transfers, retried transfers, maximum latency in
      microseconds, reads, and lock acquisitions. Exits with 4 if a write was lost or
      duplicated, or a read was stale.
      """,
    .remote(run)
  )

  private static func run(_ arguments: inout Arguments, _ target: Target) async throws -> Report {
    let directory = try arguments.next("DIR")
    let retryingTarget = target.with {
      $0.sessionLifetime = .seconds(10)
      $0.timeout = .seconds(60)
      $0.failsFast = false
    }
    return try await retryingTarget.run(reportsDelay: false) { cluster in
      let tracker = WorkloadTracker()
      try await TransferWorker.createAccounts(cluster)
      try await withThrowingTaskGroup(of: Void.self) { group in
        for client in 0..<clientCount {
          var configuration = retryingTarget.configuration
          configuration.label = "client-\(client)"
          configuration.hooks.call = { _ in
            { call in if call.sendCount > 1 { Task { await tracker.didRetry() } } }
          }
          let connection = try ClusterClient(configuration)
          for index in 0..<workersPerClient {
            let worker = client * workersPerClient + index
            let transferWorker = TransferWorker(
              cluster: connection,
              tracker: tracker,
              worker: worker
            )
            group.addTask { try await transferWorker.run() }
          }
        }
        group.addTask { try await reportProgress(tracker, directory) }
        // Unlike waitForAll(), this cancels the other tasks as soon as one fails.
        for try await _ in group {}
      }
      let report = try await check(tracker, cluster)
      // After a failed check, keep the keys for inspection.
      if report.exitCode == ExitCode.success {
        try await cluster.deleteRange(.prefix(TransferWorker.prefix / ""))
      }
      return report
    }
  }

  /// Writes statistics every 100 ms and stops the workload when the `stop` file appears.
  private static func reportProgress(_ tracker: WorkloadTracker, _ directory: String) async throws {
    while await !tracker.isFinished {
      let statistics = await tracker.statistics.map { "\($0)" }.joined(separator: " ")
      try WholeFile.write(Array((statistics + "\n").utf8), to: directory + "/numbers")
      try await Task.sleep(for: .milliseconds(100))
      let stop = try? WholeFile.read(Array((directory + "/stop").utf8), limit: 1)
      if stop != nil { await tracker.finish() }
    }
  }

  private static func check(
    _ tracker: WorkloadTracker,
    _ cluster: ClusterClient
  ) async throws -> Report {
    let violations = try await tracker.violations(in: cluster)
    let convergence = await awaitConvergence(of: cluster)
    var checks = violations.prefix(10).map { (passed: false, message: $0) }
    let statistics = await tracker.statistics
    if violations.isEmpty {
      let sum = HumanFormat.count(UInt64(TransferWorker.totalBalance))
      let reads = HumanFormat.count(statistics[3])
      checks = [
        (true, "No acknowledged transfers were lost or duplicated. Total balance: \(sum)."),
        (true, "\(reads) reads, none stale. The lock never had two holders."),
      ]
    }
    let latency = "No transfer took longer than \(HumanFormat.time(statistics[2] * 1000))."
    checks.append(
      (convergence != nil, "\(convergence ?? "The nodes did not converge"). \(latency)")
    )
    let items = checks.map { JSON.members(("passed", .bool($0)), ("message", .string($1))) }
    var report = Report(.members(("checks", .array(items))))
    report.lines = checks.map { passed, message in
      let symbol = passed ? Style.successSymbol : Problem.Severity.critical.symbol
      return "\(Style.standardOutput(passed ? .green : .red, symbol)) \(message)"
    }
    if !checks.allSatisfy(\.passed) { report.exitCode = ExitCode.checkFailed }
    return report
  }

  /// Waits for all nodes to reach the same applied index.
  ///
  /// Returns a success message, or `nil` if the nodes diverge or the wait times out.
  private static func awaitConvergence(of cluster: ClusterClient) async -> String? {
    let deadline = ContinuousClock.now + convergenceTimeout
    while ContinuousClock.now < deadline {
      if let status = await cluster.status().status, status.nodes.count == status.members.count {
        guard status.divergentNodes.isEmpty else { return nil }
        if Set(status.nodes.map(\.applied)).count == 1 {
          return "All \(HumanFormat.spelledOut(status.nodes.count)) nodes have the same state"
        }
      }
      try? await Task.sleep(for: .milliseconds(100))
    }
    return nil
  }
}

/// Records acknowledged operations and checks later responses against them.
actor WorkloadTracker {
  private(set) var isFinished = false
  private var transfers: UInt64 = 0
  private var retries: UInt64 = 0
  private var maxLatencyMicroseconds: UInt64 = 0
  private var reads: UInt64 = 0
  private var locks: UInt64 = 0
  /// For each worker, the number of acknowledged transfers and the number with an unknown outcome.
  private var transferCounts: [Int: (acknowledged: Int, unknown: Int)] = [:]
  /// The highest revision at which each account was read or written.
  private var latestRevisions: [Int: UInt64] = [:]
  private var holderToken: UInt64?
  private var recordedViolations: [String] = []

  var statistics: [UInt64] { [transfers, retries, maxLatencyMicroseconds, reads, locks] }

  func finish() { isFinished = true }
  func didRetry() { retries += 1 }

  func didTransfer(by worker: Int, _ accounts: [Int], revision: UInt64, in latency: Duration) {
    transfers += 1
    maxLatencyMicroseconds = max(maxLatencyMicroseconds, latency.wholeNanoseconds / 1000)
    transferCounts[worker, default: (0, 0)].acknowledged += 1
    for account in accounts {
      latestRevisions[account] = max(latestRevisions[account] ?? 0, revision)
    }
  }

  func recordUnknownOutcome(by worker: Int) { transferCounts[worker, default: (0, 0)].unknown += 1 }

  /// Returns the minimum revision that a linearizable read of `account` must observe if it starts
  /// now.
  func minimumRevision(of account: Int) -> UInt64 { latestRevisions[account] ?? 0 }

  func didRead(_ account: Int, revision: UInt64, atLeast minimumRevision: UInt64) {
    reads += 1
    if revision < minimumRevision {
      recordedViolations.append(
        """
        Stale read of account \(account): got revision \(revision), expected at least \
        \(minimumRevision).
        """
      )
    }
    latestRevisions[account] = max(latestRevisions[account] ?? 0, revision)
  }

  func didEnter(_ token: UInt64) {
    locks += 1
    if let holderToken {
      recordedViolations.append(
        "The lock had two holders, with fencing tokens \(holderToken) and \(token)."
      )
    }
    holderToken = token
  }

  func didLeave(_ token: UInt64) { if holderToken == token { holderToken = nil } }

  /// Verifies the final cluster state and returns all violations found during the run.
  func violations(in cluster: ClusterClient) async throws -> [String] {
    var violations = recordedViolations
    var sum = 0
    for account in 0..<TransferWorker.accountCount {
      sum += try await cluster.get(TransferWorker.key(of: account), as: Int.self)?.value ?? 0
    }
    if sum != TransferWorker.totalBalance {
      violations.append("Total balance is \(sum), expected \(TransferWorker.totalBalance).")
    }
    for (worker, counts) in transferCounts.sorted(by: { $0.key < $1.key }) {
      let stored =
        try await cluster.get(TransferWorker.counter(of: worker), as: Int.self)?.value ?? 0
      if stored < counts.acknowledged {
        violations.append(
          "\(counts.acknowledged - stored) acknowledged transfers by worker \(worker) were lost."
        )
      } else if stored > counts.acknowledged + counts.unknown {
        violations.append(
          "\(stored - counts.acknowledged) transfers by worker \(worker) ran twice."
        )
      }
    }
    return violations
  }
}

/// A worker that transfers money, reads balances, and acquires the lock.
struct TransferWorker: Sendable {
  static let accountCount = 100
  static let totalBalance = 100_000
  /// A prefix unique to this process, so that concurrent runs can't affect each other's checks.
  static let prefix = "demo" / Key(String(UInt64.random(in: 0 ... .max), radix: 36))

  let cluster: ClusterClient
  let tracker: WorkloadTracker
  let worker: Int

  static func key(of account: Int) -> Key { prefix / "accounts" / account }
  static func counter(of worker: Int) -> Key { prefix / "transfers" / worker }

  /// Creates all accounts with equal balances.
  static func createAccounts(_ cluster: ClusterClient) async throws {
    var request = TransactionRequest()
    for account in 0..<accountCount { request.put(key(of: account), totalBalance / accountCount) }
    try await cluster.perform(request)
  }

  func run() async throws {
    var round = worker
    while await !tracker.isFinished {
      round += 1
      switch round % 8 {
      case 0 where worker.isMultiple(of: 16): try await runCriticalSection()
      case 1, 3, 5: try await read(Int.random(in: 0..<Self.accountCount))
      default: try await transfer()
      }
    }
  }

  private func transfer() async throws {
    let from = Int.random(in: 0..<Self.accountCount)
    let to = (from + Int.random(in: 1..<Self.accountCount)) % Self.accountCount
    let amount = Int.random(in: 1...10)
    var request = TransactionRequest()
    request.add(-amount, to: Self.key(of: from))
    request.add(amount, to: Self.key(of: to))
    request.add(1, to: Self.counter(of: worker))
    let start = ContinuousClock.now
    do {
      let result = try await cluster.perform(request)
      let latency = ContinuousClock.now - start
      await tracker.didTransfer(
        by: worker,
        [from, to],
        revision: result.revision.rawValue,
        in: latency
      )
    } catch let error as RoostError where error.isTransient {
      if error.mayHaveHappened { try await resolveOutcome(error, [from, to], since: start) }
    }
  }

  /// Resolves a transfer whose outcome is unknown.
  ///
  /// If the transfer hasn't executed, the outcome query aborts it so that it can't execute later.
  private func resolveOutcome(
    _ error: RoostError,
    _ accounts: [Int],
    since start: ContinuousClock.Instant
  ) async throws {
    guard let request = error.request else { return await tracker.recordUnknownOutcome(by: worker) }
    while true {
      do {
        switch try await cluster.outcome(of: request) {
        case .executed:
          let latency = ContinuousClock.now - start
          await tracker.didTransfer(by: worker, accounts, revision: 0, in: latency)
        case .forgotten: await tracker.recordUnknownOutcome(by: worker)
        case .refused, .aborted, .waiting: break
        }
        return
      } catch let error as RoostError where error.isTransient {
        try await Task.sleep(for: .milliseconds(100))
      }
    }
  }

  private func read(_ account: Int) async throws {
    let minimumRevision = await tracker.minimumRevision(of: account)
    do {
      guard let entry = try await cluster.get(Self.key(of: account), as: Int.self) else { return }
      await tracker.didRead(account, revision: entry.modified.rawValue, atLeast: minimumRevision)
    } catch let error as RoostError where error.isTransient {}
  }

  private func runCriticalSection() async throws {
    let tracker = tracker
    do {
      try await cluster.withLock("demo/lock", timeout: .seconds(2)) { grant in
        await tracker.didEnter(grant.token.rawValue)
        try? await Task.sleep(for: .milliseconds(20))
        await tracker.didLeave(grant.token.rawValue)
      }
    } catch let error as RoostError
      where error.isTransient || [.lockBusy, .lockLost].contains(error.code)
    {}
  }
}
