import RoostBase
import RoostWire

/// Preloading of the evicted values that commands will read.
extension ReplicatedState {
  /// Returns the evicted values that the entry is expected to need and that can't be read without
  /// blocking, or `nil` if there are none.
  ///
  /// Ranges aren't scanned, so a range operation can still block on values that aren't in the page
  /// cache.
  package mutating func valuesToAwait(for payload: [UInt8]) -> MissingValues? {
    guard !keyspace.evictedValues.isEmpty else { return nil }
    keyspace.evictedValues.beginNonblockingReads()
    var offset = 0
    while let request = Self.nextRequest(in: payload, at: &offset) {
      for key in Self.keysRead(in: payload.span.extracting(request)) {
        if let record = keyspace.find(key.span), record.isEvicted {
          _ = keyspace.evictedValues.read(record)
        }
      }
    }
    return keyspace.evictedValues.endNonblockingReads()
  }

  private static func keysRead(in request: borrowing Span<UInt8>) -> [[UInt8]] {
    guard let offset = Request.commandOffset(in: request), request.count > offset + 1,
      // Most commands are plain puts, which don't read the old value, so skip decoding them.
      request[offset] != 1 || request[offset + 1] != 0,
      case .operation(let operation)? = try? Command(
        decodingAll: request.extracting(droppingFirst: offset)
      )
    else { return [] }
    return operation.keysRead
  }
}

extension Operation {
  /// The keys whose values the operation returns, updates, or compares, excluding ranges.
  fileprivate var keysRead: [[UInt8]] {
    switch self {
    case .put(let put): put.options.readsValue ? [put.key] : []
    case .delete(let delete): delete.options.readsValue ? [delete.key] : []
    case .update(let update): [update.key]
    case .get(let get): [get.key]
    case .deleteRange, .range: []
    case .transaction(let transaction):
      transaction.compares.compactMap { compare in
        if case .value(let key, _) = compare.subject { key } else { nil }
      } + (transaction.then + transaction.otherwise).flatMap(\.keysRead)
    }
  }
}

extension WriteOptions {
  fileprivate var readsValue: Bool {
    if case .value? = condition { return true }
    return wantsPrevious
  }
}
