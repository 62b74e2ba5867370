public import RoostClient
import Synchronization

/// A job queue and worker pool that redelivers a job if its worker fails.
///
///     let mails = WorkQueue<Mail>("mails", capacity: 1000, maxAttempts: 5, in: cluster)
///     try await mails.run(workers: 8) { delivery in
///       try await send(delivery.job)
///       try await delivery.complete { $0.add(1, to: "sent") }
///     } onError: { failure in
///       print(failure.error)
///     }
///
/// **Guarantee:** A job stays queued until a worker finishes it while still holding it, or until it
/// becomes a dead letter because it has used up its attempts. Two workers never
/// process a job at the same time, provided that they stop when they are cancelled. A job is
/// redelivered when a crashed worker's session expires, or after a backoff if the worker throws.
/// Writes made through `Delivery.complete` take effect exactly once.
public struct WorkQueue<Job: Storable>: Sendable {
  /// A job that has been delivered to a worker.
  public struct Delivery: Sendable {
    /// The job to process.
    public let job: Job
    /// The attempt number, starting at 1.
    ///
    /// An attempt counts if the worker throws, crashes, or loses its session, but not if it throws
    /// because its task was cancelled.
    public let attempt: Int
    /// The grant for the job's lock.
    ///
    /// Writes fenced by this grant are rejected once the worker loses or finishes the job.
    public var grant: Grant { element.grant }

    fileprivate let store: QueueStore
    fileprivate let element: QueueStore.ClaimedElement
    fileprivate let completion = JobCompletion()

    /// Finishes the job in the same transaction as the writes that `body` makes.
    ///
    /// The transaction works like `Keyspace.atomically` in the keyspace that contains the queue.
    /// Once it has committed, the job isn't redelivered, even if the worker throws or crashes.
    /// Finishing the job counts as two operations toward the transaction size limit.
    ///
    /// - Parameters:
    ///   - timeout: The time limit for all attempts, or `nil` for the client's timeout.
    ///   - body: A closure that reads and writes keys. It may run more than once.
    /// - Returns: The result of `body`.
    /// - Throws: Any error thrown by `body`, or `RoostError`. The code `fenced` means that this
    ///   worker has lost or already finished the job.
    @discardableResult
    public func complete<Result>(
      timeout: Duration? = nil,
      _ body: (inout Transaction) async throws -> Result
    ) async throws -> Result {
      let result = try await store.space.atomically(timeout: timeout) { transaction in
        let result = try await body(&transaction)
        transaction.requireHeld(grant)
        transaction.perform(store.removal(of: element))
        return result
      }
      completion.isCommitted.store(true, ordering: .relaxed)
      return result
    }
  }

  /// An error that a worker pool has recovered from.
  public struct Failure: Sendable {
    /// The error thrown by the job, or a `RoostError`.
    public let error: any Error
    /// The job, or `nil` if it is unreadable or the error occurred between jobs.
    public let job: Job?
    /// The number of times that a worker has started the job, or 0 if there is no job.
    public let attempt: Int
    /// Whether the job has become a dead letter.
    public let isDeadLetter: Bool
  }

  /// The result of one claim.
  private enum Outcome<Value> {
    case finished(Value)
    /// The job was started and failed.
    case failed(Failure)
    /// The job was queued again or became a dead letter without being started.
    case skipped(Failure)
    /// The job was interrupted because its worker is shutting down.
    case stopped(any Error)
  }

  /// The number of times that an unreadable job is queued again, which takes about an hour.
  private static var maxSkips: Int { 80 }

  /// The maximum number of unfinished jobs, or `nil` for no limit.
  private let capacity: Int?
  /// The number of attempts after which a job becomes a dead letter, or `nil` for no limit.
  private let maxAttempts: Int?
  fileprivate let store: QueueStore

