import RoostBase
import RoostClient
import RoostWire
import Testing

@testable import kvctl

@Suite struct MemberChangeTests {
  private func rejection(_ code: ErrorCode) -> RoostError {
    RoostError(.membershipRefused, code.message, number: code.rawValue)
  }

  private func members(_ ids: [UInt64]) -> [MemberSummary] {
    ids.map { MemberSummary(id: .init($0), isVoter: true, address: "n\($0)", matchIndex: .zero) }
  }

  @Test func rejectionIsDefiniteOnlyIfMembershipIsKnownToBeUnchanged() {
    let old = members([1, 2, 3])
    let busy = rejection(.membershipChangeInProgress)
    #expect(!MemberChange.mayHaveChanged(despite: busy, from: old, to: old))
    #expect(MemberChange.mayHaveChanged(despite: busy, from: old, to: members([1, 2])))
    #expect(MemberChange.mayHaveChanged(despite: busy, from: old, to: nil))
    let mismatch = rejection(.membershipVersionMismatch)
    for error in [mismatch, RoostError(.timedOut, "timed out", mayHaveHappened: true)] {
      #expect(MemberChange.mayHaveChanged(despite: error, from: old, to: old))
    }
  }
}
