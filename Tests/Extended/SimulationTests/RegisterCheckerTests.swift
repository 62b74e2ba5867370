import RoostSimulation
import TestSupport
import Testing

/// Tests the linearizability checker with valid and invalid single-key histories.
@Suite struct RegisterCheckerTests {
  private static func check(_ calls: RegisterCall...) -> RegisterChecker.Verdict {
    RegisterChecker.check(calls)
  }

  private static func isRejected(_ calls: RegisterCall..., at index: Int) -> Bool {
    guard case .notLinearizable(let violation) = RegisterChecker.check(calls) else { return false }
    return violation.call == index
  }

  private static func put(
    _ value: Int64,
    _ times: ClosedRange<UInt64>,
    version: UInt64
  ) -> RegisterCall {
    RegisterCall(.put(value), .written(version: version, number: nil), during: times)
  }

  private static func indeterminatePut(_ value: Int64, _ times: ClosedRange<UInt64>) -> RegisterCall
  {
    RegisterCall(.put(value), .unknown, during: times)
  }

  private static func read(
    _ value: Int64,
    version: UInt64,
    _ times: ClosedRange<UInt64>
  ) -> RegisterCall {
    RegisterCall(.read, .observed(RegisterState(value: value, version: version)), during: times)
  }

  private static func readAbsent(_ times: ClosedRange<UInt64>) -> RegisterCall {
    RegisterCall(.read, .observed(.absent), during: times)
  }

  private static func add(
    _ delta: Int64,
    _ times: ClosedRange<UInt64>,
    version: UInt64,
    result: Int64
  ) -> RegisterCall {
    RegisterCall(.add(delta), .written(version: version, number: result), during: times)
  }

  // MARK: Linearizable histories

