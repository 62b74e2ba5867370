import RoostBase
import RoostCodec
import RoostWire

/// The queue for one hot key, which runs many clients' commands as one batch.
///
/// The clients' commands form a single pipeline: each runs on the result of the one before, they
/// commit in one transaction that is conditional on everything they read, and each succeeds or
/// fails independently. A client gets its replies only after the commit.
///
/// Commands that list keys are slow to retry and may never win. Only the worker for a wildcard runs
/// them, and only until they have to go to the back of the line.
struct RedisWorker: ConnectionCodec {
  /// The commands that a client has handed over.
  ///
  /// The client's connection accounts for their memory until it closes.
  struct Job: Sendable {
    let address: UInt64
    let commands: [RedisCommand]
    let session: RedisSession
    let deadline: Instant
  }

  enum Request: Sendable {
    case run(Job)
    /// Drops the job of a client that has disconnected, unless it is already running.
    case cancel(address: UInt64)
  }

  enum Response: Sendable {
    /// The outcome of at least one of the job's commands.
    case completed(RedisBatch.Outcome)
    /// The job lists keys and had no effect. The client must retry by itself until the given time.
    case declined(until: Instant)
    /// The worker has stopped, and the client must retry unless the outcome is unknown.
    case stopped(isOutcomeUnknown: Bool)
  }

  /// The commands that a worker can't run, because they affect the client's connection.
  static let connectionCommands: Set<String> = [
    "AUTH", "HELLO", "QUIT", "RESET", "CLIENT", "SENTINEL",
    "SUBSCRIBE", "PSUBSCRIBE", "UNSUBSCRIBE", "PUNSUBSCRIBE",
  ]

  private static let maxBatchCommands = 256
  private static let maxBatchBytes = 1 << 20
  /// The time by which sharing a batch with older jobs can shorten a job's retries.
  private static let maxDeadlineSpread = Duration.seconds(1)
  /// The time to wait for another job before stopping.
  private static let idleTimeout = Duration.milliseconds(50)
  /// The interval at which a waiting batch checks the reservations ahead of it.
  private static let pollInterval = Duration.milliseconds(1)
  /// The number of conflicts after which a batch goes to the back of the line.
  ///
  /// A batch that keeps losing to clients of other protocols must not block the keys' other users.
  private static let maxConflictsBeforeRequeue = 4
  /// The time until a declined job may return, as a multiple of the time that it took.
  private static let declinedTimeFactor = 16

  private let queue: WorkerDirectory.Queue
  private var reservation: KeyReservation
  /// The first jobs in line, which are enough for a batch.
  private var waitingJobs: [Job] = []
  /// The other jobs by address, so that no step has to move or search all of them.
  private var backlog: [UInt64: Job] = [:]
  private var backlogOrder = ReleasingQueue<UInt64>()
  /// The jobs in `batch`, in order.
  private var runningJobs: [Job] = []
  private var cancelledAddresses: Set<UInt64> = []
  /// The size of the running jobs whose clients have disconnected.
  private var orphanedByteCount = 0
  private var batch: RedisBatch?
  private var batchStart = Instant.distantFuture
  /// The number of commands for the next batch, which shrinks when a batch is cut short.
  private var batchSize = maxBatchCommands
  private var nextCorrelationID: UInt64 = 1
  /// The batch's conflict count when it last went to the back of the line.
  private var earlierConflictCount = 0
  /// The number of completed jobs that haven't been charged to the user's rate limit.
  private var unchargedCount = 0
  /// The time to stop if there is no batch, or to check the reservations if the batch is waiting.
  private var timer = Instant.distantFuture

  init(_ queue: WorkerDirectory.Queue, reservation: KeyReservation) {
    self.queue = queue
    self.reservation = reservation
  }

  var nextDeadline: Instant { min(timer, batch?.nextDeadline ?? .distantFuture) }
  var hasPendingWork: Bool { batch?.isRunnable ?? !waitingJobs.isEmpty }
  var heldByteCount: Int { (batch?.heldByteCount ?? 0) + orphanedByteCount }
  /// The size of a suspended script and the queues, whose commands their connections pay for.
  var retainedByteCount: Int {
    let jobCount = waitingJobs.capacity + backlog.capacity + 2 * runningJobs.capacity
    return (batch?.retainedByteCount ?? 0) + jobCount * MemoryLayout<Job>.stride
  }

