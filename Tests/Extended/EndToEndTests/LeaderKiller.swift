import ClusterSupport
import TestSupport
import RoostClient
import Synchronization
import Testing

extension Servers {
  /// Runs `work` while repeatedly killing and restarting the current leader, and returns its
  /// result.
  func withLeaderCrashes<Result: Sendable>(
    _ work: @escaping @Sendable () async throws -> Result
  ) async throws -> Result {
    let completions = AtomicCounter()
    let task = Task {
      defer { completions.increment() }
      return try await work()
    }
    for kills in 0..<scaled(3, full: 20) {
      let leader = try await leader()
      // Wait longer before each kill, so that `work` makes progress even on a slow machine.
      try await Task.sleep(for: .milliseconds(100) * kills)
      if kills > 0, completions.count > 0 { break }
      crash(leader)
      try start(leader)
    }
    return try await task.value
  }

  /// Creates `count` independent clients to simulate separate processes.
  func clients(_ count: Int) throws -> [ClusterClient] { try (0..<count).map { _ in try client() } }
}

/// A counter that can be shared between tasks.
final class AtomicCounter: Sendable {
  private let value = Atomic(0)
  var count: Int { value.load(ordering: .relaxed) }

  /// Increments the counter and returns the new value.
  @discardableResult
  func increment() -> Int { value.add(1, ordering: .relaxed).newValue }
}

/// An append-only list that can be shared between tasks.
final class ConcurrentList<Element: Sendable>: Sendable {
  private let state = Mutex<[Element]>([])
  var elements: [Element] { state.withLock { $0 } }
  func append(_ element: Element) { state.withLock { $0.append(element) } }
}

/// Tracks how many tasks are running a section of code concurrently.
final class ConcurrencyTracker: Sendable {
  private let state = Mutex((current: 0, peak: 0, total: 0))

  /// The highest number of tasks that were in the section at the same time.
  var peak: Int { state.withLock { $0.peak } }
  var total: Int { state.withLock { $0.total } }

  func track<Result>(_ body: () async throws -> Result) async rethrows -> Result {
    state.withLock { state in
      state.current += 1
      state.total += 1
      state.peak = max(state.peak, state.current)
    }
    defer { state.withLock { $0.current -= 1 } }
    return try await body()
  }
}
