import RoostBase
import RoostCJobHook
import RoostClient
import RoostPlatform
import Synchronization

/// Runs a test's tasks, clients, and members on one thread, and keeps their virtual clock.
///
/// Time moves only while no job is runnable, and then only as far as the next timer. A slow or
/// loaded machine therefore can't change which timeouts fire. To see every runnable job, the
/// scheduler intercepts the jobs that its thread submits to the global executor, which covers
/// unstructured tasks and default actors.
///
/// The scheduler can't see waits for the outside world, such as `Task.sleep`. To keep these
/// meaningful, virtual time runs no faster than real time unless the test is fast-forwarding.
final class TestScheduler: Supervisor, LoopDriver {
  typealias Work = @Sendable () -> Void

  /// Identifies a timer and defines the order in which timers fire.
  struct TimerID: Comparable {
    let time: UInt64
    /// Whether the timer fires after all others that are due at the same time.
    fileprivate let isLast: Bool
    fileprivate let sequence: UInt64

    static func < (left: TimerID, right: TimerID) -> Bool {
      if left.time != right.time { return left.time < right.time }
      return left.isLast == right.isLast ? left.sequence < right.sequence : right.isLast
    }
  }

  private enum NextStep {
    case run([Work])
    /// Wait for a job or until the given time on the system clock.
    case wait(until: UInt64)
    case exit
  }

  private struct State {
    var jobs: [Work] = []
    /// The pending timers, latest first.
    var timers: [(id: TimerID, work: Work)] = []
    var lastTimerSequence: UInt64 = 0
    var now: UInt64 = 1_000_000_000_000
    /// The virtual time up to which timers may fire without outrunning real time.
    var pace: UInt64 = 0
    /// The system time at which `pace` was last updated.
    var paceUpdatedAt = SystemClock.monotonicNanoseconds()
    /// The number of batches of jobs that have run since no job was runnable.
    var busyBatchCount = 0
    var fastForwardCount = 0
    /// Work to run between two jobs, and the number of jobs and timers that precede it.
    var interruption: (stepCount: Int, work: Work)?
    /// The number of test clusters that use the scheduler.
    var clusterCount = 1
    /// The system time at which the last cluster shut down, or `nil` if one is still running.
    var stoppedAt: UInt64?
  }

  /// The most real time, in nanoseconds, that the clock makes up for after the thread was delayed.
  private static let maxLag: UInt64 = 250_000_000
  /// The number of batches after which time moves anyway, because some task must be polling.
  private static let maxBusyBatches = 10_000

  private let state = Mutex(State())
  private let loop: EventLoop
  private let lateRunner: LateJobRunner

  private init() throws(SystemError) {
    loop = try EventLoop()
    lateRunner = LateJobRunner(loop)
  }

  /// Returns the scheduler of the enclosing test cluster, or starts a new one.
  ///
  /// Balance each call with ``release()``.
  static func acquire() throws(SystemError) -> TestScheduler {
    if let scheduler = ClientClock.taskSource as? TestScheduler {
      let isRunning = scheduler.state.withLock { state in
        if state.stoppedAt == nil { state.clusterCount += 1 }
        return state.stoppedAt == nil
      }
      if isRunning { return scheduler }
    }
    let scheduler = try TestScheduler()
    try scheduler.loop.start(named: "roost-test", driving: scheduler)
    return scheduler
  }

  /// Stops the scheduler if no other cluster uses it.
  ///
  /// Tasks that outlive the scheduler continue on the global executor, in real time.
  func release() {
    state.withLock { state in
      state.clusterCount -= 1
      guard state.clusterCount == 0 else { return }
      state.stoppedAt = SystemClock.monotonicNanoseconds()
      state.jobs += state.timers.map(\.work)
      state.timers = []
    }
    loop.wakeUp()
  }

