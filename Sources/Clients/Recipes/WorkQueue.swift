public import RoostClient

/// A job queue that redelivers a job if its worker fails.
///
///     try await mails.run(workers: 8) { delivery in try await send(delivery.job) }
///
/// **Guarantee:** Each job is processed at least once, and is removed only when a worker returns
/// while still holding it. Two workers never process a job at the same time, provided that they
/// stop when they are cancelled. A job is redelivered when a crashed worker's session expires, or
/// after a backoff if the worker throws.
public struct WorkQueue<Job: Storable>: Sendable {
  /// A job that has been delivered to a worker.
  public struct Delivery: Sendable {
    /// The job to process.
    public let job: Job
    /// The delivery attempt number, starting at 1.
    ///
    /// Use this to set aside jobs that fail repeatedly.
    public let attempt: Int
    /// The grant for the job's lock.
    ///
    /// Writes fenced by this grant are rejected once the worker loses the job.
    public let grant: Grant
  }

  private let space: Namespace

  /// Creates a handle to the named queue.
  ///
  /// - Parameters:
  ///   - name: The name of the queue.
  ///   - space: The keyspace in which to store the shared state.
  public init(_ name: Key, in space: some Keyspace) {
    self.space = space.namespace(.recipe("work-queue", name))
  }

  /// Appends a job to the queue.
  public func add(_ job: Job) async throws {
    let jobID = try await space.add(1, to: "last")
    try await space.put("jobs" / jobID, job)
  }

  /// Returns the number of unfinished jobs, including those in progress.
  public func count() async throws -> Int { try await space.count(.prefix("jobs/")) }

  /// Waits until all jobs have finished.
  public func waitUntilEmpty() async throws {
    var options = WatchOptions()
    options.withoutPuts = true
    let removals = try await space.watch(.prefix("jobs/"), as: Job.self, options: options)
      .makeAsyncIterator()
    var iterator = removals
    while try await count() > 0 { _ = try await iterator.next() }
  }

  /// Processes jobs concurrently until the task is cancelled.
  ///
  /// - Parameters:
  ///   - workers: The number of concurrent workers.
  ///   - work: A closure that processes a job. If it throws, the job is redelivered with a higher
  ///     ``Delivery/attempt``.
  /// - Throws: `CancellationError` when the task is cancelled.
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
              // Failed jobs have their own backoff, so sleep only after a failed request.
              if error is ClientError {
                try await space.clock.sleep(for: .milliseconds(100))
              }
            }
          }
        }
      }
      try await group.waitForAll()
    }
  }

  /// Waits for a job and processes it.
  ///
  /// - Parameters:
  ///   - isolation: The actor on which `work` runs, which defaults to the caller's.
  ///   - work: A closure that processes the job. If it throws, the job is redelivered.
  /// - Returns: The result of `work`.
  /// - Throws: Any error thrown by `work`, or `ClientError`. The code `lockLost` means that this
  ///   worker lost the job.
  @discardableResult
  public func next<Value: Sendable>(
    isolation: isolated (any Actor)? = #isolation,
    _ work: @escaping (Delivery) async throws -> Value
  ) async throws -> Value {
    while true {
      if let jobID = try await firstUnclaimedJob() {
        let lock = Lock.exclusive("jobs" / jobID)
        let result = try await space.withLockIfFree(lock, isolation: isolation) { grant in
          try await perform(jobID, under: grant, work)
        }
        // A `nil` result means that another worker locked or finished the job first.
        if let value = result.flatMap({ $0 }) { return value }
      } else {
        try await waitForJob()
      }
    }
  }

  private func perform<Value: Sendable>(
    _ jobID: UInt64,
    under grant: Grant,
    _ work: (Delivery) async throws -> Value
  ) async throws -> Value? {
    guard let job = try await space.get("jobs" / jobID, as: Job.self)?.value else { return nil }
    var claim = TransactionRequest()
    claim.add(1, to: "attempts" / jobID, under: grant)
    claim.put("claims" / jobID, true, expiration: .grant(grant))
    guard case .written(let writeResult) = try await space.perform(claim).steps.first,
      let attempt = writeResult.number.map({ Int($0) })
    else { return nil }
    let value: Value
    do {
      value = try await work(Delivery(job: job, attempt: attempt, grant: grant))
    } catch {
      try await backOff(jobID, after: attempt, under: grant)
      throw error
    }
    try await withoutCancellation {
      var cleanup = TransactionRequest()
      for key in ["jobs", "attempts", "claims"] as [Key] {
        cleanup.remove(key / jobID, under: grant)
      }
      try await space.perform(cleanup)
    }
    return value
  }

  /// Delays redelivery of a job, doubling the delay with each attempt.
  private func backOff(_ jobID: UInt64, after attempt: Int, under grant: Grant) async throws {
    let delay = Duration.milliseconds(100 << min(attempt - 1, 9))
    try await withoutCancellation {
      _ = try await space.put("claims" / jobID, true, expiration: .time(delay), under: grant)
    }
  }

  /// Returns the ID of the first unclaimed job, or `nil` if there is none.
  private func firstUnclaimedJob() async throws -> UInt64? {
    let claims = try await space.entries(.prefix("claims/"), as: Bool.self).all()
    let claimedIDs = Set(claims.map(\.key.number))
    for try await job in space.entries(.prefix("jobs/"), as: Job.self) {
      if !claimedIDs.contains(job.key.number) { return job.key.number }
    }
    return nil
  }

  /// Waits for an unclaimed job, holding a lock so that each job wakes just one worker.
  private func waitForJob() async throws {
    try await space.withLock("next") { _ in
      let changes = try await space.watch(as: [UInt8].self)
      if try await firstUnclaimedJob() != nil { return }
      for try await change in changes {
        let isNewJob = change.entry != nil && change.key.hasPrefix("jobs/")
        let isClaimReleased = change.entry == nil && change.key.hasPrefix("claims/")
        if isNewJob || isClaimReleased, try await firstUnclaimedJob() != nil { return }
      }
    }
  }
}
