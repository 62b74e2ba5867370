import RoostCLI
import RoostBase
import RoostClient
import RoostPlatform
import RoostReports
import RoostWire

/// Implements `kvctl workload`, for `./cluster.sh demo` and `chaos`: money moves between accounts while somebody breaks the cluster, and
/// every answer is checked.
enum WorkloadCommand {
  private static let clientCount = 8
  private static let workersPerClient = 6
  private static let settling = Duration.seconds(30)

  static let command = CLICommand(
    name: "workload",
    summary: "",
    help: """
      usage: kvctl workload FOLDER

      Generates load for './cluster.sh demo' and 'chaos'. Transfers money between 100
      accounts, reads them, and acquires a lock until FOLDER/stop exists.
      FOLDER/numbers reports transfers, retried transfers, maximum latency in
      microseconds, reads, and lock acquisitions. Exits with 4 if a write was lost or
      duplicated, or a read was stale.
      """,
    run: run
  )

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let target = try Target(&arguments, sessionLifetime: .seconds(10))
    let folder = try arguments.next("FOLDER")
    try arguments.finish()
    let patient = target.with {
      $0.timeout = .seconds(60)
      $0.failsFast = false
    }
    return await patient.run(isShort: false) { (cluster) async throws in
      let ledger = WorkloadTracker()
      try await TransferWorker.open(cluster)
      try await withThrowingTaskGroup(of: Void.self) { group in
        for client in 0..<clientCount {
          var configuration = patient.configuration
          configuration.label = "client-\(client)"
          configuration.hooks.call = { _ in
            { end in if end.sendCount > 1 { Task { await ledger.didRetry() } } }
          }
          let own = try Cluster(configuration)
          for number in 0..<workersPerClient {
            let worker = client * workersPerClient + number
            let transfers = TransferWorker(own, ledger, worker: worker)
            group.addTask { try await transfers.run() }
          }
        }
        group.addTask { try await report(ledger, folder) }
        // Unlike waitForAll(), this cancels the other tasks as soon as one fails.
        for try await _ in group {}
      }
      let code = try await check(ledger, cluster)
      // After a failed check, keep the keys for inspection.
      if code == ExitCode.success {
        try await cluster.deleteRange(.prefix(TransferWorker.prefix / ""))
      }
      return code
    }
  }

  /// Says how far it is, and ends the work once that is wanted.
  private static func report(_ ledger: WorkloadTracker, _ folder: String) async throws {
    while await !ledger.isFinished {
      let numbers = await ledger.numbers.map { "\($0)" }.joined(separator: " ")
      try WholeFile.write(Array((numbers + "\n").utf8), to: folder + "/numbers")
      try await Task.sleep(for: .milliseconds(100))
      let stop = try? WholeFile.read(Array((folder + "/stop").utf8), limit: 1)
      if stop != nil { await ledger.end() }
    }
  }

  private static func check(_ ledger: WorkloadTracker, _ cluster: Cluster) async throws -> Int32 {
    let faults = try await ledger.faults(in: cluster)
    let agreement = await agreement(of: cluster)
    let style = Style.standardOutput
    func printCheck(_ isFine: Bool, _ text: String) {
      let level = isFine ? ClusterVerdict.Level.fine : .failed
      Output.line("\(style(level.color, level.mark)) \(text)")
    }
    for fault in faults.prefix(10) { printCheck(false, fault) }
    let numbers = await ledger.numbers
    if faults.isEmpty {
      let sum = HumanFormat.count(UInt64(TransferWorker.total))
      printCheck(true, "Every acknowledged transfer is there, and none ran twice. Sum: \(sum).")
      printCheck(
        true,
        "\(HumanFormat.count(numbers[3])) reads, and none was old. The lock never had two holders."
      )
    }
    let longest = HumanFormat.time(numbers[2] * 1000)
    printCheck(
      agreement != nil,
      "\(agreement ?? "The nodes do not hold the same."). No transfer took longer than \(longest)."
    )
    return faults.isEmpty && agreement != nil ? ExitCode.success : ExitCode.no
  }

  /// Waits until all nodes have applied the same, and says so; nil if they never hold the same.
  private static func agreement(of cluster: Cluster) async -> String? {
    let end = ContinuousClock.now + settling
    while ContinuousClock.now < end {
      if let status = await cluster.status().status, status.nodes.count == status.members.count {
        guard status.divergentNodes.isEmpty else { return nil }
        if Set(status.nodes.map(\.applied)).count == 1 {
          return "All \(HumanFormat.spelledOut(status.nodes.count)) nodes hold the same"
        }
      }
      try? await Task.sleep(for: .milliseconds(100))
    }
    return nil
  }
}

