import RoostCSystem
import RoostLibc
import Synchronization

/// What a descriptor is ready for.
package struct Readiness: Sendable {
  /// The number under which the descriptor was registered.
  package let token: UInt64
  package let canRead: Bool
  package let canWrite: Bool
  /// The connection broke; a read or a write says how.
  package let isBroken: Bool
}

/// What the loop drives: it is told what is ready, and says when it wants to be called again.
package protocol LoopDriver: AnyObject, Sendable {
  /// Takes one turn on the loop's thread, and answers the next deadline in monotonic nanoseconds.
  ///
  /// The turn is also called when a deadline has passed or jobs have run; `ready` may be empty. Answers nil to
  /// end the loop.
  func turn(ready: [Readiness]) -> UInt64?
}

/// One thread that waits for descriptors, deadlines and jobs, and the executor of an actor that lives on it.
///
/// A turn of the loop: wait; run the jobs that other threads have handed in; let the driver read, step and
/// write. Everything that the driver owns is touched by this thread alone, so none of it has a lock; the
/// mailbox of jobs is the one place where threads meet.
package final class EventLoop: SerialExecutor {
  private struct Mailbox {
    var jobs: [UnownedJob] = []
    /// Set while a wake-up is on its way, so that a burst of jobs costs one.
    var isAwake = false
    /// Who runs the jobs.
    var runner = Runner.loop
  }

  private enum Runner {
    case loop
    /// The loop has ended; a job that still comes gets a thread that ends with it.
    case nobody
    case lateThread
  }

  private static let mailboxToken = UInt64.max

  private let poller: Descriptor
  private let wakeUps: Signal
  private let mailbox = Mutex(Mailbox())
  /// The thread that runs jobs now, or did so last.
  private let thread = Atomic<UInt>(0)
  private let isStopping = Atomic(false)
  private let spinLimit: Duration

  /// A loop that looks again for as long as `spinLimit` before it sleeps, while work comes that fast.
  package init(spinLimit: Duration = .zero) throws(SystemError) {
    self.spinLimit = spinLimit
    let poller = roost_poller_create()
    guard poller >= 0 else { throw SystemError("make a poller") }
    self.poller = Descriptor(adopting: poller)
    wakeUps = try Signal()
    try register(wakeUps.descriptor, token: Self.mailboxToken)
  }

  /// Starts the loop's thread, which ends when the driver wants no further turn.
  package func start(
    named name: String,
    driving driver: any LoopDriver
  ) throws(SystemError) {
    try Thread.start(named: name) { self.run(driver) }
  }

  /// Watches a descriptor for reading, and for writing if asked.
  package func register(
    _ descriptor: Int32,
    token: UInt64,
    forWriting: Bool = false
  ) throws(SystemError) {
    try control(ROOST_WATCH_ADD, descriptor, token: token, reading: true, writing: forWriting)
  }

  /// Watches a descriptor for reading and writing, and tells each change once.
  ///
  /// Whoever is told reads until nothing is left, now or later; nothing has to be registered anew.
  package func registerForChanges(_ descriptor: Int32, token: UInt64) throws(SystemError) {
    let flags = UInt32(ROOST_CAN_READ | ROOST_CAN_WRITE | ROOST_CHANGES)
    let result = roost_poller_watch(
      poller.number,
      Int32(ROOST_WATCH_ADD),
      descriptor,
      flags,
      token
    )
    guard result == 0 else { throw SystemError("watch a descriptor") }
  }

  /// Changes what a registered descriptor is watched for.
  package func update(
    _ descriptor: Int32,
    token: UInt64,
    reading: Bool,
    writing: Bool
  ) throws(SystemError) {
    try control(ROOST_WATCH_CHANGE, descriptor, token: token, reading: reading, writing: writing)
  }

  private func control(
    _ operation: Int,
    _ descriptor: Int32,
    token: UInt64,
    reading: Bool,
    writing: Bool
  ) throws(SystemError) {
    let flags = (reading ? ROOST_CAN_READ : 0) | (writing ? ROOST_CAN_WRITE : 0)
    let result = roost_poller_watch(
      poller.number,
      Int32(operation),
      descriptor,
      UInt32(flags),
      token
    )
    guard result == 0 else {
      throw SystemError("watch a descriptor")
    }
  }

  /// Makes the loop take a turn soon; from any thread.
  package func wakeUp() {
    let wakes = mailbox.withLock { mailbox in
      defer { mailbox.isAwake = true }
      return !mailbox.isAwake
    }
    if wakes { wakeUps.raise() }
  }

  /// Ends the loop without another turn; from any thread.
  package func stop() {
    isStopping.store(true, ordering: .releasing)
    wakeUp()
  }

  private func run(_ driver: any LoopDriver) {
    thread.store(Thread.current, ordering: .releasing)
    var places = [roost_ready](repeating: roost_ready(), count: 256)
    var ready: [Readiness] = []
    ready.reserveCapacity(256)
    var deadline: UInt64 = 0
    var busyPoll = BusyPollPolicy(limit: spinLimit)
    while true {
      wait(until: deadline, busyPoll: &busyPoll, in: &places, into: &ready)
      runJobs()
      guard !isStopping.load(ordering: .acquiring), let next = driver.turn(ready: ready) else {
        break
      }
      deadline = next
    }
    drainJobs()
  }

  /// Runs what has come, and from then on leaves later jobs to threads of their own.
  ///
  /// Calls of an actor whose loop has ended must not wait for ever.
  private func drainJobs() {
    var isDone = false
    while !isDone {
      runJobs()
      isDone = mailbox.withLock { mailbox in
        if mailbox.jobs.isEmpty { mailbox.runner = .nobody }
        return mailbox.jobs.isEmpty
      }
    }
  }

  private func startLateThread() {
    do throws(SystemError) {
      try Thread.start(named: "roost-late") {
        self.thread.store(Thread.current, ordering: .releasing)
        self.drainJobs()
      }
    } catch {
      preconditionFailure("a process can start one thread more: \(error)")
    }
  }

  private func wait(
    until deadline: UInt64,
    busyPoll: inout BusyPollPolicy,
    in places: inout [roost_ready],
    into ready: inout [Readiness]
  ) {
    ready.removeAll(keepingCapacity: true)
    let start = SystemClock.monotonicNanoseconds()
    let milliseconds = Self.milliseconds(from: start, until: deadline)
    var count: Int32 = 0
    if milliseconds != 0, busyPoll.shouldPoll(at: start) {
      count = spin(from: start, until: deadline, busyPoll: &busyPoll, in: &places)
    }
    if count == 0 { count = poll(milliseconds, in: &places) }
    busyPoll.didWait(SystemClock.monotonicNanoseconds() - start)
    guard count > 0 else {
      precondition(count == 0 || errno == EINTR, "to wait fails by interruption alone")
      return
    }
    for place in places.prefix(Int(count)) {
      if place.token == Self.mailboxToken {
        wakeUps.clear()
        continue
      }
      ready.append(
        Readiness(
          token: place.token,
          canRead: Int(place.flags) & ROOST_CAN_READ != 0,
          canWrite: Int(place.flags) & ROOST_CAN_WRITE != 0,
          isBroken: Int(place.flags) & ROOST_IS_BROKEN != 0
        )
      )
    }
  }

  /// Looks again and again for a while; answers how many places it filled.
  private func spin(
    from start: UInt64,
    until deadline: UInt64,
    busyPoll: inout BusyPollPolicy,
    in places: inout [roost_ready]
  ) -> Int32 {
    let end = min(deadline, start + busyPoll.limit)
    var now = start
    while true {
      let count = poll(0, in: &places)
      guard count == 0, now < end else { return count }
      // Others may need this processor, the sender of what is waited for among them.
      sched_yield()
      let before = now
      now = SystemClock.monotonicNanoseconds()
      guard busyPoll.didYield(now - before, at: now) else { return 0 }
    }
  }

  private func poll(_ milliseconds: Int32, in places: inout [roost_ready]) -> Int32 {
    // SAFETY: the call fills at most `count` places.
    unsafe places.withUnsafeMutableBufferPointer { buffer in
      unsafe roost_poller_wait(
        poller.number,
        buffer.baseAddress,
        Int32(buffer.count),
        milliseconds
      )
    }
  }

  /// The waiting time for the system's call: rounded up, since to wake too early is to spin.
  private static func milliseconds(from now: UInt64, until deadline: UInt64) -> Int32 {
    guard deadline != .max else { return -1 }
    guard deadline > now else { return 0 }
    return Int32(min((deadline - now + 999_999) / 1_000_000, 3_600_000))
  }

  private func runJobs() {
    while true {
      let jobs = mailbox.withLock { mailbox in
        mailbox.isAwake = false
        defer { mailbox.jobs.removeAll() }
        return mailbox.jobs
      }
      if jobs.isEmpty { return }
      for job in jobs { unsafe job.runSynchronously(on: asUnownedSerialExecutor()) }
    }
  }

  // MARK: SerialExecutor

  package func enqueue(_ job: consuming ExecutorJob) {
    let job = UnownedJob(job)
    let (wakes, startsThread) = mailbox.withLock { mailbox in
      mailbox.jobs.append(job)
      let startsThread = mailbox.runner == .nobody
      if startsThread { mailbox.runner = .lateThread }
      defer { mailbox.isAwake = true }
      return (!mailbox.isAwake, startsThread)
    }
    if startsThread { startLateThread() } else if wakes { wakeUps.raise() }
  }

  package func asUnownedSerialExecutor() -> UnownedSerialExecutor {
    unsafe UnownedSerialExecutor(ordinary: self)
  }

  package func checkIsolated() {
    precondition(isOnLoop, "this runs on the loop's thread alone")
  }

  package func isIsolatingCurrentContext() -> Bool? { isOnLoop }

  /// Whether the caller runs on the loop's thread.
  package var isOnLoop: Bool {
    thread.load(ordering: .acquiring) == Thread.current
  }
}