  var actorExecutor: any SerialExecutor { VirtualEventLoop(on: self) }
  func cancel(_ task: Task<Void, Never>) { task.cancel() }
  var isCurrent: Bool { loop.isOnLoop }

  // MARK: Jobs

  /// Runs `work` on the scheduler's thread before time next moves.
  func submit(_ work: @escaping Work) {
    if !submitIfRunning(work) { Task { [lateRunner] in await lateRunner.run(work) } }
  }

  private func submitIfRunning(_ work: @escaping Work) -> Bool {
    let isRunning = state.withLock { state in
      if state.stoppedAt == nil { state.jobs.append(work) }
      return state.stoppedAt == nil
    }
    if isRunning { wakeUp() }
    return isRunning
  }

  /// Runs `work` after `stepCount` more jobs and timers, ahead of those that are then runnable.
  func interrupt(afterSteps stepCount: Int, _ work: @escaping Work) {
    state.withLock { $0.interruption = (stepCount, work) }
  }

  private func runStep(_ work: Work) {
    let interruption = state.withLock { state -> Work? in
      state.interruption?.stepCount -= 1
      return state.interruption?.stepCount == -1 ? state.interruption.take()?.work : nil
    }
    interruption?()
    work()
  }

  private func wakeUp() { if !isCurrent { loop.wakeUp() } }

  func enqueue(_ job: consuming ExecutorJob) {
    let job = UnownedJob(job)
    // SAFETY: The closure retains the executor, and runs the job exactly once.
    submit { unsafe job.runSynchronously(on: self.asUnownedTaskExecutor()) }
  }

  // MARK: Time

  var now: UInt64 {
    state.withLock { state in
      state.now + (state.stoppedAt.map { SystemClock.monotonicNanoseconds() - $0 } ?? 0)
    }
  }

  /// Returns the time that is `duration` from now.
  func time(after duration: Duration) -> UInt64 {
    Instant(nanoseconds: now).advanced(by: duration).nanoseconds
  }

  /// Runs `work` at `time`, or right away if the scheduler stops first.
  @discardableResult
  func schedule(at time: UInt64, _ work: @escaping Work) -> TimerID {
    let id = makeTimerID(at: time, isLast: false)
    add(id, work)
    return id
  }

  /// Removes a timer and returns its work, or `nil` if it has already fired.
  @discardableResult
  func cancel(_ id: TimerID) -> Work? {
    state.withLock { state in
      let index = Self.position(of: id, in: state.timers)
      guard index < state.timers.count, state.timers[index].id == id else { return nil }
      return state.timers.remove(at: index).work
    }
  }

  func sleep(until deadline: UInt64) async {
    guard state.withLock({ $0.stoppedAt == nil }) else {
      let system = SystemTimeSource()
      let remaining = Instant(nanoseconds: deadline).nanoseconds(since: Instant(nanoseconds: now))
      let end = Instant(nanoseconds: system.now).advanced(byNanoseconds: remaining)
      return await system.sleep(until: end.nanoseconds)
    }
    let id = makeTimerID(at: deadline, isLast: false)
    await withTaskCancellationHandler {
      await withCheckedContinuation { continuation in
        add(id) { continuation.resume() }
        // If the task was already canceled, the handler ran before the timer existed.
        if Task.isCancelled { cancel(id)?() }
      }
    } onCancel: {
      cancel(id)?()
    }
  }

  /// Fast-forwards by `duration`, and returns once all work that is due by then has run.
  func advance(by duration: Duration) async {
    await withCheckedContinuation { continuation in
      // Start and stop fast-forwarding on this thread. Otherwise, time would race ahead while the
      // caller is running on another one, such as the main thread.
      submit {
        self.state.withLock { $0.fastForwardCount += 1 }
        self.add(self.makeTimerID(at: self.time(after: duration), isLast: true)) {
          self.state.withLock { $0.fastForwardCount -= 1 }
          continuation.resume()
        }
      }
    }
  }

