import RoostCSystem
import RoostLibc
import Synchronization

/// An I/O readiness event for a file descriptor.
package struct Readiness: Sendable {
  /// The token that the descriptor was registered with.
  package let token: UInt64
  package let canRead: Bool
  package let canWrite: Bool
  /// Whether a hangup or error occurred, which the next read or write reports.
  package let isBroken: Bool
  /// Whether the connection was reset or timed out, so nothing more can be sent.
  package let hasFailed: Bool

  init(_ event: roost_ready) {
    token = event.token
    canRead = Int(event.flags) & ROOST_CAN_READ != 0
    canWrite = Int(event.flags) & ROOST_CAN_WRITE != 0
    isBroken = Int(event.flags) & ROOST_IS_BROKEN != 0
    hasFailed = Int(event.flags) & ROOST_HAS_FAILED != 0
  }
}

/// A handler that an event loop calls on every iteration.
package protocol LoopDriver: AnyObject, Sendable {
  /// Runs one turn on the event loop thread.
  ///
  /// Expired deadlines and executor jobs also trigger a turn.
  ///
  /// - Parameter ready: The readiness events, which may be empty.
  /// - Returns: The next deadline in monotonic nanoseconds, or `nil` to stop the loop.
  func turn(ready: [Readiness]) -> UInt64?
}

