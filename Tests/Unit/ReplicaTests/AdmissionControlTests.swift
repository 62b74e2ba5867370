import RoostBase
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

  @Test mutating func tracksHowLongQuorumHasLackedDiskSpace() {
    let changes = [0, 500].map { admission.updateQuorum(isFull: true, now: .ms($0)) }
    #expect(changes == [true, false])
    #expect(admission.hasQuorumBeenFull(for: .seconds(1), now: .ms(1000)))
    let didRecover = admission.updateQuorum(isFull: false, now: .ms(1000))
    #expect(didRecover && !admission.hasQuorumBeenFull(for: .zero, now: .ms(1000)))
  }
}
