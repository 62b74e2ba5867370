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

  private var request = RangeRequest()
  private var writer: ResponseWriter?

  var heldByteCount: Int { writer?.heldByteCount ?? request.key.count + request.end.count }

  mutating func handle(
    message: borrowing Span<UInt8>,
    _ scope: inout EtcdScope
  ) throws(EtcdError) {
    request = try EtcdError.decoding(message, RangeRequest.init(decoding:))
    try resume(&scope)
  }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ scope: inout EtcdScope
  ) throws(EtcdError) {
    if let wasMeasured = writer?.isMeasured {
      try writer?.handleReply(reply, to: step, &scope)
      if !wasMeasured, let reader = writer?.readers.first { RangeCountCache.record(reader, &scope) }
      return
    }
    let canRespond = scope.hasRoom || reply.count <= Self.smallReplyByteCount
    if request.isGet, canRespond { return try respond(toGet: reply, &scope) }
    var reader = try RangeReader(request)
    RangeCountCache.apply(to: &reader, scope)
    try reader.measure(reply, bufferLimit: 0, &scope)
    RangeCountCache.record(reader, &scope)
    if reader.isMeasured, reader.hasAllEntries, canRespond { return respond(&reader, &scope) }
    guard scope.acquire(reader.slot) else { return }
    // The connection may have filled up since the slot was granted.
    guard scope.hasRoom else { return scope.yield() }
    var writer = ResponseWriter()
    writer.append(request.header(at: reader.scan.revision, &scope).encode)
    writer.append(reader)
    try writer.resume(&scope)
    self.writer = writer
  }

  mutating func resume(_ scope: inout EtcdScope) throws(EtcdError) {
    guard writer == nil else {
      try writer?.resume(&scope)
      return
    }
    guard request.isGet, case .single(let key) = try request.keys else {
      return try RangeReader(request).continueMeasuring(&scope)
    }
    let get = Get(key: key, revision: Revision(UInt64(clamping: request.revision)))
    scope.submit(.get(get), request.isSerializable ? scope.localReadLevel : .linearizable)
  }

  /// Sends the response to a get, which needs no reader.
  private func respond(
    toGet reply: borrowing Span<UInt8>,
    _ scope: inout EtcdScope
  ) throws(EtcdError) {
    var entry: EncodedPage.Entry?
    let page = try EncodedPage(reply) { entry = $0 }
    let header = request.header(at: page.revision, &scope)
    let withValue = !request.keysOnly
    scope.context.budget.charge(keys: 2)
    scope.respond(sizeHint: 64 + (withValue ? reply.count : request.key.count)) { output in
      header.encode(into: &output)
      entry?.encodeForEtcd(field: 2, from: reply, withValue: withValue, into: &output)
      output.append(field: 4, entry == nil ? 0 : 1)
    }
  }

  /// Sends a response whose entries are all in the reader's buffer.
  private func respond(_ reader: inout RangeReader, _ scope: inout EtcdScope) {
    let header = request.header(at: reader.scan.revision, &scope)
    scope.respond(sizeHint: 80 + reader.entryByteCount) { output in
      header.encode(into: &output)
      reader.drainBuffer(into: &output)
      reader.encodeSummary(into: &output)
    }
  }
}

extension RangeRequest {
  /// Returns the header of the response, given the revision that was read.
  func header(at readRevision: Revision, _ scope: inout EtcdScope) -> EtcdHeader {
    // A historical read reports the store's current revision. A read of the latest state reports
    // the revision it observed, so that the client can start a watch from there.
    scope.header(revision <= 0 ? readRevision : max(readRevision, scope.currentRevision))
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
    init?(_ reader: RangeReader, _ scope: borrowing EtcdScope) {
      let request = reader.scan.request
      guard request.limit > 0, case .range(let range) = reader.scan.keys, !request.countOnly,
        request.sortTarget == .key, !request.isDescending, !request.hasRevisionBounds
      else { return nil }
      revision = reader.scan.revision
      credential = scope.output.credential ?? scope.context.gate.connection.credential
      end = range.end
    }
  }

  private var entries: [(list: List, start: [UInt8], count: UInt64)] = []

  /// Tells a new reader the count that an earlier page of its list left, if it is cached.
  static func apply(to reader: inout RangeReader, _ scope: borrowing EtcdScope) {
    guard let list = List(reader, scope), list.revision > .zero,
      let entry = scope.context.shared[Self.self]?.entries.last(where: { $0.list == list }),
      entry.start.compare(to: reader.scan.request.key) <= 0
    else { return }
    reader.useCount(entry.count, ofRangeFrom: entry.start)
  }

  /// Records the number of keys after a page, if the reader has measured one.
  static func record(_ reader: RangeReader, _ scope: inout EtcdScope) {
    guard reader.scan.hasMore, reader.isMeasured, let list = List(reader, scope),
      let lastKey = reader.scan.lastKey
    else { return }
    var cache = scope.context.shared[Self.self] ?? Self()
    cache.entries.removeAll { $0.list == list }
    if cache.entries.count == capacity { cache.entries.removeFirst() }
    let count = reader.totalCount - min(reader.totalCount, UInt64(reader.scan.entryCount))
    cache.entries.append((list, lastKey + [0], count))
    scope.context.shared[Self.self] = cache
  }
}
