import RoostPlatform
import Testing

@Suite struct BusyPollPolicyTests {
  @Test func pollsOnlyWhileWaitsAreShort() {
    var policy = BusyPollPolicy(limit: .microseconds(100))
    #expect(!policy.shouldPoll(at: 0), "must not poll before any activity")
    for _ in 0..<20 { policy.didWait(50_000) }
    #expect(policy.shouldPoll(at: 0))
    for _ in 0..<4 { policy.didWait(100_000_000) }
    #expect(!policy.shouldPoll(at: 0), "an idle node must not poll")
    for _ in 0..<20 { policy.didWait(190_000) }
    #expect(policy.shouldPoll(at: 0), "polling must resume when waits become short again")
  }

  @Test func keepsPollingAfterSingleLongWait() {
    var policy = BusyPollPolicy(limit: .microseconds(100))
    for _ in 0..<20 { policy.didWait(1_000) }
    policy.didWait(500_000)
    #expect(policy.shouldPoll(at: 0))
  }

  @Test func backsOffUnderCPUContention() {
    var policy = BusyPollPolicy(limit: .microseconds(100))
    for _ in 0..<20 { policy.didWait(1_000) }
    let second: UInt64 = 1_000_000_000
    let pollsAfterShortYield = policy.didYield(300_000, at: second)
    #expect(pollsAfterShortYield, "a short yield must not trigger backoff")
    #expect(policy.shouldPoll(at: second))
    let pollsAfterLongYield = policy.didYield(3_000_000, at: 10 * second)
    #expect(!pollsAfterLongYield)
    #expect(!policy.shouldPoll(at: 10 * second))
    #expect(policy.shouldPoll(at: 10 * second + second / 100))
    for _ in 0..<10 { _ = policy.didYield(3_000_000, at: 11 * second) }
    #expect(!policy.shouldPoll(at: 12 * second - 1))
    #expect(policy.shouldPoll(at: 12 * second))
    _ = policy.didYield(3_000_000, at: 20 * second)
    #expect(policy.shouldPoll(at: 20 * second + second / 100), "backoff must reset over time")
  }

  @Test func zeroLimitDisablesPolling() {
    var policy = BusyPollPolicy(limit: .zero)
    for _ in 0..<20 { policy.didWait(0) }
    #expect(!policy.shouldPoll(at: 0))
  }
}
