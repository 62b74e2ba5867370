import RoostBase
import RoostPlatform
import Synchronization

/// Runs the tasks that keep a lock or stop its holder, along with their timers.
///
/// These tasks can't use the cooperative pool, whose threads the holder may all occupy.
package protocol Supervisor: TaskExecutor, TimeSource {
  /// The executor for an actor that the tasks call.
  var actorExecutor: any SerialExecutor { get }
  /// Whether the caller is running on the supervisor's thread.
  var isCurrent: Bool { get }
  /// Cancels an application's task without waiting for its cancellation handlers, which may block.
  func cancel(_ task: Task<Void, Never>)
}

extension Supervisor {
  /// Starts a task, which must not block or compute for long.
  @discardableResult
  package func start(
    _ operation: @escaping @concurrent @Sendable () async -> Void
  ) -> Task<Void, Never> {
    Task(executorPreference: self, operation: operation)
  }
}

/// The supervisor of all real clients, whose thread runs until the process exits.
///
/// A client's own thread wouldn't do, because a majority lock outlives any one of its clients.
final class SystemSupervisor: Supervisor, LoopDriver {
  private static let instance = Mutex<SystemSupervisor?>(nil)
  /// The longest wait for a timer in nanoseconds, because a poll ignores system suspension.
  private static let maxWait: UInt64 = 250_000_000

  private let loop: EventLoop
  private let jobs = Mutex<[UnownedJob]>([])
  /// The timers of the sleeping tasks, earliest first.
  private let timers = Mutex<[(deadline: UInt64, didFire: OneTimeEvent)]>([])

  private init() throws(SystemError) {
    loop = try EventLoop()
    try loop.start(named: "roost-monitor", driving: self)
  }

  static func shared() throws(SystemError) -> SystemSupervisor {
    try instance.withLock { instance throws(SystemError) in
      let supervisor = if let instance { instance } else { try SystemSupervisor() }
      instance = supervisor
      return supervisor
    }
  }

  var actorExecutor: any SerialExecutor { loop }
  var isCurrent: Bool { loop.isOnLoop }
  var now: UInt64 { SystemClock.monotonicNanoseconds() }

  func cancel(_ task: Task<Void, Never>) {
    // If the process is out of threads, stopping this holder matters more than delaying others.
    do { try Thread.start(named: "roost-cancel") { task.cancel() } } catch { task.cancel() }
  }

  func enqueue(_ job: UnownedJob) {
    jobs.withLock { $0.append(job) }
    loop.wakeUp()
  }

  func sleep(until deadline: UInt64) async {
    // The runtime's timers are more precise, but they fire on the cooperative pool.
    guard isCurrent else { return await SystemTimeSource().sleep(until: deadline) }
    let didFire = OneTimeEvent()
    timers.withLock { timers in
      timers.insert((deadline, didFire), at: timers.partitionPoint { $0.deadline <= deadline })
    }
    await didFire.wait()
    timers.withLock { timers in
      let start = timers.partitionPoint { $0.deadline < deadline }
      guard let index = timers[start...].firstIndex(where: { $0.didFire === didFire }) else {
        return
      }
      timers.remove(at: index)
    }
  }

  func turn(ready: [Readiness]) -> UInt64? {
    for job in jobs.withLock({ exchange(&$0, with: []) }) {
      // SAFETY: The supervisor is never deallocated, and each job runs exactly once.
      unsafe job.runSynchronously(on: asUnownedTaskExecutor())
    }
    let now = now
    for timer in timers.withLock({ $0 }) {
      guard timer.deadline <= now else { return min(timer.deadline, now + Self.maxWait) }
      timer.didFire.signal()
    }
    return .max
  }
}

extension Keyspace {
  package var supervisor: any Supervisor { cluster.engine.supervisor }
}
