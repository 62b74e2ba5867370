import RoostPlatform
import Synchronization

/// The counterpart of `EventLoop` in virtual time, which shares the thread of a ``TestScheduler``.
final class VirtualEventLoop: SerialExecutor {
  private struct State {
    var driver: (any LoopDriver)?
    var isTurnPending = false
    var timer: TestScheduler.TimerID?
    var suspendedUntil: UInt64 = 0
    /// The work that became runnable while the loop was suspended.
    var deferredWork: [TestScheduler.Work] = []
    /// The jobs that the running job has enqueued, or `nil` if no job is running.
    var followUpJobs: [UnownedJob]?
  }

  private let scheduler: TestScheduler
  private let state = Mutex(State())

  init(on scheduler: TestScheduler) { self.scheduler = scheduler }

  /// Starts running the turns of `driver`, whose deadlines are in virtual time.
  func start(driving driver: any LoopDriver) {
    state.withLock { $0.driver = driver }
    wakeUp()
  }

  /// Stops running turns and releases the driver, but keeps running jobs.
  func stop() {
    let timer = state.withLock { state in
      state.driver = nil
      return state.timer.take()
    }
    if let timer { scheduler.cancel(timer) }
  }

  /// Schedules a turn.
  func wakeUp() {
    let needsTurn = state.withLock { state in
      defer { state.isTurnPending = state.driver != nil }
      return state.driver != nil && !state.isTurnPending
    }
    if needsTurn { scheduler.submit { self.perform { self.turn() } } }
  }

  /// Runs no jobs or turns before `time`, like a suspended process.
  func suspend(until time: UInt64) {
    state.withLock { $0.suspendedUntil = max($0.suspendedUntil, time) }
    scheduler.schedule(at: time) { self.runDeferredWork() }
  }

  /// Ends a suspension early.
  func resume() {
    state.withLock { $0.suspendedUntil = 0 }
    scheduler.submit { self.runDeferredWork() }
  }

  private func runDeferredWork() {
    let deferredWork = state.withLock { exchange(&$0.deferredWork, with: []) }
    for work in deferredWork { perform(work) }
  }

  private func perform(_ work: @escaping TestScheduler.Work) {
    let now = scheduler.now
    let isSuspended = state.withLock { state in
      if now < state.suspendedUntil { state.deferredWork.append(work) }
      return now < state.suspendedUntil
    }
    if !isSuspended { work() }
  }

  private func turn() {
    let driver = state.withLock { state in
      state.isTurnPending = false
      return state.driver
    }
    guard let deadline = driver?.turn(ready: []) else { return stop() }
    // Let time move even if the driver's deadline has passed.
    let time = max(deadline, scheduler.now + 1000)
    let oldTimer = state.withLock { $0.timer }
    guard oldTimer?.time != time else { return }
    if let oldTimer { scheduler.cancel(oldTimer) }
    let timer = time == .max ? nil : scheduler.schedule(at: time) { self.perform { self.turn() } }
    state.withLock { $0.timer = timer }
  }

  // MARK: SerialExecutor

  func enqueue(_ job: consuming ExecutorJob) {
    let job = UnownedJob(job)
    let isFollowUp = scheduler.isCurrent && state.withLock { $0.followUpJobs?.append(job) != nil }
    if !isFollowUp { scheduler.submit { self.perform { self.run(job) } } }
  }

  /// Runs a job and the jobs that it enqueues, before any other job or turn.
  ///
  /// A task with an executor preference reenqueues itself at each call of an asynchronous function,
  /// even one that doesn't suspend. The client must not see other events at those points.
  private func run(_ job: UnownedJob) {
    var jobs = [job]
    while !jobs.isEmpty {
      state.withLock { $0.followUpJobs = [] }
      // SAFETY: The caller retains the executor, and each job runs exactly once.
      for job in jobs { unsafe job.runSynchronously(on: asUnownedSerialExecutor()) }
      jobs = state.withLock { $0.followUpJobs.take() ?? [] }
    }
    wakeUp()
  }

  func asUnownedSerialExecutor() -> UnownedSerialExecutor {
    unsafe UnownedSerialExecutor(ordinary: self)
  }

  func checkIsolated() { precondition(scheduler.isCurrent, "must be called on the test's thread") }

  func isIsolatingCurrentContext() -> Bool? { scheduler.isCurrent }
}