  // MARK: Running jobs

  private mutating func advance(_ context: inout CodecContext, _ output: inout CodecOutput) {
    while hasPendingWork, !context.budget.isExhausted {
      if batch == nil, let first = waitingJobs.first {
        batch = RedisBatch(sharedUntil: first.deadline, firstCorrelationID: nextCorrelationID)
        timer = .distantFuture
        earlierConflictCount = 0
        batchStart = context.now
      }
      if batch?.acceptsClients == true { addWaitingJobs(&context.budget) }
      guard let session = runningJobs.first?.session else { preconditionFailure("empty batch") }
      let wasRequeued = batch?.conflictCount ?? 0 >= Self.maxConflictsBeforeRequeue
      batch?.allowsListing = queue.key.isWildcard && !wasRequeued
      if let outcome = batch?.advance(from: session, &context, &output, reservation: reservation) {
        finishBatch(outcome, &context, &output)
      } else if batch?.isDeclined == true {
        let elapsed = Duration.nanoseconds(context.now.nanoseconds(since: batchStart))
        let time = context.now.advanced(by: elapsed * Self.declinedTimeFactor)
        let address = runningJobs[0].address
        output.messages.append(
          CodecMessage(Response.declined(until: time), to: .connection(address))
        )
        endBatch(answeredCount: 1, &context, &output)
      }
    }
    if unchargedCount > 0,
      let index = output.requests.firstIndex(where: { $0.credential != .owner })
    {
      output.requests[index].combinedCount = unchargedCount
      unchargedCount = 0
    }
    if let count = batch?.conflictCount,
      count - earlierConflictCount >= Self.maxConflictsBeforeRequeue
    {
      earlierConflictCount = count
      reservation.release(&output)
    }
    if let keys = batch?.contendedKeys {
      reservation.hold([queue.key] + keys, now: context.now, &output)
    }
    guard timer == .distantFuture else { return }
    if batch?.isWaitingInLine == true {
      timer = context.now.advanced(by: Self.pollInterval)
    } else if batch == nil {
      timer = context.now.advanced(by: Self.idleTimeout)
    }
  }

  private mutating func addWaitingJobs(_ budget: inout WorkBudget) {
    var commandCount = runningJobs.reduce(0) { $0 + $1.commands.count }
    var byteCount = runningJobs.reduce(0) { $0 + $1.byteCount }
    let previousCount = runningJobs.count
    for job in waitingJobs {
      if let first = runningJobs.first {
        guard commandCount < batchSize, byteCount < Self.maxBatchBytes,
          job.deadline <= first.deadline.advanced(by: Self.maxDeadlineSpread)
        else { break }
      }
      batch?.addClient(job.commands, session: job.session)
      runningJobs.append(job)
      commandCount += job.commands.count
      byteCount += job.byteCount
    }
    waitingJobs.removeFirst(runningJobs.count - previousCount)
    refillWaitingJobs()
    budget.charge(steps: 2 * commandCount + waitingJobs.count / 4)
  }

  private mutating func refillWaitingJobs() {
    while waitingJobs.count < Self.maxBatchCommands, let address = backlogOrder.popFirst() {
      if let job = backlog.removeValue(forKey: address) { waitingJobs.append(job) }
    }
  }

  /// Sends each client its part of the outcome.
  private mutating func finishBatch(
    _ outcome: RedisBatch.Outcome,
    _ context: inout CodecContext,
    _ output: inout CodecOutput
  ) {
    guard let finished = batch else { return }
    let sessions = outcome.earlierSessions + [outcome.session]
    var replies = outcome.replies[...]
    for (job, session) in zip(runningJobs, sessions) {
      let part = RedisBatch.Outcome(
        replies: replies.prefix(job.commands.count).map { ($0.detached, $1) },
        session: session,
        unusedWatches: [],
        results: outcome.results
      )
      replies = replies.dropFirst(job.commands.count)
      output.messages.append(CodecMessage(Response.completed(part), to: .connection(job.address)))
    }
    if !finished.hasFailed { unchargedCount += sessions.count }
    batchSize =
      finished.wasCutShort ? outcome.replies.count : min(2 * batchSize, Self.maxBatchCommands)
    endBatch(answeredCount: sessions.count, &context, &output)
  }