  @Test func acceptsSequentialHistory() {
    #expect(
      Self.check(
        Self.put(1, 1...2, version: 1),
        Self.read(1, version: 1, 3...4),
        Self.put(2, 5...6, version: 2),
        Self.read(2, version: 2, 7...8)
      ) == .linearizable
    )
  }

  @Test func concurrentReadMaySeeOldOrNewValue() {
    for readCall in [Self.readAbsent(2...3), Self.read(1, version: 1, 2...3)] {
      #expect(Self.check(Self.put(1, 1...4, version: 1), readCall) == .linearizable)
    }
  }

  @Test func acceptsEitherOutcomeOfIndeterminateWrite() {
    #expect(Self.check(Self.indeterminatePut(1, 1...9), Self.readAbsent(10...11)) == .linearizable)
    #expect(
      Self.check(Self.indeterminatePut(1, 1...9), Self.read(1, version: 1, 10...11))
        == .linearizable
    )
  }

  @Test func acceptsDelayedIndeterminateWrite() {
    #expect(
      Self.check(
        Self.indeterminatePut(1, 1...20),
        Self.put(2, 2...3, version: 1),
        Self.read(2, version: 1, 4...5),
        Self.read(1, version: 2, 6...7)
      ) == .linearizable
    )
  }

  @Test func failedConditionalWriteHasNoEffect() {
    #expect(
      Self.check(
        Self.put(1, 1...2, version: 1),
        RegisterCall(.putIf(.absent, 2), .rejected, during: 3...4),
        Self.read(1, version: 1, 5...6)
      ) == .linearizable
    )
  }

  // MARK: Non-linearizable histories

  @Test func detectsStaleRead() {
    #expect(
      Self.isRejected(
        Self.put(1, 1...2, version: 1),
        Self.put(2, 3...4, version: 2),
        Self.read(1, version: 1, 5...6),
        at: 2
      )
    )
  }

  @Test func detectsLostAcknowledgedWrite() {
    #expect(Self.isRejected(Self.put(1, 1...2, version: 1), Self.readAbsent(3...4), at: 1))
  }

  @Test func detectsWriteAppliedTwice() {
    #expect(
      Self.isRejected(
        Self.put(1, 1...2, version: 1),
        Self.put(2, 3...4, version: 2),
        Self.read(1, version: 3, 5...6),
        at: 2
      )
    )
    #expect(
      Self.isRejected(
        Self.add(5, 1...2, version: 1, result: 5),
        Self.read(10, version: 2, 3...4),
        at: 1
      )
    )
  }

  @Test func detectsIndeterminateWriteAppliedTwice() {
    #expect(
      Self.isRejected(
        Self.indeterminatePut(1, 1...20),
        Self.read(1, version: 1, 2...3),
        Self.put(2, 4...5, version: 2),
        Self.read(1, version: 3, 6...7),
        at: 3
      )
    )
  }

  @Test func detectsNonMonotonicReads() {
    #expect(
      Self.isRejected(
        Self.put(1, 1...20, version: 1),
        Self.read(1, version: 1, 2...3),
        Self.readAbsent(4...5),
        at: 2
      )
    )
  }

  @Test func detectsReadOfUnwrittenValue() {
    #expect(Self.isRejected(Self.put(1, 1...2, version: 1), Self.read(9, version: 1, 3...4), at: 1))
  }

  @Test func detectsReadOfFutureWrite() {
    #expect(Self.isRejected(Self.read(1, version: 1, 1...2), Self.put(1, 3...4, version: 1), at: 0))
  }

  @Test func detectsWriteAppliedAfterCallEnds() {
    #expect(
      Self.isRejected(
        Self.indeterminatePut(1, 1...4),
        Self.readAbsent(5...6),
        Self.read(1, version: 1, 7...8),
        at: 2
      )
    )
  }

  @Test func detectsWrongConditionalWriteResult() {
    let put = RegisterCall(
      .putIf(.absent, 2),
      .written(version: 2, number: nil),
      during: 3...4
    )
    #expect(Self.isRejected(Self.put(1, 1...2, version: 1), put, at: 1))
    let rejectedPut = RegisterCall(.putIf(.present, 2), .rejected, during: 3...4)
    #expect(Self.isRejected(Self.put(1, 1...2, version: 1), rejectedPut, at: 1))
  }

  @Test func detectsSuccessfulDeleteOfAbsentKey() {
    let delete = RegisterCall(.delete, .deleted(true), during: 1...2)
    #expect(Self.isRejected(delete, at: 0))
  }

  /// Each read is consistent with some order of the writes, but no single order satisfies all
  /// reads.
  @Test func detectsReadsWithConflictingWriteOrder() {
    #expect(
      Self.isRejected(
        Self.indeterminatePut(1, 1...50),
        Self.indeterminatePut(2, 1...50),
        Self.read(1, version: 1, 2...3),
        Self.read(2, version: 2, 4...5),
        Self.read(1, version: 1, 6...7),
        at: 4
      )
    )
  }

  @Test func acceptsLongConcurrentHistory() {
    var calls: [RegisterCall] = []
    for index in 0..<5000 as Range<UInt64> {
      calls.append(Self.put(Int64(index), 4 * index...4 * index + 9, version: index + 1))
      let readCall = Self.read(Int64(index), version: index + 1, 4 * index + 2...4 * index + 10)
      calls.append(readCall)
    }
    #expect(RegisterChecker.check(calls) == .linearizable)
  }

  /// In a full test run, this history is as long as the longest simulated history and has four
  /// concurrent calls.
  @Test func detectsStaleReadAtEndOfLongHistory() {
    var calls: [RegisterCall] = []
    let callCount = scaled(4000, full: 100_000)
    for index in 0..<UInt64(callCount / 2) {
      calls.append(Self.put(Int64(index), 4 * index...4 * index + 9, version: index + 1))
      let readCall = Self.read(Int64(index), version: index + 1, 4 * index + 2...4 * index + 10)
      calls.append(readCall)
    }
    #expect(RegisterChecker.check(calls) == .linearizable)
    calls.append(Self.read(1, version: 2, 300_000...300_001))
    guard case .notLinearizable(let violation) = RegisterChecker.check(calls) else {
      Issue.record("failed to detect a stale read at the end of a long history")
      return
    }
    #expect(violation.call == callCount)
  }
}
