import RoostBase
@testable import RoostServer
import Testing

@Suite struct StepQueueTests {
  private var steps = StepQueue()

  @Test mutating func summarizesRepeatedLogLines() {
    for text in ["a", "a", "b", "a"] { steps.logThrottled(.info, text, now: .ms(0)) }
    steps.logSuppressedCounts(now: .ms(30_000))
    let lines = steps.drain().compactMap { if case .log(let line) = $0 { line.text } else { nil } }
    #expect(lines == ["a", "b", "a (2 more times in 30 s)"])
  }

  @Test mutating func sendsLogRetentionOnlyWhenChanged() {
    let counts = [nil, LogIndex(5), LogIndex(5), nil].map { index in
      steps.retainLog(from: index)
      return steps.drain().count
    }
    #expect(counts == [0, 1, 0, 1])
  }
}