  /// Creates a handle to the named queue.
  ///
  /// The limits aren't stored: each producer applies its own `capacity`, and each worker its own
  /// `maxAttempts`. A worker that can't decode a job leaves it for a newer worker, which isn't an
  /// attempt. With `maxAttempts`, such a job becomes a dead letter after about an hour.
  ///
  /// - Parameters:
  ///   - name: The name of the queue.
  ///   - capacity: The maximum number of unfinished jobs, including those in progress.
  ///   - maxAttempts: The number of attempts after which a job becomes a dead letter.
  ///   - space: The keyspace in which to store the shared state.
  public init(_ name: Key, capacity: Int? = nil, maxAttempts: Int? = nil, in space: some Keyspace) {
    self.capacity = capacity
    self.maxAttempts = maxAttempts
    store = QueueStore("work-queue", name, in: space)
  }

  /// The jobs that are unreadable or have used up their attempts.
  public var deadLetters: DeadLetters<Job> { DeadLetters(store: store) }

  // MARK: Producing

  /// Appends a job to the queue, waiting while the queue is at its capacity.
  ///
  /// Waiting producers are served in FIFO order, but a new one that finds room adds its job ahead
  /// of them.
  ///
  /// - Parameter job: The job to add.
  /// - Throws: `RoostError` if a request fails.
  public func add(_ job: Job) async throws {
    try await store.space.waitInLine(store.path / "producers", isRepeatable: false) {
      try await tryToAdd(job)
    }
  }

  /// Appends a job unless the queue is at its capacity.
  ///
  /// - Parameter job: The job to add.
  /// - Returns: Whether the job was added.
  /// - Throws: `RoostError` if the request fails.
  public func addIfNotFull(_ job: Job) async throws -> Bool { try await tryToAdd(job) == nil }

  private func tryToAdd(_ job: Job) async throws -> RetryTrigger? {
    try requirePositive(capacity, "capacity")
    let jobs = Keys.prefix(store.livePrefix)
    var request = store.addition(of: job)
    if let capacity { request.require(.count(jobs, .less, capacity)) }
    let result = try await store.space.perform(request)
    return result.succeeded ? nil : .removal(jobs, after: result.revision)
  }

  /// Returns the number of unfinished jobs, including those in progress but not dead letters.
  public func count() async throws -> Int { try await store.count() }

  /// Waits until every job has finished or become a dead letter.
  public func waitUntilEmpty() async throws {
    try await store.space.waitUntilEmpty(.prefix(store.livePrefix))
  }

  // MARK: Consuming

  /// Processes jobs concurrently until the task is cancelled or the client is closed.
  ///
  /// The workers continue after failed jobs, outages, and the loss of the client's session. At most
  /// 4,096 jobs of one queue are in progress at a time, across all clients.
  ///
  /// - Parameters:
  ///   - workers: The number of concurrent workers.
  ///   - drainTimeout: The time that jobs in progress get to finish once the task is cancelled or
  ///     the client is closing. No new jobs are claimed in that time.
  ///   - work: A closure that processes a job, and is cancelled if the worker loses the job. If it
  ///     throws, the job is redelivered after 100 ms, doubling with each attempt up to 51 s.
  ///   - onError: A closure that receives each error that the workers recover from. The client's
  ///     event hook receives them too.
  /// - Throws: `CancellationError` when the task is cancelled, or a `RoostError` that retrying
  ///   can't fix, such as `closed`, or `permissionDenied` for the queue's own keys.
  public func run(
    workers: Int,
    drainTimeout: Duration = .zero,
    _ work: @escaping @Sendable (Delivery) async throws -> Void,
    onError: @escaping @Sendable (Failure) async -> Void = { _ in }
  ) async throws {
    try requirePositive(workers, "workers")
    try await withThrowingTaskGroup(of: Void.self) { group in
      for _ in 0..<workers {
        group.addTask { try await runWorker(drainTimeout: drainTimeout, work, onError: onError) }
      }
      // Workers end only by throwing, and the first error cancels the others.
      try await group.next()
    }
  }

