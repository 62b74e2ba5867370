import RoostBase
import RoostCodec
import RoostWire

/// Implements the `RangeStream` RPC, which sends a range at one revision as one message per page.
///
/// As in etcd, the message with the last entries also has the header, `more`, and `count`, and no
/// message is empty unless the result is. Kubernetes stops reading once it has `limit` entries. The
/// call counts the keys first, so it recognizes the last page without buffering it or reading on.
struct RangeStreamCall: EtcdCall {
  private var state: (counter: RangeReader, scan: RangeScan)?
  /// The encoded header as of the count, or no bytes before that.
  private var header: [UInt8] = []

  var heldByteCount: Int { MemoryLayout<RangeScan>.size + (state?.counter.heldByteCount ?? 0) }
  /// The size of the bounds, which count as state because any number of streams can be paused.
  var retainedByteCount: Int { state?.scan.keyByteCount ?? 0 }

  mutating func handle(
    message: borrowing Span<UInt8>,
    _ scope: inout EtcdScope
  ) throws(EtcdError) {
    var request = try EtcdError.decoding(message, RangeRequest.init(decoding:))
    let scan = try RangeScan(request)
    guard request.sortTarget == .key, !request.isDescending else {
      throw EtcdError(.unimplemented, "RangeStream does not support custom sort orders")
    }
    guard !request.hasRevisionBounds else {
      throw EtcdError(.unimplemented, "RangeStream does not support revision filters")
    }
    request.countOnly = true
    state = (try RangeReader(request), scan)
    resume(&scope)
  }

  mutating func resume(_ scope: inout EtcdScope) {
    guard let (counter, scan) = state, scope.acquire(.scan) else { return }
    if counter.isMeasured {
      scan.requestNextPage(&scope)
    } else {
      counter.continueMeasuring(&scope)
    }
  }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ scope: inout EtcdScope
  ) throws(EtcdError) {
    guard var (counter, scan) = state else { throw .unexpectedReply }
    var body: [UInt8] = []
    if counter.isMeasured {
      let entries = try scan.handle(reply, &scope.context.budget)
      let withValue = !scan.request.keysOnly
      let byteCount = entries.reduce(0) {
        $0 + $1.key.count + (withValue ? $1.value.count : 0) + 48
      }
      body.reserveCapacity(byteCount + RangeReader.summaryByteCount)
      for entry in entries {
        entry.encodeForEtcd(field: 2, from: reply, withValue: withValue, into: &body)
      }
    } else {
      try counter.measure(reply, bufferLimit: 0, &scope)
      scan.pin(counter.scan.revision)
      header = scan.request.header(at: scan.revision, &scope).encoded
    }
    state = (counter, scan)
    let count = Int(clamping: counter.totalCount)
    let limit = scan.request.limit
    let hasMore = !scan.request.countOnly && limit > 0 && limit < count
    let hasAllEntries = scan.isFinished || scan.entryCount == (hasMore ? limit : count)
    guard counter.isMeasured, hasAllEntries else {
      if !body.isEmpty { Self.send(body, &scope) }
      // Don't hold the slot while waiting for the client.
      scope.release(.scan)
      return scope.yield()
    }
    body.append(field: 3, hasMore)
    body.append(field: 4, counter.totalCount)
    Self.send(body, after: header, &scope)
    scope.end()
  }

  /// Sends a message that wraps the fields of a `RangeResponse`.
  private static func send(_ body: [UInt8], after header: [UInt8] = [], _ scope: inout EtcdScope) {
    var start: [UInt8] = []
    start.append(message: 1, byteCount: header.count + body.count)
    scope.context.budget.charge(bytes: body.count)
    scope.send(chunks: [start + header, body])
  }
}