/// What the cluster has acknowledged, and what that demands of its later answers.
actor WorkloadTracker {
  private(set) var isFinished = false
  private var transfers: UInt64 = 0
  private var retries: UInt64 = 0
  private var longest: UInt64 = 0
  private var reads: UInt64 = 0
  private var locks: UInt64 = 0
  /// By worker: transfers that were acknowledged, and those of which nobody knows.
  private var done: [Int: (sure: Int, unknown: Int)] = [:]
  /// The newest revision in which each account was seen or written.
  private var seen: [Int: UInt64] = [:]
  private var holder: UInt64?
  private var found: [String] = []

  var numbers: [UInt64] { [transfers, retries, longest, reads, locks] }

  func end() { isFinished = true }
  func didRetry() { retries += 1 }

  func didTransfer(by worker: Int, _ accounts: [Int], revision: UInt64, in time: Duration) {
    transfers += 1
    longest = max(longest, time.wholeNanoseconds / 1000)
    done[worker, default: (0, 0)].sure += 1
    for account in accounts { seen[account] = max(seen[account] ?? 0, revision) }
  }

  func mayHaveTransferred(by worker: Int) { done[worker, default: (0, 0)].unknown += 1 }

  /// What a read of an account that begins now must show at least.
  func newest(of account: Int) -> UInt64 { seen[account] ?? 0 }

  func didRead(_ account: Int, revision: UInt64, atLeast newest: UInt64) {
    reads += 1
    if revision < newest {
      found.append(
        "A read was old: account \(account) had revision \(newest), and it said \(revision)."
      )
    }
    seen[account] = max(seen[account] ?? 0, revision)
  }

  func didEnter(_ token: UInt64) {
    locks += 1
    if let holder {
      found.append("The lock had two holders, with the tokens \(holder) and \(token).")
    }
    holder = token
  }

  func didLeave(_ token: UInt64) { if holder == token { holder = nil } }

  /// What is wrong with what the cluster has in the end.
  func faults(in cluster: Cluster) async throws -> [String] {
    var faults = found
    var sum = 0
    for account in 0..<TransferWorker.accountCount {
      sum += try await cluster.get(TransferWorker.key(of: account), as: Int.self)?.value ?? 0
    }
    if sum != TransferWorker.total {
      faults.append("The sum is \(sum), not \(TransferWorker.total).")
    }
    for (worker, counts) in done.sorted(by: { $0.key < $1.key }) {
      let stored =
        try await cluster.get(TransferWorker.counter(of: worker), as: Int.self)?.value ?? 0
      if stored < counts.sure {
        faults.append(
          "\(counts.sure - stored) acknowledged transfers of client \(worker) are lost."
        )
      } else if stored > counts.sure + counts.unknown {
        faults.append("\(stored - counts.sure) transfers of client \(worker) ran twice.")
      }
    }
    return faults
  }
}

/// One worker that moves money, reads, and takes the lock.
struct TransferWorker: Sendable {
  static let accountCount = 100
  static let total = 100_000
  /// A prefix unique to this process, so that concurrent runs can't affect each other's checks.
  static let prefix = "demo" / Key(String(UInt64.random(in: 0 ... .max), radix: 36))

  private let cluster: Cluster
  private let ledger: WorkloadTracker
  private let worker: Int

  init(_ cluster: Cluster, _ ledger: WorkloadTracker, worker: Int) {
    self.cluster = cluster
    self.ledger = ledger
    self.worker = worker
  }

  static func key(of account: Int) -> Key { prefix / "accounts" / account }
  static func counter(of worker: Int) -> Key { prefix / "transfers" / worker }

  /// Gives every account its money.
  static func open(_ cluster: Cluster) async throws {
    var request = TransactionRequest()
    for account in 0..<accountCount { request.put(key(of: account), total / accountCount) }
    try await cluster.perform(request)
  }

  func run() async throws {
    var round = worker
    while await !ledger.isFinished {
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
      let time = ContinuousClock.now - start
      await ledger.didTransfer(by: worker, [from, to], revision: result.revision, in: time)
    } catch let error as ClientError where error.isTransient {
      if error.mayHaveHappened { try await settle(error, [from, to], since: start) }
    }
  }

  /// Finds out what became of a transfer that got no answer; the question itself keeps it from happening later.
  private func settle(
    _ error: ClientError,
    _ accounts: [Int],
    since start: ContinuousClock.Instant
  ) async throws {
    guard let request = error.request else { return await ledger.mayHaveTransferred(by: worker) }
    while true {
      do {
        switch try await cluster.outcome(of: request) {
        case .executed:
          let time = ContinuousClock.now - start
          await ledger.didTransfer(by: worker, accounts, revision: 0, in: time)
        case .forgotten: await ledger.mayHaveTransferred(by: worker)
        case .refused, .aborted, .waiting: break
        }
        return
      } catch let error as ClientError where error.isTransient {
        try await Task.sleep(for: .milliseconds(100))
      }
    }
  }

  private func read(_ account: Int) async throws {
    let newest = await ledger.newest(of: account)
    do {
      guard let found = try await cluster.get(Self.key(of: account), as: Int.self) else { return }
      await ledger.didRead(account, revision: found.modified, atLeast: newest)
    } catch let error as ClientError where error.isTransient {}
  }

  private func runCriticalSection() async throws {
    let ledger = ledger
    do {
      try await cluster.withLock("demo/lock", timeout: .seconds(2)) { grant in
        await ledger.didEnter(grant.token)
        try? await Task.sleep(for: .milliseconds(20))
        await ledger.didLeave(grant.token)
      }
    } catch let error as ClientError
      where error.isTransient || [.lockBusy, .lockLost].contains(error.code)
    {}
  }
}
