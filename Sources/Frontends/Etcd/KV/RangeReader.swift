import RoostBase
import RoostCodec
import RoostWire

/// Produces the fields of a `RangeResponse` of any size in bounded memory.
///
/// A protobuf message starts with its length, so the reader makes two passes at one revision. The
/// first keeps the beginning of the result and reads only the sizes of the rest. The second reads
/// the rest as the client consumes it. A result that fits in the buffer needs only the first pass.
struct RangeReader: Sendable {
  private(set) var scan: RangeScan
  /// The field number of the entries.
  private let field: Int
  /// Whether the response ends with the `more` and `count` fields.
  private let includesSummary: Bool
  private var sorter: RangeSorter?
  /// The encoded entries that are ready to be sent.
  private var buffer: [UInt8] = []
  /// The scan for the second pass, which starts after the buffered entries or fills a sort window.
  private var remainder: RangeScan?
  /// The size of all encoded entries, which is final once ``isMeasured`` is `true`.
  private(set) var entryByteCount = 0

  /// The key range that remains to be counted.
  private var uncountedRange: KeyRange?
  private var countedKeys: UInt64 = 0
  /// The offset of the next `keyCount` query, or `nil` unless one query failed to count the range.
  private var countOffset: UInt64?
  /// The known size of a larger range, if the reader is counting the keys to subtract from it.
  private var enclosingCount: UInt64?

  init(_ request: RangeRequest, field: Int = 2, includesSummary: Bool = true) throws(EtcdError) {
    scan = try RangeScan(request)
    self.field = field
    self.includesSummary = includesSummary
    if case .range = scan.keys, request.sortTarget != .key { sorter = RangeSorter(request) }
    // A get reveals the count, so don't build a range for it.
    if case .single = scan.keys, !scan.isFinished { return }
    // Even an empty range needs a query, which checks the revision and the permissions.
    let range = scan.keys.range ?? KeyRange(from: request.key, to: request.key)
    if includesSummary { uncountedRange = range }
  }

  /// Handles the result of ``nextOperation`` in a transaction, which is complete or deferred.
  mutating func handle(result: Reply, _ scope: inout EtcdScope) throws(EtcdError) {
    if case .deferred(let deferred) = result { return scan.pin(deferred.point) }
    try measure(result.encoded().span, bufferLimit: 0, &scope)
    guard case .page(let page) = result else { return }
    countedKeys = page.count
    uncountedRange = nil
  }

  var heldByteCount: Int {
    let request = MemoryLayout<Self>.size + 2 * scan.keyByteCount
    return request + buffer.count + (sorter?.heldByteCount ?? 0)
  }

  /// The slot that the reader needs for work beyond its first page.
  var slot: CallSlot { sorter == nil || scan.isFinished && hasAllEntries ? .scan : .collect }

  // MARK: Measuring

  var isMeasured: Bool { scan.isFinished && uncountedRange == nil }

  /// The number of keys in the range, which is final once ``isMeasured`` is `true`.
  var totalCount: UInt64 {
    scan.totalCount ?? enclosingCount.map { $0 - min($0, countedKeys) } ?? countedKeys
  }

  /// The next read of the first pass, or `nil` if it needs no more reads.
  var nextOperation: Operation? {
    guard scan.isFinished else { return scan.nextOperation }
    guard let uncountedRange else { return nil }
    var query = scan.makeQuery(for: uncountedRange)
    query.countOnly = true
    return .range(query)
  }

  /// Derives the count from that of a range with the same end and a start that is no later.
  mutating func useCount(_ count: UInt64, ofRangeFrom start: [UInt8]) {
    guard let range = uncountedRange else { return }
    enclosingCount = count
    uncountedRange = start == range.start ? nil : KeyRange(from: start, to: range.start)
  }

  /// Submits the next read of the first pass.
  func continueMeasuring(_ scope: inout EtcdScope) {
    if let countOffset, case .range(let query)? = nextOperation {
      return scope.submit(.keyCount(query, offset: countOffset), .serializable)
    }
    if let nextOperation { scan.submit(nextOperation, &scope) } else { scope.yield() }
  }

  /// Handles the reply to ``nextOperation``.
  ///
  /// The page that pins the revision is always buffered.
  mutating func measure(
    _ reply: borrowing Span<UInt8>,
    bufferLimit: Int,
    _ scope: inout EtcdScope
  ) throws(EtcdError) {
    guard !scan.isFinished else { return try addCount(Reply(reply)) }
    let isFirstPage = !scan.isRevisionPinned
    if sorter == nil, remainder == nil, !isFirstPage, buffer.count >= bufferLimit {
      remainder = scan
    }
    let entries = try scan.handle(reply, &scope.context.budget)
    if scan.totalCount != nil { uncountedRange = nil }
    // A transaction can have many sorted ranges, which together must fit in memory.
    if scan.changeCount != nil, bufferLimit == 0 { sorter?.keepsValues = false }
    guard sorter == nil else {
      return sort(entries.map { $0.copied(from: reply) }, isFirstPage: isFirstPage, &scope)
    }
    let withValue = !scan.request.keysOnly
    for entry in entries {
      var valueByteCount = withValue ? entry.value.count : 0
      if scan.readsValueSizes {
        var field = reply.extracting(entry.value)
        guard let size = try? field.read(UInt32.self), field.isEmpty else { throw .unexpectedReply }
        valueByteCount = Int(size)
      }
      let byteCount = entry.etcdByteCount(key: entry.key.count, value: valueByteCount)
      entryByteCount += ProtobufSize.ofBytes(byteCount)
    }
    if remainder == nil { encode(entries, from: reply) } else { scan.readsValueSizes = withValue }
  }

