import RoostWire
import Testing

@testable import RoostReplica

@Suite struct AdmissionControlTests {
  private var admission = AdmissionControl()

  @Test mutating func reportsShutdownErrorEvenWhileBootstrapping() {
    #expect(admission.rejection == nil)
    admission.isBootstrapping = true
    #expect(admission.rejection == .noQuorum)
    admission.beginShutdown()
    #expect(admission.rejection == .shuttingDown)
  }
}
