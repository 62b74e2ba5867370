import RoostBase
import RoostRaft
@testable import RoostServer
import Testing

@Suite struct MembershipReporterTests {
  @Test(arguments: [false, true])
  func logsNonMembershipOnceAndWarnsOnlyIfNodeWasRemoved(wasMember: Bool) {
    var reporter = MembershipReporter()
    let membership = Membership(bootstrap: [Member(NodeID(2), contact: [])])
    let line = reporter.report(membership, isNonMember: true, wasRemoved: wasMember)
    #expect(line?.severity == (wasMember ? .warning : .info))
    #expect(reporter.report(membership, isNonMember: true, wasRemoved: wasMember) == nil)
  }
}
