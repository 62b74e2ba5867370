import RoostBase

extension MVCCStore {
  /// Moves live records out of sparse retired segments, visiting up to `steps` keys from `start`.
  ///
  /// Nothing is allocated from a retired segment, so without this, a few small records that are
  /// never overwritten would pin their segments forever.
  ///
  /// - Returns: The key to resume from, or `nil` if no keys remain.
  mutating func defragmentKeys(from start: [UInt8], steps: Int) -> [UInt8]? {
    let allocator = tree.uniqueAllocator()
    var keys: [[UInt8]] = []
    var (remainingSteps, nextKey): (Int, [UInt8]?) = (steps, nil)
    tree.visit(from: start.span, to: nil) { record in
      guard remainingSteps > 0 else {
        nextKey = record.key
        return false
      }
      remainingSteps -= 1
      if allocator.isInSparseRetiredSegment(record) { keys.append(record.key) }
      return true
    }
    for key in keys {
      guard let slot = unsafe tree.pointerToLiveRecord(key.span), case let old = unsafe slot.pointee
      else { continue }
      let new = allocator.make(copyOf: old)
      // SAFETY: The tree hasn't been modified since it returned the pointer.
      unsafe slot.pointee = new
      if new.position >= changes.firstPosition {
        changes.replaceRecord(at: new.position, with: new)
      }
      allocator.deallocate(old)
    }
    return nextKey
  }
}

extension RecordAllocator {
  /// Allocates an exact copy of a record, including its checksum.
  func make(copyOf record: KeyRecord) -> KeyRecord {
    let valueByteCount = record.isEvicted ? KeyRecord.locationByteCount : record.valueByteCount
    let byteCount = KeyRecord.byteCount(record.keyByteCount, valueByteCount)
    // SAFETY: The slot is at least as large as the record, which contains no pointers.
    let slot = unsafe allocateSlot(byteCount)
    unsafe slot.copyMemory(from: record.start, byteCount: byteCount)
    return unsafe KeyRecord(start: slot)
  }
}

extension ReplicatedState {
  /// Defragments some of the live keys after an eviction, and returns the key to resume from.
  ///
  /// Returns `nil` once all keys have been visited.
  package mutating func defragmentKeys(from start: [UInt8], steps: Int) -> [UInt8]? {
    if let next = keyspace.defragmentKeys(from: start, steps: steps) { return next }
    keyspace.tree.uniqueAllocator().releaseIdleSegments()
    return nil
  }
}
