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
  /// A plausible wall clock for a restore, in microseconds since 1970.
  package static let testWallClock: UInt64 = 1_800_000_000_000_000

  /// Returns a copy of the state after ``beginNewEpoch(at:)``.
  package func restoredInNewEpoch() -> ReplicatedState {
    var restored = self
    restored.beginNewEpoch(at: Self.testWallClock)
    return restored
  }
}
