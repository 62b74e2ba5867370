import RoostBase
@testable import RoostServer

extension Instant {
  static func ms(_ milliseconds: UInt64) -> Instant {
    Instant(nanoseconds: milliseconds * 1_000_000)
  }
}

extension StepQueue {
  mutating func drain() -> [Step] {
    var steps: [Step] = []
    while let step = popFirst() { steps.append(step) }
    return steps
  }
}
