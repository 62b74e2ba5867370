import Foundation
import RoostPlatform
import Synchronization
package import Testing

/// Schedules tests that depend on real time.
///
/// Timers and unstructured tasks run on the cooperative thread pool, which the synchronous unit
/// tests saturate. Tests with this trait therefore start after that pool has drained. A limited
/// number run at once, on separate threads, so they may make blocking calls. Time spent queued is
/// included in a test's reported duration, but doesn't count toward its time limit.
package struct RealTimeTrait: SuiteTrait, TestTrait, TestScoping {
  // These tests mostly wait, so several can share a core. Full-size workloads are CPU-bound.
  private static let maxConcurrentTests = scaled(
    min(4 * ProcessInfo.processInfo.activeProcessorCount, 12),
    full: 3
  )
  private static let executor = ThreadPoolExecutor(threadCount: 2 * maxConcurrentTests)

  package var isRecursive: Bool { true }

  /// Applies the trait to whole test functions instead of individual test cases.
  ///
  /// If a test case waited for its turn to run, the wait would count toward its time limit.
  package func scopeProvider(for test: Test, testCase: Test.Case?) -> Self? {
    test.isSuite || testCase != nil ? nil : self
  }

  package func provideScope(
    for test: Test,
    testCase: Test.Case?,
    performing function: @concurrent @Sendable () async throws -> Void
  ) async throws {
    // These tests open many sockets, and the soft limit can be as low as 256.
    RoostPlatform.Process.raiseDescriptorLimit()
    await Self.poolDrained.value
    await Self.acquireSlot()
    defer { Self.releaseSlot() }
    try await withTaskExecutorPreference(Self.executor) { try await function() }
  }

  private struct Queue {
    var availableSlots = maxConcurrentTests
    var waiters: [CheckedContinuation<Void, Never>] = []
  }

  private static let queue = Mutex(Queue())

  private static func acquireSlot() async {
    await withCheckedContinuation { continuation in
      let didAcquire = queue.withLock { queue in
        guard queue.availableSlots == 0 else {
          queue.availableSlots -= 1
          return true
        }
        queue.waiters.append(continuation)
        return false
      }
      if didAcquire { continuation.resume() }
    }
  }

  private static func releaseSlot() {
    let next = queue.withLock { queue -> CheckedContinuation<Void, Never>? in
      guard queue.waiters.isEmpty else { return queue.waiters.removeFirst() }
      queue.availableSlots += 1
      return nil
    }
    next?.resume()
  }

  /// Completes when this process has stopped using the CPU.
  ///
  /// This task measures CPU time instead of wake-up latency, because load from other processes
  /// affects only the latter.
  private static let poolDrained = Task {
    var idleIntervals = 0
    // The limit keeps a thread leaked by a unit test from blocking the run forever. POSIX defines
    // the unit of `clock()` as one microsecond.
    while idleIntervals < 3, clock() < scaled(900, full: 7200) * 1_000_000 {
      let start = clock()
      try? await Task.sleep(for: .milliseconds(50))
      idleIntervals = clock() - start < 2000 ? idleIntervals + 1 : 0
    }
  }
}

extension Trait where Self == RealTimeTrait {
  /// A trait for suites that spawn processes or depend on wall-clock time.
  package static var realTime: Self { RealTimeTrait() }
}
