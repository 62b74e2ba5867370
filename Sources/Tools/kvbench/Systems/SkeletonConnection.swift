/// A client for `Tests/Benchmarks/skeleton.c`, which gives a lower bound on the cost of a
/// replicated store.
///
/// All integers are 4 bytes, little-endian:
/// - Request: remaining length, ID, operation (1 for put, 2 for get), key length, key, value.
/// - Response: remaining length, ID, value.
final class SkeletonConnection: BenchConnection {
  override func send(_ slot: Int) throws(LoadError) {
    let isPut = load.slots[slot].work == .put
    let keyBytes = load.options.keyBytes
    let valueBytes = isPut ? load.options.valueBytes : 0
    var cursor = output.grow(by: 16 + keyBytes + valueBytes)
    cursor.write(UInt32(12 + keyBytes + valueBytes))
    cursor.write(UInt32(slot / load.workConnectionCount))
    cursor.write(UInt32(isPut ? 1 : 2))
    cursor.write(UInt32(keyBytes))
    cursor.writeKey(load.slots[slot].key, byteCount: keyBytes)
    // SAFETY: The value is copied before the closure returns.
    if isPut { unsafe load.values.withNext { unsafe cursor.write($0) } }
    output.commit(cursor)
  }

  override func receive(_ bytes: Span<UInt8>) throws(LoadError) -> Int {
    var offset = 0
    while bytes.count - offset >= 8 {
      let length = Int(bytes.littleEndian32(at: offset))
      guard bytes.count - offset >= 4 + length else { break }
      let slot = Int(bytes.littleEndian32(at: offset + 4)) * load.workConnectionCount + index
      guard length >= 4, slot < load.slotCount else {
        throw LoadError("\(address) sent an unexpected reply")
      }
      offset += 4 + length
      try load.finish(slot, load.slots[slot].work == .put || length > 4, on: self)
    }
    return offset
  }
}
