import RoostBase
import RoostPlatform

/// The clock on which a client measures its timeouts, leases, and delays.
///
/// It is the system's monotonic clock, including time that the system spends suspended. Under
/// `RoostTesting`, it is the test cluster's virtual clock, so code that sleeps on it can be tested
/// without waiting:
///
///     while true {
///       try await sendReport()
///       try await cluster.clock.sleep(for: .seconds(60))
///     }
public struct ClientClock: Clock {
  /// A point in time on a ``ClientClock``.
  public struct Instant: InstantProtocol {
    /// The time since the clock's origin.
    let offset: Duration

    /// Returns the instant that is `duration` after this one.
    public func advanced(by duration: Duration) -> Instant { Instant(offset: offset + duration) }

    /// Returns the time from this instant until `other`.
    public func duration(to other: Instant) -> Duration { other.offset - offset }

    /// Returns whether `left` is earlier than `right`.
    public static func < (left: Instant, right: Instant) -> Bool { left.offset < right.offset }
  }

  /// The clock for code that has no client, which is virtual inside `TestCluster.with`.
  public static var current: ClientClock { ClientClock(taskSource ?? SystemTimeSource()) }

  /// The replacement for the system clock in the current task, if any.
  @TaskLocal package static var taskSource: (any TimeSource)?

  private let source: any TimeSource

  package init(_ source: any TimeSource) { self.source = source }

  /// The supervisor on which the caller runs, if any, which new tasks don't inherit by themselves.
  var currentSupervisor: (any Supervisor)? {
    (source as? any Supervisor).flatMap { $0.isCurrent ? $0 : nil }
  }

  /// The current instant.
  public var now: Instant { Instant(offset: .nanoseconds(source.now)) }

  /// The smallest difference between two instants, which is one nanosecond.
  public var minimumResolution: Duration { .nanoseconds(1) }

  /// Suspends the current task until a deadline.
  ///
  /// - Parameters:
  ///   - deadline: The earliest instant at which to resume.
  ///   - tolerance: The acceptable delay, which this clock ignores.
  /// - Throws: `CancellationError` if the task is canceled.
  public func sleep(until deadline: Instant, tolerance: Duration? = nil) async throws {
    let deadline = min(max(deadline.offset, .zero), .nanoseconds(UInt64.max)).wholeNanoseconds
    // Suspend at least once, so that a loop of zero-length sleeps can't starve other tasks.
    // `Task.yield()` bypasses the runtime's enqueue hook, so it would leave a test's scheduler.
    if source.now >= deadline { await Task(executorPreference: currentSupervisor) {}.value }
    while source.now < deadline, !Task.isCancelled { await source.sleep(until: deadline) }
    try Task.checkCancellation()
  }
}

extension Keyspace {
  /// The clock on which the client measures time, which is virtual under `RoostTesting`.
  public var clock: ClientClock { ClientClock(supervisor) }
}

/// The implementation of a ``ClientClock``.
package protocol TimeSource: Sendable {
  /// The current time in nanoseconds.
  var now: UInt64 { get }

  /// Suspends until `deadline` or until the task is canceled, and may return early.
  func sleep(until deadline: UInt64) async
}

/// The system's monotonic clock.
package struct SystemTimeSource: TimeSource {
  /// The longest single sleep in nanoseconds, which keeps the runtime's deadline from overflowing.
  private static let maxSleep: UInt64 = 86_400_000_000_000

  package init() {}

  package var now: UInt64 { SystemClock.monotonicNanoseconds() }

  package func sleep(until deadline: UInt64) async {
    let remaining = deadline - min(deadline, now)
    try? await Task.sleep(for: .nanoseconds(min(remaining, Self.maxSleep)))
  }
}
