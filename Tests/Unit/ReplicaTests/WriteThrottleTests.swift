import RoostBase
import RoostStore
import Testing

@testable import RoostReplica

@Suite struct WriteThrottleTests {
  private var throttle = WriteThrottle(baseline: 0)
  private var limits = MemoryLimits()

  init() { limits.byteCount = 64 << 20 }

  private mutating func pause(usedMiB: Int) -> Instant? {
    throttle.didPropose(byteCount: 1 << 20, memoryUsed: usedMiB << 20, limits: limits, now: .ms(0))
    return throttle.pausedUntil
  }

  @Test mutating func slowsToMinimumRateAsMemoryFills() {
    let pauses = [96, 112, 124, 500].map { pause(usedMiB: $0) }
    #expect(pauses == [nil, .ms(125), .ms(500), .ms(1000)])
    let admitted = [999, 1000].map { throttle.admit(now: .ms($0)) }
    #expect(admitted == [false, true])
    #expect(throttle.pausedUntil == nil)
  }

  @Test mutating func ignoresMemoryThatCannotBeEvicted() {
    #expect(throttle.isOverHardLimit(memoryUsed: 200 << 20, limits: limits))
    throttle.resetBaseline(to: 200 << 20)
    #expect(pause(usedMiB: 232) == nil)
  }

  @Test func neverThrottlesWithoutMemoryLimit() {
    #expect(!throttle.isOverHardLimit(memoryUsed: .max, limits: MemoryLimits()))
  }
}
