import RoostBase
import RoostCodec
import RoostWire

/// Implements the `Range` RPC.
///
/// The first read needs no slot, because most ranges are small. If its result turns out to need one
/// and none is free, the call discards the result and starts over when it gets a slot.
struct RangeCall: EtcdCall {
  /// The size of a reply that is kept even if the client isn't reading its responses.
  private static let smallReplyByteCount = 2 << 10

  /// The reader in its initial state.
  private var reader: RangeReader?
  private var writer: ResponseWriter?

  var heldByteCount: Int { writer?.heldByteCount ?? reader?.heldByteCount ?? 0 }

  mutating func handle(
    message: borrowing Span<UInt8>,
    _ turn: inout EtcdTurn
  ) throws(EtcdError) {
    let request = try EtcdError.decoding(message) { (input) throws(WireError) in
      try RangeRequest(decoding: &input)
    }
    var reader = try RangeReader(request)
    RangeCountCache.apply(to: &reader, turn)
    reader.continueMeasuring(&turn)
    self.reader = reader
  }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ turn: inout EtcdTurn
  ) throws(EtcdError) {
    if let wasMeasured = writer?.isMeasured {
      try writer?.handleReply(reply, to: step, &turn)
      if !wasMeasured, let reader = writer?.readers.first { RangeCountCache.record(reader, &turn) }
      return
    }
    guard var reader else { throw .unexpectedReply }
    try reader.measure(reply, bufferLimit: 0, &turn)
    RangeCountCache.record(reader, &turn)
    if reader.isMeasured, reader.hasAllEntries,
      turn.hasRoom || reply.count <= Self.smallReplyByteCount
    {
      return Self.respond(&reader, &turn)
    }
    guard turn.acquire(reader.slot) else { return }
    // The connection may have filled up since the slot was granted.
    guard turn.hasRoom else { return turn.yield() }
    var writer = ResponseWriter()
    writer.append(Self.header(for: reader, &turn).encode)
    writer.append(reader)
    try writer.resume(&turn)
    self.writer = writer
  }

  mutating func resume(_ turn: inout EtcdTurn) throws(EtcdError) {
    try writer?.resume(&turn)
    if writer == nil { reader?.continueMeasuring(&turn) }
  }

  static func header(for reader: RangeReader, _ turn: inout EtcdTurn) -> EtcdHeader {
    // A historical read reports the store's current revision. A read of the latest state reports
    // the revision it observed, so that the client can start a watch from there.
    let revision = reader.scan.revision
    let isLatestRead = reader.scan.request.revision <= 0
    return turn.header(isLatestRead ? revision : max(revision, turn.currentRevision))
  }

  /// Sends a response whose entries are all in the reader's buffer.
  private static func respond(_ reader: inout RangeReader, _ turn: inout EtcdTurn) {
    let header = header(for: reader, &turn)
    turn.respond(sizeHint: 80 + reader.entryByteCount) { output in
      header.encode(into: &output)
      reader.drainBuffer(into: &output)
      reader.encodeSummary(into: &output)
    }
  }
}

/// The number of keys that remain after the most recent pages of paginated lists.
///
/// Every page reports the number of keys from its start to the end of the range. The store's cost
/// for that count grows with the number of writes since the list's revision. The previous page's
/// count gives the same result at no cost.
private struct RangeCountCache: Sendable {
  private static let capacity = 32

  /// The properties that all pages of one list have in common.
  private struct List: Equatable, Sendable {
    let revision: Revision
    let credential: Credential
    let end: [UInt8]?

    /// Identifies the list that a reader's page belongs to, or returns `nil` if it can't be a page.
    init?(_ reader: RangeReader, _ turn: EtcdTurn) {
      let request = reader.scan.request
      guard request.limit > 0, case .range(let range) = reader.scan.keys, !request.countOnly,
        !request.isAtEmptyRevision,
        request.sortTarget == .key, !request.isDescending, request.filter == nil
      else { return nil }
      revision = reader.scan.revision
      credential = turn.output.credential ?? turn.context.gate.connection.credential
      end = range.end
    }
  }

  private var entries: [(list: List, start: [UInt8], count: UInt64)] = []

  /// Tells a new reader the count that an earlier page of its list left, if it is cached.
  static func apply(to reader: inout RangeReader, _ turn: EtcdTurn) {
    guard let list = List(reader, turn), list.revision > .zero,
      let entry = turn.context.shared[Self.self]?.entries.last(where: { $0.list == list }),
      entry.start.compare(to: reader.scan.request.key) <= 0
    else { return }
    reader.useCount(entry.count, ofRangeFrom: entry.start)
  }

  /// Records the number of keys after a page, if the reader has measured one.
  static func record(_ reader: RangeReader, _ turn: inout EtcdTurn) {
    guard reader.scan.hasMore, reader.isMeasured, let list = List(reader, turn),
      let lastKey = reader.scan.lastKey
    else { return }
    var cache = turn.context.shared[Self.self] ?? Self()
    cache.entries.removeAll { $0.list == list }
    if cache.entries.count == capacity { cache.entries.removeFirst() }
    let count = reader.totalCount - min(reader.totalCount, UInt64(reader.scan.entryCount))
    cache.entries.append((list, lastKey + [0], count))
    turn.context.shared[Self.self] = cache
  }
}