  /// Runs `body` without limiting virtual time to the pace of real time.
  func withFastForward<Result>(_ body: () async throws -> Result) async rethrows -> Result {
    state.withLock { $0.fastForwardCount += 1 }
    defer { state.withLock { $0.fastForwardCount -= 1 } }
    wakeUp()
    return try await body()
  }

  private func makeTimerID(at time: UInt64, isLast: Bool) -> TimerID {
    state.withLock { state in
      state.lastTimerSequence += 1
      return TimerID(time: time, isLast: isLast, sequence: state.lastTimerSequence)
    }
  }

  private func add(_ id: TimerID, _ work: @escaping Work) {
    let isRunning = state.withLock { state in
      guard state.stoppedAt == nil else { return false }
      state.timers.insert((id, work), at: Self.position(of: id, in: state.timers))
      return true
    }
    if isRunning { wakeUp() } else { submit(work) }
  }

  /// Returns the index of the first timer that doesn't fire after `id`.
  private static func position(of id: TimerID, in timers: [(id: TimerID, work: Work)]) -> Int {
    timers.partitionPoint { id < $0.id }
  }

  // MARK: Event loop

  func turn(ready: [Readiness]) -> UInt64? {
    // SAFETY: The handler is removed before this method returns, so `self` outlives its use.
    unsafe roost_intercept_jobs(
      { context, job in
        guard let context = unsafe context else { return false }
        let scheduler = unsafe Unmanaged<TestScheduler>.fromOpaque(context).takeUnretainedValue()
        return scheduler.submitIfRunning { roost_run_job(job) }
      },
      Unmanaged.passUnretained(self).toOpaque()
    )
    defer { roost_intercept_jobs(nil, nil) }
    state.withLock { state in
      // Account for the time that the thread was idle.
      Self.updatePace(&state)
      state.now = max(state.now, min(state.pace, state.timers.last?.id.time ?? .max))
    }
    while true {
      switch state.withLock({ Self.nextStep(&$0) }) {
      case .run(let batch): for work in batch { runStep(work) }
      case .wait(let deadline): return deadline
      case .exit: return nil
      }
    }
  }

  private static func nextStep(_ state: inout State) -> NextStep {
    var batch = state.jobs
    state.jobs = []
    state.busyBatchCount = batch.isEmpty ? 0 : state.busyBatchCount + 1
    guard batch.isEmpty || state.busyBatchCount > maxBusyBatches else { return .run(batch) }
    guard state.stoppedAt == nil else { return batch.isEmpty ? .exit : .run(batch) }
    updatePace(&state)
    guard let timer = state.timers.last, timer.id.time < .max else {
      return batch.isEmpty ? .wait(until: .max) : .run(batch)
    }
    if state.fastForwardCount > 0 || timer.id.time <= state.pace {
      state.timers.removeLast()
      state.now = max(state.now, timer.id.time)
      batch.append(timer.work)
    }
    guard batch.isEmpty else { return .run(batch) }
    return .wait(until: state.paceUpdatedAt + min(timer.id.time - state.pace, maxLag))
  }

  private static func updatePace(_ state: inout State) {
    let systemTime = SystemClock.monotonicNanoseconds()
    let pace = max(state.pace, state.now) + (systemTime - state.paceUpdatedAt)
    state.pace = min(pace, state.now + maxLag)
    state.paceUpdatedAt = systemTime
  }
}

/// Runs the jobs that arrive after the scheduler has stopped, such as calls to a closed client.
private actor LateJobRunner {
  private nonisolated let loop: EventLoop

  init(_ loop: EventLoop) { self.loop = loop }

  nonisolated var unownedExecutor: UnownedSerialExecutor {
    // SAFETY: This actor retains the loop, so the executor stays valid for the actor's lifetime.
    unsafe loop.asUnownedSerialExecutor()
  }

  func run(_ work: TestScheduler.Work) { work() }
}
