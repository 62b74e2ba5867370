import RoostBase
import RoostWire

/// Values that commands need and that lie in files.
extension ReplicatedState {
  /// What the commands of an entry will look at and would have to wait for, as far as that can be foreseen; nil: nothing.
  ///
  /// Ranges are not looked through: a command that reads many keys waits for those that the system has not at hand.
  package mutating func valuesToAwait(for payload: [UInt8]) -> MissingValues? {
    guard !keyspace.values.isEmpty else { return nil }
    keyspace.values.beginNonblockingReads()
    var offset = 0
    while let request = Self.nextRequest(in: payload, at: &offset) {
      for key in Self.keysRead(in: payload.span.extracting(request)) {
        if let record = keyspace.find(key.span), record.isEvicted {
          _ = keyspace.values.read(record)
        }
      }
    }
    return keyspace.values.endNonblockingReads()
  }

  private static func keysRead(in request: borrowing Span<UInt8>) -> [[UInt8]] {
    guard let place = Request.commandOffset(in: request), request.count > place + 1,
      // Most are puts that want to know nothing of what was there.
      request[place] != 1 || request[place + 1] != 0,
      case .operation(let operation)? = try? Command(
        decodingAll: request.extracting(droppingFirst: place)
      )
    else { return [] }
    return operation.keysRead
  }
}

extension Operation {
  /// Keys whose values it shows, changes or compares, but for ranges.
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
