public import RoostClient

/// Gives jobs to workers, and gives them to others if the workers die.
///
///     try await mails.run(workers: 8) { delivery in try await send(delivery.job) }
///
/// **Guarantee:** Each job is done at least once, and is removed once: when a worker has returned
/// while it still held the job. Two workers never have a job at the same time, as long as they
/// end when they are cancelled. The job of a dead worker comes back when its session ends, and
/// the job of one that threw comes back after a pause.
public struct WorkQueue<Job: Storable>: Sendable {
  /// A job in a worker's hands.
  public struct Delivery: Sendable {
    /// The job.
    public let job: Job
    /// 1 at the first time, more if earlier workers died or threw: after so many a worker may want to put the job aside.
    public let attempt: Int
    /// Guards the worker's writes: they are refused once another may have the job.
    public let grant: Grant
  }

  private let space: Namespace

  /// The queue of that name.
  public init(_ name: Key, in space: some Keyspace) {
    self.space = space.namespace(.recipe("work-queue", name))
  }

  /// Adds a job at the end.
  public func add(_ job: Job) async throws {
    let number = try await space.add(1, to: "last")
    try await space.put("jobs" / number, job)
  }

  /// How many jobs are not done.
  public func count() async throws -> Int { try await space.count(.prefix("jobs/")) }

  /// Waits until every job is done.
  public func waitUntilEmpty() async throws {
    var options = WatchOptions()
    options.withoutPuts = true
    let ends = try await space.watch(.prefix("jobs/"), as: Job.self, options).makeAsyncIterator()
    var iterator = ends
    while try await count() > 0 { _ = try await iterator.next() }
  }

  /// Runs so many workers until the task is cancelled.
  ///
  /// A job whose worker throws is given out again; `work` finds out by ``Delivery/attempt``.
  public func run(
    workers: Int,
    _ work: @escaping @Sendable (Delivery) async throws -> Void
  ) async throws {
    try await withThrowingTaskGroup(of: Void.self) { group in
      for _ in 0..<workers {
        group.addTask {
          while true {
            do {
              try await next(work)
            } catch {
              try Task.checkCancellation()
              // The job rests by itself; a cluster that can't be reached needs a pause.
              if let error = error as? ClientError, error.isTransient {
                try await Task.sleep(for: .milliseconds(100))
              }
            }
          }
        }
      }
      try await group.waitForAll()
    }
  }

  /// Waits for a job, and runs `work` with it.
  ///
  /// - Parameters:
  ///   - isolation: The caller's actor, on which `work` runs.
  ///   - work: Does the job.
  /// - Returns: What `work` returned.
  /// - Throws: What `work` threw, and then the job comes back; or `ClientError`, with the code `lockLost` if the job was taken from this worker.
  @discardableResult
  public func next<Value: Sendable>(
    isolation: isolated (any Actor)? = #isolation,
    _ work: @escaping (Delivery) async throws -> Value
  ) async throws -> Value {
    while true {
      if let number = try await firstFree() {
        let lock = Lock.exclusive("jobs" / number)
        let end = try await space.withLockIfFree(lock, isolation: isolation) { grant in
          try await perform(number, under: grant, work)
        }
        // Another was faster, or it was done a moment ago.
        if let value = end.flatMap({ $0 }) { return value }
      } else {
        try await waitForJob()
      }
    }
  }

  private func perform<Value: Sendable>(
    _ number: UInt64,
    under grant: Grant,
    _ work: (Delivery) async throws -> Value
  ) async throws -> Value? {
    guard let job = try await space.get("jobs" / number, as: Job.self)?.value else { return nil }
    var claim = TransactionRequest()
    claim.add(1, to: "attempts" / number, under: grant)
    claim.put("claims" / number, true, expiration: .grant(grant))
    guard case .written(let written) = try await space.perform(claim).steps.first,
      let attempt = written.number.map({ Int($0) })
    else { return nil }
    let value: Value
    do {
      value = try await work(Delivery(job: job, attempt: attempt, grant: grant))
    } catch {
      try await backOff(number, after: attempt, under: grant)
      throw error
    }
    try await withoutCancellation {
      var end = TransactionRequest()
      for key in ["jobs", "attempts", "claims"] as [Key] { end.remove(key / number, under: grant) }
      try await space.perform(end)
    }
    return value
  }

  /// Keeps a job from everybody for a while; twice as long after each attempt.
  private func backOff(_ number: UInt64, after attempt: Int, under grant: Grant) async throws {
    let pause = Duration.milliseconds(100 << min(attempt - 1, 9))
    try await withoutCancellation {
      _ = try await space.put("claims" / number, true, expiration: .time(pause), under: grant)
    }
  }

  /// The first job that nobody has.
  private func firstFree() async throws -> UInt64? {
    let claims = try await space.entries(.prefix("claims/"), as: Bool.self).all()
    let taken = Set(claims.map(\.key.number))
    for try await job in space.entries(.prefix("jobs/"), as: Job.self) {
      if !taken.contains(job.key.number) { return job.key.number }
    }
    return nil
  }

  /// Waits until there is a job that nobody has: of all who wait, one is woken by a job.
  private func waitForJob() async throws {
    try await space.withLock("next") { _ in
      let news = try await space.watch(as: [UInt8].self)
      if try await firstFree() != nil { return }
      for try await change in news {
        let isNewJob = change.entry != nil && change.key.hasPrefix("jobs/")
        let isFreeJob = change.entry == nil && change.key.hasPrefix("claims/")
        if isNewJob || isFreeJob, try await firstFree() != nil { return }
      }
    }
  }
}
