import RoostBase
import RoostRaft
import TestSupport
import Testing

@testable import RoostReplica

/// Tests the encodings of the values that Raft carries without interpreting them.
@Suite struct PeerEncodingTests {
  @Test func stateCheckRoundTrips() throws {
    for rawValue in UInt8(1)...7 {
      let step = try #require(StateCheck.Step(rawValue: rawValue))
      let check = StateCheck(step, at: LogIndex(77), hash: step == .request ? 0 : .max - 5)
      EncodingChecks.expectRoundTrip(check)
      EncodingChecks.expectBitFlipsChangeValue(check)
    }
  }

  @Test func rejectsInvalidStateCheck() {
    let body = StateCheck(.verdict, at: LogIndex(1)).encoded().dropFirst()
    let encodings: [[UInt8]] = [
      [0] + body, [9] + body, StateCheck(.request, at: LogIndex(1), hash: 1).encoded(),
      StateCheck(.verdict, at: LogIndex(.max)).encoded(),
    ]
    for bytes in encodings {
      #expect(throws: WireError.invalid("state check")) { try StateCheck(decodingAll: bytes) }
    }
  }

  @Test(arguments: [0, 1, 1 << 56, .max] as [UInt64], [false, true])
  func reportAttachmentRoundTrips(quota: UInt64, isOutOfMemory: Bool) {
    var report = PeerReport()
    for status in [PeerReport.SnapshotStatus.inProgress, .due, .notDue] {
      report.attach(status, isOutOfMemory: isOutOfMemory, supportedQuota: quota)
      #expect(report.snapshot == status && report.isOutOfMemory == isOutOfMemory)
      #expect(report.supportedQuota == min(quota, .max >> 3))
    }
  }

  @Test func reportMapsDiskSpaceToPenaltyAndToleratesUnknownValues() {
    var report = PeerReport()
    #expect(report.diskSpace == .available)
    for (penalty, level) in [DiskSpaceLevel.available, .low, .critical, .exhausted].enumerated() {
      report.diskSpace = level
      #expect(report.diskSpace == level && report.leadershipPenalty == penalty)
    }
    report.leadershipPenalty = .max
    report.attachment = .max
    #expect(report.diskSpace == .exhausted && report.snapshot == .notDue)
  }
}
