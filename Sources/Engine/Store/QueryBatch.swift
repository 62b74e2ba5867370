import RoostBase
package import RoostWire

/// A batch of encoded queries stored in one contiguous buffer.
package struct QueryBatch: Sendable {
  fileprivate private(set) var bytes: [UInt8] = []
  /// The end offset of each query, which is also the start of the next one.
  private var endOffsets: [Int] = []

  package init() {}

  package var count: Int { endOffsets.count }

  /// Appends an encoded query and returns its index.
  package mutating func add(_ query: borrowing Span<UInt8>) -> Int {
    bytes.append(contentsOf: query)
    endOffsets.append(bytes.count)
    return endOffsets.count - 1
  }

  /// Returns a copy of the encoded query at `index`.
  package func query(at index: Int) -> [UInt8] { bytes.span.extracting(range(at: index)).copied() }

  fileprivate func range(at index: Int) -> Range<Int> {
    (index > 0 ? endOffsets[index - 1] : 0)..<endOffsets[index]
  }
}

extension ReplicatedState {
  /// Executes the query at `index` in the batch and appends its reply.
  ///
  /// This periodically prefetches the records for upcoming queries, so it is fastest when called in
  /// index order.
  ///
  /// - Returns: The approximate number of keys or other items visited.
  @discardableResult
  package func read(
    _ batch: QueryBatch,
    at index: Int,
    by credential: Credential = .none,
    into output: inout [UInt8]
  ) -> Int {
    if index % RecordTree.prefetchWidth == 0 { prefetch(in: batch, from: index) }
    return read(batch.bytes.span.extracting(batch.range(at: index)), by: credential, into: &output)
  }

  private func prefetch(in batch: QueryBatch, from index: Int) {
    var keys = InlineArray<16, Range<Int>>(repeating: 0..<0)
    var count = 0
    for queryIndex in index..<min(index + RecordTree.prefetchWidth, batch.count) {
      let query = batch.range(at: queryIndex)
      guard let key = Self.fastPathKeyRange(batch.bytes.span.extracting(query)) else { continue }
      keys[count] = query.lowerBound + key.lowerBound..<query.lowerBound + key.upperBound
      count += 1
    }
    keyspace.tree.prefetchVersions(keys, count: count, in: batch.bytes)
  }
}
