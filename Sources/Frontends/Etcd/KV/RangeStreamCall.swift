import RoostBase
import RoostCodec
import RoostWire

/// Implements the `RangeStream` RPC, which sends a range as one message per page.
///
/// All pages are read at one revision. Only the last message has the header, `more`, and `count`,
/// so merging the messages gives the response of `Range`. Unlike `Range`, the call needs no total
/// length, so it reads each page once.
struct RangeStreamCall: EtcdCall {
  private var reader: RangeReader?

  var heldByteCount: Int { reader?.heldByteCount ?? 0 }
  /// The size of the bounds, which count as state because any number of streams can be paused.
  var retainedByteCount: Int { reader?.scan.keyByteCount ?? 0 }

  mutating func handle(
    message: borrowing Span<UInt8>,
    _ turn: inout EtcdTurn
  ) throws(EtcdError) {
    let request = try EtcdError.decoding(message) { (input) throws(WireError) in
      try RangeRequest(decoding: &input)
    }
    reader = try RangeReader(request)
    try resume(&turn)
  }

  mutating func resume(_ turn: inout EtcdTurn) throws(EtcdError) {
    guard var reader = reader.take() else { return }
    defer { self.reader = reader }
    guard turn.acquire(reader.slot) else { return }
    guard reader.isMeasured else { return reader.continueMeasuring(&turn) }
    if reader.hasAllEntries || reader.readMore(&turn) { Self.sendPage(of: &reader, &turn) }
  }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ turn: inout EtcdTurn
  ) throws(EtcdError) {
    guard var reader = reader.take() else { throw .unexpectedReply }
    defer { self.reader = reader }
    if reader.isMeasured {
      guard try reader.handleMore(reply, step: step, &turn) else { return }
    } else {
      try reader.measure(reply, bufferLimit: .max, &turn)
    }
    Self.sendPage(of: &reader, &turn)
  }

  /// Sends the buffered entries, and then ends the call or waits for the client to read them.
  private static func sendPage(of reader: inout RangeReader, _ turn: inout EtcdTurn) {
    let isLast = reader.isMeasured && reader.hasAllEntries
    var (header, entries, summary): ([UInt8], [UInt8], [UInt8]) = ([], [], [])
    reader.drainBuffer(into: &entries)
    if isLast {
      header = reader.scan.request.header(at: reader.scan.revision, &turn).encoded
      reader.encodeSummary(into: &summary)
    }
    if isLast || !entries.isEmpty {
      var start: [UInt8] = []
      start.append(message: 1, byteCount: header.count + entries.count + summary.count)
      turn.context.budget.charge(bytes: entries.count)
      turn.send(chunks: [start + header, entries, summary])
    }
    guard !isLast else { return turn.end() }
    turn.release(.scan)
    turn.yield()
  }
}
