import RoostWire
import Testing

@testable import RoostReplica

@Suite struct RequestPolicyTests {
  private var policy = RequestPolicy()

  @Test mutating func reportsShutdownErrorEvenWhileBootstrapping() {
    #expect(policy.rejection == nil)
    policy.isBootstrapping = true
    #expect(policy.rejection == .noQuorum)
    policy.beginShutdown()
    #expect(policy.rejection == .shuttingDown)
  }
}
