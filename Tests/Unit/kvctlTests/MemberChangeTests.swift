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

  @Test func nodeAdvancesOnlyByReceivingSnapshotOrReducingLag() {
    let observations: [(byteCount: UInt64?, lag: UInt64, advances: Bool)] = [
      (0, 100, true), (0, 110, false), (5, 120, true), (nil, 130, false), (5, 140, false),
      // The node restarts, receives the whole snapshot, and then trails a busy leader.
      (0, 150, false), (2, 160, true), (2, 155, true), (2, 158, false), (2, 155, false),
    ]
    var progress = CatchUpMonitor.Progress()
    for (index, (byteCount, lag, advances)) in observations.enumerated() {
      let didAdvance = progress.record(snapshotByteCount: byteCount, lag: lag)
      #expect(didAdvance == advances, "observation \(index)")
    }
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