/// A single-threaded event loop that also serves as an actor's serial executor.
///
/// Each turn waits for I/O or a deadline, runs the jobs enqueued by other threads, and then calls
/// the driver. The driver's state is confined to the loop's thread and needs no locking. Other
/// threads submit work only through the mailbox.
package final class EventLoop: SerialExecutor {
  private struct Mailbox {
    var jobs: [UnownedJob] = []
    /// Whether a wakeup has already been signaled, so that a burst of jobs needs only one.
    var isWakeupPending = false
    /// The thread responsible for running jobs.
    var runner = Runner.loop
  }

  private enum Runner {
    case loop
    /// The loop has stopped, so the next job starts a temporary fallback thread.
    case idle
    case fallbackThread
  }

  private static let mailboxToken = UInt64.max

  private let poller: Descriptor
  private let wakeupSignal: Signal
  private let mailbox = Mutex(Mailbox())
  /// The ID of the thread that is running jobs, or that ran them most recently.
  private let thread = Atomic<UInt>(0)
  private let isStopping = Atomic(false)
  private let spinLimit: Duration
  private let allowsBusyPolling = Atomic(true)

  /// Creates an event loop that, under load, busy-polls for up to `spinLimit` before blocking.
  package init(spinLimit: Duration = .zero) throws(SystemError) {
    self.spinLimit = spinLimit
    poller = try .makePoller()
    wakeupSignal = try Signal()
    try register(wakeupSignal.descriptor, token: Self.mailboxToken)
  }

  /// Starts the event loop thread, which exits when the driver returns `nil` or the loop is
  /// stopped.
  package func start(
    named name: String,
    driving driver: any LoopDriver
  ) throws(SystemError) {
    try Thread.start(named: name) { self.run(driver) }
  }

  /// Registers a descriptor for level-triggered read events and, optionally, write events.
  package func register(
    _ descriptor: Int32,
    token: UInt64,
    forWriting: Bool = false
  ) throws(SystemError) {
    let flags = ROOST_CAN_READ | (forWriting ? ROOST_CAN_WRITE : 0)
    try poller.watch(ROOST_WATCH_ADD, descriptor, flags: flags, token: token)
  }

  /// Registers a descriptor for edge-triggered read and write events.
  ///
  /// After an event, the caller must eventually drain the descriptor. The registration never needs
  /// to be rearmed.
  package func registerEdgeTriggered(_ descriptor: Int32, token: UInt64) throws(SystemError) {
    let flags = ROOST_CAN_READ | ROOST_CAN_WRITE | ROOST_EDGE_TRIGGERED
    try poller.watch(ROOST_WATCH_ADD, descriptor, flags: flags, token: token)
  }

  /// Updates the interest set of a registered descriptor.
  package func update(
    _ descriptor: Int32,
    token: UInt64,
    reading: Bool,
    writing: Bool
  ) throws(SystemError) {
    let flags = (reading ? ROOST_CAN_READ : 0) | (writing ? ROOST_CAN_WRITE : 0)
    try poller.watch(ROOST_WATCH_CHANGE, descriptor, flags: flags, token: token)
  }

  /// Allows or suspends busy polling, which is wasted on frequent events that aren't urgent.
  package func setAllowsBusyPolling(_ isAllowed: Bool) {
    allowsBusyPolling.store(isAllowed, ordering: .relaxed)
  }

  /// Schedules a turn.
  ///
  /// This method is thread-safe.
  package func wakeUp() {
    let needsWakeup = mailbox.withLock { !exchange(&$0.isWakeupPending, with: true) }
    if needsWakeup { wakeupSignal.raise() }
  }

  /// Stops the loop without starting another turn.
  ///
  /// This method is thread-safe.
  package func stop() {
    isStopping.store(true, ordering: .releasing)
    wakeUp()
  }

  /// The number of events at which a turn starts even if more keep arriving.
  private static let maxReadyCount = 1 << 15

  private func run(_ driver: any LoopDriver) {
    thread.store(Thread.current, ordering: .releasing)
    var events = [roost_ready](repeating: roost_ready(), count: 256)
    var ready: [Readiness] = []
    ready.reserveCapacity(256)
    var deadline: UInt64 = 0
    var busyPoll = BusyPollPolicy(limit: spinLimit)
    while true {
      wait(until: deadline, busyPoll: &busyPoll, in: &events, into: &ready)
      runJobs()
      guard !isStopping.load(ordering: .acquiring), let next = driver.turn(ready: ready) else {
        break
      }
      deadline = next
    }
    drainJobs()
  }

  /// Runs all pending jobs and arranges for later ones to run on a fallback thread.
  ///
  /// Without the fallback, calls to an actor whose loop has stopped would hang forever.
  private func drainJobs() {
    var isDone = false
    while !isDone {
      runJobs()
      isDone = mailbox.withLock { mailbox in
        if mailbox.jobs.isEmpty { mailbox.runner = .idle }
        return mailbox.jobs.isEmpty
      }
    }
  }

  private func startFallbackThread() {
    do throws(SystemError) {
      try Thread.start(named: "roost-late") {
        self.thread.store(Thread.current, ordering: .releasing)
        self.drainJobs()
      }
    } catch {
      preconditionFailure("failed to start fallback executor thread: \(error)")
    }
  }

  private func wait(
    until deadline: UInt64,
    busyPoll: inout BusyPollPolicy,
    in events: inout [roost_ready],
    into ready: inout [Readiness]
  ) {
    ready.removeAll(keepingCapacity: true)
    let start = SystemClock.monotonicNanoseconds()
    let milliseconds = Self.milliseconds(from: start, until: deadline)
    var count: Int32 = 0
    let maySpin = milliseconds != 0 && allowsBusyPolling.load(ordering: .relaxed)
    if maySpin, busyPoll.shouldPoll(at: start) {
      count = spin(from: start, until: deadline, busyPoll: &busyPoll, in: &events)
    }
    if count == 0 { count = poller.poll(milliseconds, in: &events) }
    busyPoll.didWait(SystemClock.monotonicNanoseconds() - start)
    precondition(count >= 0 || errno == EINTR, "poll failed with errno \(errno)")
    // Collect every event, or the kernel's order would decide whose socket is served first.
    while count > 0 {
      collect(events.prefix(Int(count)), into: &ready)
      count =
        count == events.count && ready.count < Self.maxReadyCount ? poller.poll(0, in: &events) : 0
    }
  }

  private func collect(_ events: ArraySlice<roost_ready>, into ready: inout [Readiness]) {
    for event in events {
      if event.token == Self.mailboxToken {
        wakeupSignal.clear()
        continue
      }
      ready.append(Readiness(event))
    }
  }

  /// Busy-polls for a limited time and returns the number of events received.
  private func spin(
    from start: UInt64,
    until deadline: UInt64,
    busyPoll: inout BusyPollPolicy,
    in events: inout [roost_ready]
  ) -> Int32 {
    let end = min(deadline, start + busyPoll.limit)
    var now = start
    while true {
      let count = poller.poll(0, in: &events)
      guard count == 0, now < end else { return count }
      // Yield, because the thread that produces the next event may be waiting for this CPU.
      sched_yield()
      let before = now
      now = SystemClock.monotonicNanoseconds()
      guard busyPoll.didYield(now - before, at: now) else { return 0 }
    }
  }

  /// Returns the poll timeout, rounded up so that the loop doesn't wake early and spin.
  private static func milliseconds(from now: UInt64, until deadline: UInt64) -> Int32 {
    guard deadline != .max else { return -1 }
    guard deadline > now else { return 0 }
    return Int32(min((deadline - now + 999_999) / 1_000_000, 3_600_000))
  }

  private func runJobs() {
    while true {
      let jobs = mailbox.withLock { mailbox in
        mailbox.isWakeupPending = false
        defer { mailbox.jobs.removeAll() }
        return mailbox.jobs
      }
      if jobs.isEmpty { return }
      // SAFETY: The loop outlives its jobs, and each one leaves the mailbox before it runs.
      for job in jobs { unsafe job.runSynchronously(on: asUnownedSerialExecutor()) }
    }
  }

  // MARK: SerialExecutor

  package func enqueue(_ job: consuming ExecutorJob) {
    let job = UnownedJob(job)
    let (needsWakeup, needsThread) = mailbox.withLock { mailbox in
      mailbox.jobs.append(job)
      let needsThread = mailbox.runner == .idle
      if needsThread { mailbox.runner = .fallbackThread }
      defer { mailbox.isWakeupPending = true }
      return (!mailbox.isWakeupPending, needsThread)
    }
    if needsThread { startFallbackThread() } else if needsWakeup { wakeupSignal.raise() }
  }

  package func asUnownedSerialExecutor() -> UnownedSerialExecutor {
    unsafe UnownedSerialExecutor(ordinary: self)
  }

  package func checkIsolated() {
    precondition(isOnLoop, "must be called on the event loop thread")
  }

  package func isIsolatingCurrentContext() -> Bool? { isOnLoop }

  /// Whether the caller is running on the event loop thread.
  package var isOnLoop: Bool {
    thread.load(ordering: .acquiring) == Thread.current
  }
}
