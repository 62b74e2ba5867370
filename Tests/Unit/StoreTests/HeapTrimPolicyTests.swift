import RoostStore
import Testing

@Suite struct HeapTrimPolicyTests {
  @Test func busyNodeKeepsFreedBuffersUntilLoadEnds() {
    // Each step takes a second. The sizes are in MiB, and the limit is 1,000.
    let steps: [(cpuPercent: UInt64, process: Int, state: Int, trims: Bool)] = [
      (50, 100, 50, false),  // Growing under load
      (50, 200, 100, false),
      (5, 200, 100, true),  // The load has ended
      (5, 220, 100, false),  // A light load doesn't cause one trim after another
      (50, 300, 200, false),
      (50, 300, 190, true),  // The state has shrunk
      (50, 300, 190, false),
      (50, 800, 190, true),  // Near the limit
    ]
    let budget = MemoryBudget(processByteCount: 1000 << 20)
    var policy = HeapTrimPolicy()
    var now: UInt64 = 0
    var cpuTime: UInt64 = 0
    for (index, step) in steps.enumerated() {
      now += 1_000_000_000
      cpuTime += step.cpuPercent * 10_000_000
      policy.didMeasure(cpuTime: cpuTime, now: now)
      let trims = policy.shouldTrim(
        byteCount: step.process << 20,
        stateByteCount: step.state << 20,
        budget: budget,
        now: now
      )
      #expect(trims == step.trims, "step \(index)")
      if trims { policy.didTrim(from: now, until: now + 1_000_000) }
    }
  }

  @Test func quietNodeTrimsEveryMinuteWithoutGrowing() {
    var policy = HeapTrimPolicy()
    let trims = (1...130).filter { (second: UInt64) in
      let now = second * 1_000_000_000
      policy.didMeasure(cpuTime: 0, now: now)
      return policy.shouldTrim(byteCount: 1 << 20, stateByteCount: 0, budget: .unlimited, now: now)
    }
    #expect(trims == [1, 61, 121])
  }
}