  private func runWorker(
    drainTimeout: Duration,
    _ work: @Sendable (Delivery) async throws -> Void,
    onError: @Sendable (Failure) async -> Void
  ) async throws {
    func report(_ failure: Failure) async {
      let error = failure.error as? RoostError ?? RoostError(.jobFailed, "\(failure.error)")
      store.space.cluster.report(error, during: "job delivery")
      await onError(failure)
    }
    var backoff = Duration.milliseconds(100)
    while true {
      try Task.checkCancellation()
      do {
        switch try await process(claim(), drainTimeout: drainTimeout, work) {
        case .finished, .stopped: break
        case .failed(let failure), .skipped(let failure): await report(failure)
        }
        backoff = .milliseconds(100)
      } catch let error as RoostError where error.isTransient {
        await report(Failure(error: error, job: nil, attempt: 0, isDeadLetter: false))
        try await store.space.cluster.clock.sleep(for: backoff)
        backoff = min(backoff * 2, .seconds(2))
      }
    }
  }

  /// Waits for a job and processes it.
  ///
  /// - Parameter work: A closure that processes the job. If it throws, the job is redelivered.
  /// - Returns: The result of `work`.
  /// - Throws: Any error thrown by `work`, or `RoostError`. The code `lockLost` means that this
  ///   worker lost the job.
  @discardableResult
  public func next<Value>(_ work: (Delivery) async throws -> Value) async throws -> Value {
    // Report a cluster that can't be reached at all, instead of waiting for it.
    _ = try await store.space.cluster.openSession()
    while true {
      let element = try await store.space.retrying(while: \.isOutage) { try await claim() }
      switch try await process(element, work) {
      case .finished(let value): return value
      case .failed(let failure): throw failure.error
      case .stopped(let error): throw error
      case .skipped(let failure):
        guard let error = failure.error as? RoostError else { continue }
        store.space.cluster.report(error, during: "job delivery")
      }
    }
  }

  private func claim() async throws -> QueueStore.ClaimedElement {
    try requirePositive(maxAttempts, "maxAttempts")
    while true {
      if let element = try await store.claim(waits: true, countsDelivery: true) { return element }
    }
  }

  /// Runs or sets aside a claimed job, and throws only if the queue itself can't be updated.
  private func process<Value>(
    _ element: QueueStore.ClaimedElement,
    drainTimeout: Duration = .zero,
    _ work: (Delivery) async throws -> Value
  ) async throws -> Outcome<Value> {
    store.space.cluster.beginCleanup()
    defer { store.space.cluster.endCleanup() }
    let attempt = element.attempt
    let job: Job
    do { job = try element.entry.decoded(as: Job.self).value } catch {
      return .skipped(try await skip(element, after: error, attempts: attempt - 1))
    }
    guard attempt <= maxAttempts ?? .max else {
      let error = RoostError(.lockLost, "the job's worker crashed or lost its session")
      return .skipped(try await setAside(element, .workerLost, error, job, attempt: attempt - 1))
    }
    guard !Task.isCancelled, !store.space.cluster.isClosing else {
      try await store.requeue(element, attempts: attempt - 1)
      return .stopped(Task.isCancelled ? CancellationError() : store.space.cluster.closedError())
    }
    let delivery = Delivery(job: job, attempt: attempt, store: store, element: element)
    return try await deliver(delivery, drainTimeout: drainTimeout, to: work)
  }

