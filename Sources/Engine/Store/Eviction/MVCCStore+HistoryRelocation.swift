import RoostBase
import RoostWire

// Relocation of the evicted values that only the history refers to, which would otherwise keep
// their snapshot files open until the history is compacted.

extension MVCCStore {
  /// Redirects the superseded version of `key` at `position` to a copy of its value in `file`.
  ///
  /// Does nothing if that version is in memory or has been compacted.
  mutating func relocateSuperseded(
    _ key: borrowing Span<UInt8>,
    at position: UInt64,
    to location: ValueLocation,
    in file: ValueFile
  ) {
    guard !evictedValues.isEmpty, let newest = tree.find(key),
      let owner = changes.successor(of: position, newest: newest.position),
      let old = changes[owner].previous, old.isEvicted
    else { return }
    let allocator = tree.uniqueAllocator()
    let new = allocator.make(evicting: old, to: location)
    changes.replacePrevious(at: owner, with: new)
    evictedValues.add(new, in: file)
    evictedValues.remove(old)
    allocator.deallocate(old)
  }
}

extension ScannedValues {
  /// Decodes a change from a snapshot and adds the inline values of its superseded records.
  ///
  /// `end` is the offset in the snapshot stream at which `item` ends.
  mutating func add(
    change item: inout Span<UInt8>,
    endingAt end: UInt64,
    minSize: Int
  ) throws(WireError) {
    _ = try item.read(UInt64.self)
    let flags = try item.read(UInt8.self)
    if flags & 1 == 0 {
      try add(&item, endingAt: end, minSize: minSize)
    } else {
      _ = try item.readShortBytes("key", limit: Int(UInt16.max))
    }
    if flags & 4 != 0 { try add(&item, endingAt: end, minSize: minSize) }
    item = item.extracting(droppingFirst: item.count)
  }
}
