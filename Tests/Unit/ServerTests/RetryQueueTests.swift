import RoostBase
@testable import RoostCodec
import RoostReplica
import RoostWire
@testable import RoostServer
import Testing

@Suite struct RetryQueueTests {
  private var retries = RetryQueue()
  private var sequence: NodeSequence?
  private let id = ConnectionID(slot: 3, generation: 0)

  private mutating func track(_ body: [UInt8], on id: ConnectionID, timeout: Duration = .seconds(1))
  {
    let request = CodecRequest(
      kind: .request,
      correlationID: 7,
      body: body.indices,
      retryTimeout: timeout
    )
    retries.track(request, body.span, on: id, now: .ms(0))
  }

  private mutating func reply(_ error: ErrorCode?, at time: UInt64) -> RetryQueue.Disposition {
    retries.handleReply(error, to: 7, on: id, sequence: &sequence, now: .ms(time))
  }

  @Test mutating func retriesTransientFailureAfterDelay() {
    track([1, 2], on: id)
    #expect(reply(.notLeader, at: 0) == .retryScheduled)
    #expect(retries.popDue(now: .ms(49))?.id == nil)
    #expect(retries.popDue(now: .ms(50))?.request.body == [1, 2])
    #expect(reply(nil, at: 60) == .deliver)
    #expect(retries.byteCount(on: id) == 0)
  }

  @Test mutating func newLeaderEndsOnlyCurrentDelays() {
    track([1], on: id)
    #expect(reply(.notLeader, at: 0) == .retryScheduled)
    retries.makeAllDue()
    #expect(retries.popDue(now: .ms(1))?.request.body == [1])
    #expect(reply(.busy, at: 2) == .retryScheduled)
    #expect(retries.nextDeadline == .ms(52))
  }

  @Test mutating func reportsUnknownOutcomeOnlyIfEarlierAttemptMayHaveCommitted() {
    track([1], on: id)
    #expect(reply(.notLeader, at: 0) == .retryScheduled)
    #expect(reply(.notLeader, at: 1000) == .deliver)
    track([1], on: id)
    #expect(reply(.leadershipLost, at: 0) == .retryScheduled)
    #expect(reply(.notLeader, at: 1000) == .outcomeUnknown)
  }

  @Test mutating func writeMovesToNewSessionOnlyIfItCannotHaveCommitted() {
    let original = NodeSequence(session: SessionID(3), number: SequenceNumber(1))
    track([1], on: id)
    sequence = original
    #expect(reply(.sessionExpired, at: 0) == .retryScheduled)
    #expect(retries.popDue(now: .ms(50))?.request.nodeSequence == nil)
    #expect(reply(.leadershipLost, at: 50) == .retryScheduled)
    sequence = retries.popDue(now: .ms(100))?.request.nodeSequence
    #expect(sequence == original)
    #expect(reply(.sessionExpired, at: 100) == .outcomeUnknown)
  }

  @Test mutating func byteCountIncludesOnlyRequestsRetainedForRetry() {
    track([1], on: id, timeout: .zero)
    #expect(retries.byteCount(on: id) == 0)
    track([1, 2, 3], on: id)
    track([1, 2], on: id)
    #expect(retries.byteCount(on: id) == 2)
  }

  @Test mutating func reusedSlotDoesNotInheritRetries() {
    track([1], on: id)
    #expect(reply(.busy, at: 0) == .retryScheduled)
    _ = retries.removeAll(on: id)
    #expect(retries.byteCount(on: id) == 0)
    track([2], on: ConnectionID(slot: id.slot, generation: 1))
    #expect(retries.popDue(now: .ms(50))?.id == nil)
  }
}