  /// Runs a job, and then removes it or queues it again.
  private func deliver<Value>(
    _ delivery: Delivery,
    drainTimeout: Duration,
    to work: (Delivery) async throws -> Value
  ) async throws -> Outcome<Value> {
    let element = delivery.element
    let job = delivery.job
    let attempt = delivery.attempt
    // While the pool drains, its task is cancelled but the job's isn't.
    var wasCancelled = false
    let (result, interruption) = await store.space.runHolding(
      element.grant,
      drainTimeout: drainTimeout
    ) {
      defer { wasCancelled = Task.isCancelled }
      return try await work(delivery)
    }
    func failure(_ error: any Error) -> Outcome<Value> {
      .failed(Failure(error: error, job: job, attempt: attempt, isDeadLetter: false))
    }
    let isCommitted = delivery.completion.isCommitted.load(ordering: .relaxed)
    let isClosing = (interruption as? RoostError)?.code == .closed
    if let interruption, !isClosing, !isCommitted {
      await store.space.releaseEventually(element.grant)
      return failure(interruption)
    }
    do {
      switch result {
      case .success(let value):
        if !isCommitted { try await store.remove(element) }
        return .finished(value)
      case .failure(let error):
        let wasRefused = (error as? RoostError)?.code == .closed && store.space.cluster.isClosing
        guard isClosing || wasCancelled || wasRefused else {
          return isCommitted ? failure(error) : .failed(try await retry(delivery, after: error))
        }
        // Shutting a worker down isn't the job's fault.
        if !isCommitted { try await store.requeue(element, attempts: attempt - 1) }
        return .stopped(interruption ?? error)
      }
    } catch let error as RoostError where error.code == .fenced {
      return failure(RoostError.lockLost(.sessionEnded))
    }
  }

  /// Queues a job that threw an error again, or sets it aside if it has no attempts left.
  private func retry(_ delivery: Delivery, after error: any Error) async throws -> Failure {
    let element = delivery.element
    let attempt = delivery.attempt
    guard attempt < maxAttempts ?? .max else {
      return try await setAside(element, .failed, error, delivery.job, attempt: attempt)
    }
    try await store.requeue(element, attempts: attempt, failureCount: attempt)
    return Failure(error: error, job: delivery.job, attempt: attempt, isDeadLetter: false)
  }

  /// Queues a job that this worker can't decode again, or sets it aside if no worker has for long.
  ///
  /// Old workers fail fastest during a deployment, so they would otherwise use up the attempts.
  private func skip(
    _ element: QueueStore.ClaimedElement,
    after error: any Error,
    attempts: Int
  ) async throws -> Failure {
    let skips = element.name.skips + 1
    guard maxAttempts == nil || skips <= Self.maxSkips else {
      return try await setAside(element, .unreadable, error, nil, attempt: attempts)
    }
    try await store.requeue(element, attempts: attempts, skips: skips, failureCount: skips)
    return Failure(error: error, job: nil, attempt: attempts, isDeadLetter: false)
  }

  private func setAside(
    _ element: QueueStore.ClaimedElement,
    _ reason: DeadLetterReason,
    _ error: any Error,
    _ job: Job?,
    attempt: Int
  ) async throws -> Failure {
    var isDeadLetter = true
    do {
      try await store.setAside(element, reason, attempts: attempt, message: "\(error)")
    } catch let failure as RoostError where failure.code == .fenced {
      isDeadLetter = false
    }
    return Failure(error: error, job: job, attempt: attempt, isDeadLetter: isDeadLetter)
  }
}

extension Transaction {
  /// Adds a job to a queue when the transaction commits, regardless of the queue's capacity.
  ///
  /// - Parameters:
  ///   - job: The job to add.
  ///   - queue: A queue in any namespace of the transaction's cluster.
  ///   - delay: The cluster time that must pass after the commit before the job is delivered.
  public mutating func enqueue<Job>(
    _ job: Job,
    in queue: WorkQueue<Job>,
    after delay: Duration = .zero
  ) {
    if let bytes = encode(job) { perform(queue.store.addition(of: bytes, after: delay)) }
  }
}

/// Records whether a worker has finished its job with `Delivery.complete`.
private final class JobCompletion: Sendable {
  let isCommitted = Atomic(false)
}

/// Throws if a recipe's parameter is set and isn't positive.
func requirePositive(_ value: Int?, _ name: String) throws {
  guard let value, value <= 0 else { return }
  throw RoostError(.invalid, "\(name) must be positive, got \(value)")
}