  /// Releases the batch and its reservation, and requeues the jobs that didn't run.
  private mutating func endBatch(
    answeredCount: Int,
    _ context: inout CodecContext,
    _ output: inout CodecOutput
  ) {
    guard let finished = batch.take() else { return }
    reservation.release(&output)
    nextCorrelationID = finished.nextCorrelationID
    let unfinishedJobs = runningJobs.dropFirst(answeredCount)
    waitingJobs.insert(
      contentsOf: unfinishedJobs.filter { !cancelledAddresses.contains($0.address) },
      at: 0
    )
    runningJobs = []
    cancelledAddresses = []
    orphanedByteCount = 0
    context.budget.charge(bytes: finished.heldByteCount / 2 + 16 * waitingJobs.count)
  }

  // MARK: Codec events

  mutating func handleMessage(_ payload: any Sendable) {
    switch payload as? Request {
    case .run(let job)?:
      guard waitingJobs.count >= Self.maxBatchCommands else { return waitingJobs.append(job) }
      backlog[job.address] = job
      backlogOrder.append(job.address)
    case .cancel(let address)?:
      guard backlog.removeValue(forKey: address) == nil else { return }
      waitingJobs.removeAll { $0.address == address }
      refillWaitingJobs()
      if let index = runningJobs.firstIndex(where: { $0.address == address }) {
        cancelledAddresses.insert(address)
        orphanedByteCount +=
          runningJobs[index].byteCount + runningJobs[index].session.retainedByteCount
        batch?.cancelBlockingPops(ofClient: index)
      }
    case nil: preconditionFailure("unexpected message for a worker")
    }
  }

  mutating func resume(
    context: inout CodecContext,
    outbox _: inout Outbox,
    into output: inout CodecOutput
  ) {
    advance(&context, &output)
  }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to correlationID: UInt64,
    context: inout CodecContext,
    outbox _: inout Outbox,
    into output: inout CodecOutput
  ) {
    batch?.handleReply(reply, to: correlationID, &context, &output)
    advance(&context, &output)
  }

  mutating func tick(
    context: inout CodecContext,
    outbox _: inout Outbox,
    into output: inout CodecOutput
  ) {
    batch?.tick(now: context.now)
    if context.now >= timer {
      timer = .distantFuture
      guard batch != nil || !waitingJobs.isEmpty else {
        output.shouldClose = true
        return
      }
      batch?.resumeIfFirstInLine(reservation, &context)
    }
    advance(&context, &output)
  }

  mutating func handleDisconnect(context: inout CodecContext, into output: inout CodecOutput) {
    context.shared[WorkerDirectory.self]?.remove(queue)
    reservation.release(&output)
    let addresses = (runningJobs + waitingJobs).map(\.address) + backlog.keys.sorted()
    for (index, address) in addresses.enumerated() {
      let response = Response.stopped(isOutcomeUnknown: index < runningJobs.count)
      output.messages.append(CodecMessage(response, to: .connection(address)))
    }
  }

  // A worker has no client, and so it has no input, watches, or locks.

  var isPaused: Bool { true }

  func mustLeave(_ state: ServiceState) -> Bool { false }

  static func rejectionResponse(_: RejectionReason) -> [UInt8] { [] }

  mutating func parse(
    _: borrowing Span<UInt8>,
    context _: inout CodecContext,
    outbox _: inout Outbox,
    into _: inout CodecOutput
  ) -> Int { 0 }

  mutating func handleEvent(
    _: borrowing Span<UInt8>,
    forSession _: UInt64,
    context _: inout CodecContext,
    outbox _: inout Outbox,
    into _: inout CodecOutput
  ) {}
}

extension RedisWorker.Job {
  fileprivate var byteCount: Int { commands.reduce(session.queuedByteCount) { $0 + $1.byteCount } }
}