  private mutating func sort(_ entries: [KeyValue], isFirstPage: Bool, _ scope: inout EtcdScope) {
    // A transaction's inline result can't be read again, so the first page must fit in the window.
    add(entries, spareByteCount: isFirstPage ? .max / 2 : scope.context.spareByteCount, &scope)
    guard scan.isFinished else { return }
    guard sorter?.finishMeasuringPass() == true else {
      scan = scan.restarted()
      return
    }
    entryByteCount = sorter?.encodedByteCount ?? 0
    guard isFirstPage else { return }
    // A single page is small enough to finish now, and the sorter has kept its values.
    while sorter?.isSorted == false { sorter?.sortSome(&scope.context.budget) }
    while sorter?.isEmpty == false, let batch = sorter?.nextBatch(at: scan.revision, &scope) {
      encode(batch)
    }
  }

  private mutating func addCount(_ reply: Reply) throws(EtcdError) {
    if case .inspection(.keyCount(let nextOffset, let term)) = reply {
      countedKeys &+= UInt64(bitPattern: term)
      countOffset = nextOffset
      if nextOffset == 0 { uncountedRange = nil }
      return
    }
    guard case .page(let page) = reply, let range = uncountedRange else { throw .unexpectedReply }
    scan.pin(page.revision)
    countedKeys += page.count
    countOffset = 0
    uncountedRange = page.next.map { KeyRange(from: $0, to: range.end) }
  }

  /// Frees the entries that a measured reader holds for sorting.
  ///
  /// It reads them again for output.
  mutating func discardSortWindow() {
    if sorter?.isEmpty == false { sorter?.rewind() }
  }

  // MARK: Writing

  /// Whether the buffer holds all entries that haven't been taken.
  var hasAllEntries: Bool { remainder?.isFinished != false && sorter?.isEmpty != false }

  /// The room to leave for the fields that follow the entries, which would double a full array.
  static let summaryByteCount = 16

  /// Appends the fields that follow the entries.
  func encodeSummary(into output: inout [UInt8]) {
    guard includesSummary else { return }
    output.append(field: 3, scan.hasMore || sorter?.hasMore == true)
    output.append(field: 4, totalCount)
  }

  /// Moves the buffered entries to `output`.
  mutating func drainBuffer(into output: inout [UInt8]) {
    if output.isEmpty {
      output = buffer
    } else {
      // A smaller buffer relies on the array's exponential growth.
      if buffer.count > output.count {
        output.reserveCapacity(output.count + buffer.count + Self.summaryByteCount)
      }
      output += buffer
    }
    buffer = []
  }

  /// Refills the buffer and returns `true`, or returns `false` after reading or yielding.
  mutating func readMore(_ scope: inout EtcdScope) -> Bool {
    if sorter?.needsScan == true {
      sorter?.beginNextWindow()
      remainder = scan.restarted()
    }
    if remainder?.requestNextPage(&scope) == true { return false }
    guard sorter?.isSorted != false else {
      sorter?.sortSome(&scope.context.budget)
      scope.yield()
      return false
    }
    let revision = scan.revision
    let changeCount = scan.changeCount
    guard let batch = sorter?.nextBatch(at: revision, changeCount: changeCount, &scope) else {
      return false
    }
    encode(batch)
    return true
  }

  /// Handles the reply to a read from ``readMore(_:)``, and returns whether it was the last.
  mutating func handleMore(
    _ reply: borrowing Span<UInt8>,
    step: Int,
    _ scope: inout EtcdScope
  ) throws(EtcdError) -> Bool {
    if remainder?.isFinished == false,
      let page = try remainder?.handle(reply, &scope.context.budget)
    {
      if sorter == nil {
        encode(page, from: reply)
      } else {
        let entries = page.map { $0.copied(from: reply) }
        add(entries, spareByteCount: scope.context.spareByteCount, &scope)
      }
      return true
    }
    var entry: KeyValue?
    _ = try EncodedPage(reply) { entry = $0.copied(from: reply) }
    guard let entry, sorter != nil else { throw .unexpectedReply }
    guard let batch = try sorter?.handleFetch(entry, step: step) else { return false }
    encode(batch)
    return true
  }

  /// Adds a page to the sort window.
  private mutating func add(_ entries: [KeyValue], spareByteCount: Int, _ scope: inout EtcdScope) {
    guard let byteLimit = sorter?.windowByteLimit(spareByteCount: spareByteCount) else { return }
    sorter?.add(entries, byteLimit: byteLimit, &scope.context.budget)
  }

  private mutating func encode(_ entries: [KeyValue]) {
    let withValue = !scan.request.keysOnly
    reserve(entries.reduce(0) { $0 + $1.etcdByteCount(withValue: withValue) + 5 })
    for entry in entries { entry.encodeForEtcd(field: field, withValue: withValue, into: &buffer) }
  }

  private mutating func encode(_ entries: [EncodedPage.Entry], from reply: borrowing Span<UInt8>) {
    let withValue = !scan.request.keysOnly
    reserve(entries.reduce(0) { $0 + $1.key.count + (withValue ? $1.value.count : 0) + 32 })
    for entry in entries {
      entry.encodeForEtcd(field: field, from: reply, withValue: withValue, into: &buffer)
    }
  }

  private mutating func reserve(_ byteCount: Int) {
    if buffer.isEmpty { buffer.reserveCapacity(byteCount + Self.summaryByteCount) }
  }
}
