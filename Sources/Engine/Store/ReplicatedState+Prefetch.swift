import RoostWire

/// Prefetching of the records that upcoming puts will access.
extension ReplicatedState {
  /// Prefetches the keys of the next few puts, starting at `offset`, and returns the offset at
  /// which to prefetch again.
  ///
  /// Requests aren't fully parsed, because a false match only wastes a prefetch.
  func prefetch(in payload: [UInt8], from offset: Int) -> Int {
    var keys = InlineArray<16, Range<Int>>(repeating: 0..<0)
    var count = 0
    var next = offset
    while count < RecordTree.prefetchWidth {
      guard let request = Self.nextRequest(in: payload, at: &next) else { break }
      if let key = Self.putKeyRange(in: payload, request) {
        keys[count] = key
        count += 1
      }
    }
    keyspace.prefetch(keys, count: count, in: payload)
    return max(next, offset + 1)
  }

  /// Prefetches the keys of the puts among a transaction's first operations.
  func prefetch(in operations: ArraySlice<Operation>) {
    guard operations.count > 1 else { return }
    var bytes: [UInt8] = []
    var keys = InlineArray<16, Range<Int>>(repeating: 0..<0)
    var count = 0
    for operation in operations.prefix(RecordTree.prefetchWidth) {
      guard case .put(let put) = operation else { continue }
      keys[count] = bytes.count..<(bytes.count + put.key.count)
      bytes += put.key
      count += 1
    }
    keyspace.prefetch(keys, count: count, in: bytes)
  }

  /// Returns the position of a request's key in its batch, or `nil` if it doesn't look like a put.
  private static func putKeyRange(in payload: [UInt8], _ range: Range<Int>) -> Range<Int>? {
    let request = payload.span.extracting(range)
    guard let offset = RequestLayout.commandOffset(in: request) else { return nil }
    let command = request.extracting(droppingFirst: offset)
    guard KeyCommandLayout.isPut(command), let key = KeyCommandLayout.keyRange(in: command),
      !key.isEmpty
    else { return nil }
    let start = range.lowerBound + offset
    return (start + key.lowerBound)..<(start + key.upperBound)
  }
}
