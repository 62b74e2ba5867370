import RoostBase
package import RoostStore
package import RoostWire

extension RequestBatch {
  /// Appends an encoded request to a batch without modifying it.
  package static func append(_ request: borrowing Span<UInt8>, to batch: inout [UInt8]) {
    batch.append(littleEndian: UInt32(request.count))
    batch.append(contentsOf: request)
  }

  /// Appends a request to a batch.
  package static func append(_ request: Request, to batch: inout [UInt8]) {
    let start = batch.count
    batch.append(littleEndian: UInt32(0))
    request.encode(into: &batch)
    batch.overwrite(at: start, littleEndian: UInt32(batch.count - start - 4))
  }
}

extension ReplicatedState {
  /// Returns a copy of the state after ``beginNewEpoch()``.
  package func restoredInNewEpoch() -> ReplicatedState {
    var restored = self
    restored.beginNewEpoch()
    return restored
  }
}
