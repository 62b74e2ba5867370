import RoostPlatform
import TestSupport
import Testing

/// A counter that uses an event loop as its actor executor.
private actor Counter: LoopDriver {
  private nonisolated let loop: EventLoop
  private var total = 0
  private var isStopping = false

  nonisolated var unownedExecutor: UnownedSerialExecutor {
    unsafe loop.asUnownedSerialExecutor()
  }

  init() throws {
    loop = try EventLoop()
    try loop.start(named: "test", driving: self)
  }

  func add(_ amount: Int) -> Int {
    total += amount
    return total
  }

  func stop() { isStopping = true }

  nonisolated func turn(ready: [Readiness]) -> UInt64? {
    assumeIsolated { $0.isStopping ? nil : .max }
  }
}

@Suite struct EventLoopTests {
  // Invariants: H5.
  @Test(.hangTimeout)
  func serializesJobsFromConcurrentTasks() async throws {
    let counter = try Counter()
    await withTaskGroup(of: Void.self) { group in
      for _ in 0..<100 { group.addTask { for _ in 0..<100 { _ = await counter.add(1) } } }
    }
    let sum = await counter.add(0)
    #expect(sum == 10_000)
    await counter.stop()
  }

  @Test(.hangTimeout)
  func runsJobsEnqueuedAfterShutdown() async throws {
    let counter = try Counter()
    await counter.stop()
    for expected in 1...200 {
      let sum = await counter.add(1)
      #expect(sum == expected)
    }
  }
}
