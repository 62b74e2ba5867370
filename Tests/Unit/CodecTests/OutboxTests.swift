import RoostCodec
import Testing

/// The bytes that wait on a connection, and the events among them.
@Suite struct OutboxTests {
  /// Sends at most `limit` bytes, as a kernel with a full buffer does, and returns them with the events' bytes.
  private func send(_ outbox: inout Outbox, _ limit: Int) -> (bytes: [UInt8], events: Int) {
    var taken: [UInt8] = []
    let events = outbox.send { bytes, offset in
      let part = bytes[offset...].prefix(limit - taken.count)
      taken += part
      return part.count
    }
    return (taken, events)
  }

  @Test func bytesLeaveInOrderHoweverFewAtATime() {
    var outbox = Outbox()
    var sent: [UInt8] = []
    for round in 0..<100 {
      outbox.append { $0 += (0..<7).map { UInt8(truncatingIfNeeded: round * 7 + $0) } }
      sent += send(&outbox, 5).bytes
    }
    sent += send(&outbox, .max).bytes
    #expect(sent == (0..<700).map { UInt8(truncatingIfNeeded: $0) })
    #expect(outbox.pendingByteCount == 0)
  }

  @Test func anEventCountsOnceItsLastByteHasLeft() {
    var outbox = Outbox()
    outbox.append { $0 += [1, 2, 3] }
    outbox.append { $0 += [4, 5, 6, 7] }
    outbox.markEvent(4)
    outbox.append { $0 += [8, 9] }
    outbox.markEvent(2)
    #expect(send(&outbox, 6).events == 0)
    #expect(send(&outbox, 1).events == 4)
    #expect(send(&outbox, 9).events == 2)
    #expect(send(&outbox, 9).events == 0)
  }

  @Test func manyEventsAreCountedWhole() {
    var outbox = Outbox()
    var counted = 0
    for _ in 0..<5000 {
      outbox.append { $0 += [1, 2, 3] }
      outbox.markEvent(3)
      counted += send(&outbox, 2).events
    }
    counted += send(&outbox, .max).events
    #expect(counted == 15_000)
  }
}
