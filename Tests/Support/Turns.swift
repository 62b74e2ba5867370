import Synchronization
package import Testing

/// Lets a suite wait for its turn.
///
/// Tests that start processes, or that measure time, would fail beside hundreds that need every processor. So they begin
/// when those are done, and a few suites run at once. The wait is no part of a test's time limit.
package struct Turns: SuiteTrait, TestScoping {
  package func provideScope(
    for test: Test,
    testCase: Test.Case?,
    performing function: @concurrent @Sendable () async throws -> Void
  ) async throws {
    await Self.calm.value
    await Self.begin()
    defer { Self.end() }
    try await function()
  }

  private struct Queue {
    var free = 3
    var waiting: [CheckedContinuation<Void, Never>] = []
  }

  private static let queue = Mutex(Queue())

  private static func begin() async {
    await withCheckedContinuation { continuation in
      let goesOn = queue.withLock { queue in
        guard queue.free == 0 else {
          queue.free -= 1
          return true
        }
        queue.waiting.append(continuation)
        return false
      }
      if goesOn { continuation.resume() }
    }
  }

  private static func end() {
    let next = queue.withLock { queue -> CheckedContinuation<Void, Never>? in
      guard queue.waiting.isEmpty else { return queue.waiting.removeFirst() }
      queue.free += 1
      return nil
    }
    next?.resume()
  }

  /// Ends when whoever wakes gets a thread at once, for a fifth of a second; where that never is so, after five minutes.
  private static let calm = Task {
    let clock = ContinuousClock()
    let start = clock.now
    var count = 0
    while count < 40, clock.now - start < .seconds(300) {
      let due = clock.now + .milliseconds(5)
      try? await clock.sleep(until: due, tolerance: .zero)
      count = clock.now - due < .milliseconds(5) ? count + 1 : 0
    }
  }
}

extension Trait where Self == Turns {
  /// For suites that start processes or measure time.
  package static var inTurn: Self { Turns() }
}
