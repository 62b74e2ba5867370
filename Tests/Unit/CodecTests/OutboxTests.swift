import RoostCodec
import Testing

/// Tests a connection's send buffer and its accounting of event bytes.
@Suite struct OutboxTests {
  /// Simulates a partial socket write of at most `limit` bytes.
  ///
  /// Returns the bytes written and the total size in bytes of the events that this write finished
  /// sending.
  private func send(_ outbox: inout Outbox, _ limit: Int) -> (bytes: [UInt8], events: Int) {
    var written: [UInt8] = []
    let events = outbox.send { bytes, offset in
      let chunk = bytes[offset...].prefix(limit - written.count)
      written += chunk
      return chunk.count
    }
    return (written, events)
  }

  @Test func preservesByteOrderAcrossPartialWrites() {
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

  @Test func countsEventOnlyWhenFullySent() {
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

  @Test func countsAllEventBytesWithLargeBacklog() {
    var outbox = Outbox()
    var eventByteCount = 0
    for _ in 0..<5000 {
      outbox.append { $0 += [1, 2, 3] }
      outbox.markEvent(3)
      eventByteCount += send(&outbox, 2).events
    }
    eventByteCount += send(&outbox, .max).events
    #expect(eventByteCount == 15_000)
  }
}
