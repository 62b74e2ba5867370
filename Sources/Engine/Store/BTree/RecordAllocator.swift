import RoostCChecksum
import RoostBase
import RoostWire
import Synchronization

/// A slab allocator for the records of one ``RecordTree``.
///
/// Records are plain pointers, so a write needs no heap allocation or reference counting, and
/// compaction can free records without reading them. In exchange, every record must be freed
/// explicitly with ``deallocate(_:)``.
///
/// Copies of a tree share an allocator. When a copy is mutated, it creates a child allocator that
/// retains the shared one as its parent. Freeing a record in the parent is deferred until the
/// parent is uniquely referenced. This gives trees value semantics and lets another thread read a
/// copy while the original is mutated. The first child to be created claims the parent's free
/// slots, which no reader accesses.
///
/// Slots of the same size class are grouped into 64 KiB segments. A segment is released when all of
/// its slots are free.
///
///     offset  size  contents
///     0       320   ``Segment``
///     320     ...   slots, each a multiple of 16 bytes
///
/// A record over 8 KiB gets a dedicated segment. Dedicated segments have ordinary alignment,
/// because aligning each one to 64 KiB would waste the gaps between them. The record starts at
/// offset 328, an odd multiple of 8, so bit 3 of a record's address is set only if its segment is
/// dedicated.
///
/// SAFETY: Only the allocator that owns a segment, or has claimed its free slots, writes to it, and
/// only one tree mutates each allocator. A record's address identifies its segment: shared segments
/// are aligned to their size, and a dedicated segment starts at a fixed offset before its record.
@safe final class RecordAllocator: @unchecked Sendable {
  /// The header at the start of each segment.
  @safe private struct Segment {
    var usedCount: UInt32 = 0
    let slotCount: UInt32
    let slotByteCount: UInt32
    /// The index of the first word of ``freeBitmap`` that may contain a free slot.
    var firstFreeWord: UInt32 = 0
    /// The previous segment in this size class's list of open segments, which have free slots.
    var previousOpen: UnsafeMutablePointer<Segment>?
    var nextOpen: UnsafeMutablePointer<Segment>?
    /// One bit per slot, set if the slot is free.
    var freeBitmap: InlineArray<32, UInt64>
    /// The generation of the allocator that created the segment.
    let generation: UInt64
    /// The previous segment in the list of all segments.
    var previous: UnsafeMutablePointer<Segment>?
    var next: UnsafeMutablePointer<Segment>?
    /// Whether the segment takes no new records, so that it can be emptied and released.
    var isRetired = false
  }

  /// A doubly linked list of segments.
  @safe private struct SegmentList {
    var first: UnsafeMutablePointer<Segment>?
    var last: UnsafeMutablePointer<Segment>?
  }

  /// A stack of free slots of one size class.
  @safe private struct FreeList {
    var slots: UnsafeMutablePointer<UnsafeMutableRawPointer>?
    var count = 0
    var capacity = 0
  }

  /// The alignment of shared segments.
  ///
  /// Segments are 16 bytes smaller than this, leaving space for malloc's header so that they can be
  /// allocated back to back.
  private static let segmentAlignment = 1 << 16
  private static let segmentByteCount = segmentAlignment - 16
  private static let headerByteCount = 320
  /// The address bit that is set only for records in dedicated segments.
  private static let dedicatedTag = 8
  private static let dedicatedRecordOffset = headerByteCount + dedicatedTag
  /// The size above which a record gets a dedicated segment.
  private static let maxSlotByteCount = 8192
  private static let sizeClassCount = 89
  private static let deferredChunkSize = 4096
  /// The maximum total size of the slots in one free list.
  private static let freeListByteLimit = 1 << 19
  /// The maximum number of empty segments cached for reuse.
  private static let maxIdleSegments = 1024

  private let generation: UInt64
  /// The oldest generation whose segments this allocator owns.
  private var firstOwnedGeneration: UInt64
  /// The allocator shared with other copies of the tree, or `nil` once it has been adopted.
  private var parent: RecordAllocator?
  /// Whether a child allocator has claimed this allocator's free slots.
  private let isClaimed = Atomic(false)
  /// Whether this allocator has claimed the free slots of ``parent``.
  private var holdsParentClaim = false
  /// Freed records that other copies may still read, chunked to avoid large reallocations.
  private var deferredFrees: [[KeyRecord]] = []
  /// Deferred records that can now be freed, unless they belong to an ancestor that is still
  /// shared.
  private var reclaimable: [[KeyRecord]] = []

  private var allSegments = SegmentList()
  /// The head of the list of empty segments cached for reuse.
  ///
  /// malloc doesn't reuse the gap left by one aligned segment for another. Without this cache, new
  /// records wouldn't reuse the memory freed by compaction.
  private var idleHead: UnsafeMutablePointer<Segment>?
  private var idleCount = 0
  /// The segments that have free slots, indexed by size class.
  private let openSegments: UnsafeMutablePointer<SegmentList>
  /// Cached free slots that their segments still count as used, indexed by size class.
  private let freeLists: UnsafeMutablePointer<FreeList>
  private var hasFreeLists = false
  /// The total size of the segments that this allocator owns.
  private var ownedByteCount = 0
  /// The total size of the free slots in those segments.
  private var freeSlotByteCount = 0
  /// Whether records are being moved out of retired segments, whose slots must not be reused.
  private var isDefragmenting: Bool
  /// The size class of the most recent allocation.
  private var lastSizeClass = 0

  /// Creates an empty allocator, claiming the free slots of `parent` unless another child has them.
  init(inheriting parent: RecordAllocator? = nil) {
    generation = parent.map { $0.generation + 1 } ?? 0
    firstOwnedGeneration = generation
    isDefragmenting = parent?.isDefragmenting ?? false
    self.parent = parent
    unsafe openSegments = .allocate(capacity: Self.sizeClassCount)
    unsafe openSegments.initialize(repeating: SegmentList(), count: Self.sizeClassCount)
    unsafe freeLists = .allocate(capacity: Self.sizeClassCount)
    unsafe freeLists.initialize(repeating: FreeList(), count: Self.sizeClassCount)
    guard let parent, !parent.isClaimed.exchange(true, ordering: .acquiring) else { return }
    holdsParentClaim = true
    for sizeClass in 0..<Self.sizeClassCount {
      // SAFETY: Both allocators have `sizeClassCount` lists.
      unsafe swap(&openSegments[sizeClass], &parent.openSegments[sizeClass])
    }
    swapIdleSegments(with: parent)
    swapFreeLists(with: parent)
  }

  deinit {
    if holdsParentClaim { releaseClaim() }
    // SAFETY: No references to this allocator's records remain.
    unsafe openSegments.deallocate()
    for sizeClass in 0..<Self.sizeClassCount { unsafe freeLists[sizeClass].slots?.deallocate() }
    unsafe freeLists.deallocate()
    var next = unsafe allSegments.first
    while let segment = unsafe next {
      unsafe next = segment.pointee.next
      unsafe UnsafeMutableRawPointer(segment).deallocate()
    }
    releaseIdleSegments()
  }

  /// The total size of all segments, including idle ones and those shared with copies.
  var byteCount: Int { ownedByteCount + idleByteCount + (parent?.byteCount ?? 0) }

  /// The size of the free slots and idle segments, which is exact only if there is no parent.
  var unusedByteCount: Int { freeSlotByteCount + idleByteCount }

  private var idleByteCount: Int { idleCount * Self.segmentByteCount }

  // MARK: Size classes

  /// Returns the smallest size class that fits `byteCount` bytes.
  ///
  /// Slot sizes are multiples of 16 up to 1,024 bytes. Above that, there are eight classes per
  /// power of two.
  private static func sizeClass(for byteCount: Int) -> Int {
    guard byteCount > 1024 else { return (byteCount + 15) >> 4 }
    let lastOffset = byteCount - 1
    let bits = Int.bitWidth - lastOffset.leadingZeroBitCount
    return 57 + 8 * (bits - 11) + lastOffset >> (bits - 4)
  }

  private static func byteCount(ofClass sizeClass: Int) -> Int {
    guard sizeClass > 64 else { return 16 * sizeClass }
    let (doublings, step) = (sizeClass - 65).quotientAndRemainder(dividingBy: 8)
    return (9 + step) << (7 + doublings)
  }

  // MARK: Records

  /// Allocates a record and copies the key and value into it.
  func make(
    _ key: borrowing Span<UInt8>,
    _ value: borrowing Span<UInt8>,
    _ metadata: KeyRecord.Metadata
  ) -> KeyRecord {
    let start = unsafe allocateSlot(metadata.headerByteCount + key.count + value.count)
    // SAFETY: The slot is at least as large as the record.
    return unsafe KeyRecord(
      at: start,
      key,
      value,
      metadata,
      checksum: KeyRecord.checksum(of: key, value)
    )
  }

  /// Allocates a record that has the checksum of `value`, and so the same hash, but no value.
  ///
  /// This lets a backup be verified in less memory than restoring it takes.
  func make(
    _ key: borrowing Span<UInt8>,
    omitting value: borrowing Span<UInt8>,
    _ metadata: KeyRecord.Metadata
  ) -> KeyRecord {
    let start = unsafe allocateSlot(metadata.headerByteCount + key.count)
    let checksum = KeyRecord.checksum(of: key, value)
    // SAFETY: The slot is at least as large as the record.
    return unsafe KeyRecord(
      at: start,
      key,
      value.extracting(first: 0),
      metadata,
      checksum: checksum
    )
  }

  /// Allocates a tombstone that marks the record's key as deleted at `revision`.
  func makeTombstone(for record: KeyRecord, revision: Revision, position: UInt64) -> KeyRecord {
    let emptyValue: [UInt8] = []
    return record.withKey { key in
      make(
        key,
        emptyValue.span,
        KeyRecord.Metadata(
          modified: revision,
          created: .zero,
          version: 0,
          lease: .zero,
          position: position
        )
      )
    }
  }

  /// Frees an unreferenced record, deferring the free if a copy of the tree may still read it.
  func deallocate(_ record: KeyRecord) {
    let start = unsafe UnsafeMutableRawPointer(mutating: record.start)
    let segment = unsafe Self.segment(of: start)
    guard unsafe segment.pointee.generation >= firstOwnedGeneration else {
      return deferFree(record)
    }
    unsafe freeSlot(start, in: segment)
  }

  private func deferFree(_ record: KeyRecord) {
    if deferredFrees.last.map({ $0.count == Self.deferredChunkSize }) ?? true {
      var chunk: [KeyRecord] = []
      chunk.reserveCapacity(Self.deferredChunkSize)
      deferredFrees.append(chunk)
    }
    deferredFrees[deferredFrees.count - 1].append(record)
  }

  /// Prefetches the next `count` free slots of the most recently used size class.
  func prefetch(_ count: Int) {
    var remaining = count
    let freeList = unsafe freeLists[lastSizeClass]
    while remaining > 0, count - remaining < freeList.count {
      // SAFETY: The index is within the free list, and prefetching doesn't dereference the slot.
      unsafe Prefetch.bytes(at: freeList.slots?[freeList.count - 1 - count + remaining], count: 384)
      remaining -= 1
    }
    // SAFETY: This allocator owns or has claimed every segment in the list.
    var next = unsafe openSegments[lastSizeClass].first
    while remaining > 0, let segment = unsafe next {
      var word = Int(unsafe segment.pointee.firstFreeWord)
      while word < 32, remaining > 0 {
        var bits = unsafe segment.pointee.freeBitmap[word]
        while bits != 0, remaining > 0 {
          let slot = unsafe Self.slotAddress(word << 6 | bits.trailingZeroBitCount, in: segment)
          unsafe Prefetch.bytes(at: slot, count: 384)
          bits &= bits - 1
          remaining -= 1
        }
        word += 1
      }
      unsafe next = segment.pointee.nextOpen
    }
  }

  // MARK: Slots

  private static func segment(
    of address: UnsafeMutableRawPointer
  ) -> UnsafeMutablePointer<Segment> {
    let bits = Int(bitPattern: address)
    let isShared = bits & dedicatedTag == 0
    let base = isShared ? bits & ~(segmentAlignment - 1) : bits - dedicatedRecordOffset
    guard let start = unsafe UnsafeMutablePointer<Segment>(bitPattern: base) else {
      preconditionFailure("record address maps to a null segment")
    }
    return unsafe start
  }

  private static func slotAddress(
    _ index: Int,
    in segment: UnsafeMutablePointer<Segment>
  ) -> UnsafeMutableRawPointer {
    let offset = unsafe headerByteCount + index * Int(segment.pointee.slotByteCount)
    return unsafe UnsafeMutableRawPointer(segment) + offset
  }

  private func allocateSlot(_ byteCount: Int) -> UnsafeMutableRawPointer {
    if !reclaimable.isEmpty { reclaimDeferred() }
    guard byteCount <= Self.maxSlotByteCount else {
      let segment = unsafe addSegment(slotByteCount: byteCount, slotCount: 1)
      return unsafe UnsafeMutableRawPointer(segment) + Self.dedicatedRecordOffset
    }
    let sizeClass = Self.sizeClass(for: byteCount)
    lastSizeClass = sizeClass
    if unsafe freeLists[sizeClass].count > 0, let start = unsafe popFreeList(sizeClass) {
      return unsafe start
    }
    let segment = unsafe openSegments[sizeClass].first ?? addSegment(ofClass: sizeClass)
    // SAFETY: An open segment has a free slot at or after `firstFreeWord`.
    var word = Int(unsafe segment.pointee.firstFreeWord)
    while unsafe segment.pointee.freeBitmap[word] == 0 { word += 1 }
    let bits = unsafe segment.pointee.freeBitmap[word]
    unsafe segment.pointee.freeBitmap[word] = bits & (bits - 1)
    unsafe segment.pointee.firstFreeWord = UInt32(word)
    unsafe segment.pointee.usedCount += 1
    freeSlotByteCount -= Int(unsafe segment.pointee.slotByteCount)
    if unsafe segment.pointee.usedCount == segment.pointee.slotCount {
      unsafe removeFromOpenList(segment, sizeClass)
    }
    return unsafe Self.slotAddress(word << 6 | bits.trailingZeroBitCount, in: segment)
  }

  private func freeSlot(
    _ start: UnsafeMutableRawPointer,
    in segment: UnsafeMutablePointer<Segment>
  ) {
    let byteCount = Int(unsafe segment.pointee.slotByteCount)
    guard byteCount <= Self.maxSlotByteCount else { return unsafe remove(segment) }
    unsafe Self.poison(start, byteCount)
    freeSlotByteCount += byteCount
    guard unsafe !segment.pointee.isRetired else {
      unsafe segment.pointee.usedCount -= 1
      return unsafe segment.pointee.usedCount == 0 ? remove(segment) : ()
    }
    let offset = unsafe start - UnsafeMutableRawPointer(segment) - Self.headerByteCount
    let slotIndex = Int(UInt32(offset) / UInt32(byteCount))
    let word = slotIndex >> 6
    let bit = UInt64(1) << UInt64(slotIndex & 63)
    precondition(unsafe segment.pointee.freeBitmap[word] & bit == 0, "double free of a record")
    unsafe segment.pointee.freeBitmap[word] |= bit
    unsafe segment.pointee.firstFreeWord = min(segment.pointee.firstFreeWord, UInt32(word))
    let sizeClass = Self.sizeClass(for: byteCount)
    if unsafe segment.pointee.usedCount == segment.pointee.slotCount {
      unsafe addToOpenList(segment, sizeClass)
    }
    unsafe segment.pointee.usedCount -= 1
    // Keep one segment per size class, so that a nearly empty tree doesn't repeatedly create and
    // release it.
    if unsafe segment.pointee.usedCount == 0,
      unsafe openSegments[sizeClass].first != openSegments[sizeClass].last
    {
      unsafe removeFromOpenList(segment, sizeClass)
      unsafe remove(segment)
    }
  }

  /// Overwrites a freed slot with a recognizable pattern to expose use-after-free in tests.
  private static func poison(_ start: UnsafeMutableRawPointer, _ byteCount: Int) {
    #if INJECTED_BUGS || EXPENSIVE_CHECKS
    unsafe memset(start, 0xDB, byteCount)
    #endif
  }

  // MARK: Segments

  private func addSegment(ofClass sizeClass: Int) -> UnsafeMutablePointer<Segment> {
    let byteCount = Self.byteCount(ofClass: sizeClass)
    let count = (Self.segmentByteCount - Self.headerByteCount) / byteCount
    let segment = unsafe addSegment(slotByteCount: byteCount, slotCount: count)
    unsafe addToOpenList(segment, sizeClass)
    freeSlotByteCount += count * byteCount
    return unsafe segment
  }

  private func addSegment(
    slotByteCount: Int,
    slotCount: Int
  ) -> UnsafeMutablePointer<Segment> {
    precondition(MemoryLayout<Segment>.size <= Self.headerByteCount, "header is too large")
    let isShared = slotCount > 1
    let byteCount = isShared ? Self.segmentByteCount : Self.dedicatedRecordOffset + slotByteCount
    ownedByteCount += byteCount
    let start =
      unsafe (isShared ? popIdleSegment() : nil)
      ?? .allocate(byteCount: byteCount, alignment: isShared ? Self.segmentAlignment : 16)
    var free = InlineArray<32, UInt64>(repeating: 0)
    for word in 0..<(slotCount + 63) / 64 {
      let count = slotCount - 64 * word
      free[word] = count >= 64 ? .max : 1 << UInt64(count) - 1
    }
    // SAFETY: The header fits at the start of the allocation, which isn't shared yet.
    let segment = unsafe start.bindMemory(to: Segment.self, capacity: 1)
    unsafe segment.initialize(
      to: Segment(
        slotCount: UInt32(slotCount),
        slotByteCount: UInt32(slotByteCount),
        freeBitmap: free,
        generation: generation,
        previous: allSegments.last
      )
    )
    if let last = unsafe allSegments.last {
      unsafe last.pointee.next = segment
    } else {
      unsafe allSegments.first = segment
    }
    unsafe allSegments.last = segment
    return unsafe segment
  }

  /// Unlinks an empty segment and either caches or deallocates it.
  private func remove(_ segment: UnsafeMutablePointer<Segment>) {
    let isShared = unsafe segment.pointee.slotCount > 1
    unsafe ownedByteCount -=
      isShared
      ? Self.segmentByteCount : Self.dedicatedRecordOffset + Int(segment.pointee.slotByteCount)
    if isShared {
      freeSlotByteCount -= Int(unsafe segment.pointee.slotCount * segment.pointee.slotByteCount)
    }
    let previous = unsafe segment.pointee.previous
    let next = unsafe segment.pointee.next
    if let previous = unsafe previous {
      unsafe previous.pointee.next = next
    } else {
      unsafe allSegments.first = next
    }
    if let next = unsafe next {
      unsafe next.pointee.previous = previous
    } else {
      unsafe allSegments.last = previous
    }
    guard isShared, idleCount < Self.maxIdleSegments else {
      return unsafe UnsafeMutableRawPointer(segment).deallocate()
    }
    unsafe segment.pointee.next = idleHead
    unsafe idleHead = segment
    idleCount += 1
  }

  private func popIdleSegment() -> UnsafeMutableRawPointer? {
    guard let segment = unsafe idleHead else { return nil }
    unsafe idleHead = segment.pointee.next
    idleCount -= 1
    return UnsafeMutableRawPointer(segment)
  }

  /// Deallocates the empty segments cached for reuse.
  private func releaseIdleSegments() {
    while let segment = unsafe popIdleSegment() { unsafe segment.deallocate() }
  }

  /// Adds a segment that has free slots to the open list for its size class.
  private func addToOpenList(_ segment: UnsafeMutablePointer<Segment>, _ sizeClass: Int) {
    let first = unsafe openSegments[sizeClass].first
    unsafe segment.pointee.previousOpen = nil
    unsafe segment.pointee.nextOpen = first
    if let first = unsafe first {
      unsafe first.pointee.previousOpen = segment
    } else {
      unsafe openSegments[sizeClass].last = segment
    }
    unsafe openSegments[sizeClass].first = segment
  }

  private func removeFromOpenList(_ segment: UnsafeMutablePointer<Segment>, _ sizeClass: Int) {
    let previous = unsafe segment.pointee.previousOpen
    let next = unsafe segment.pointee.nextOpen
    if let previous = unsafe previous {
      unsafe previous.pointee.nextOpen = next
    } else {
      unsafe openSegments[sizeClass].first = next
    }
    if let next = unsafe next {
      unsafe next.pointee.previousOpen = previous
    } else {
      unsafe openSegments[sizeClass].last = previous
    }
  }

  // MARK: Free lists

  /// Frees a record onto a free list, given the combined length of its header, key, and value.
  ///
  /// This fast path avoids a cache miss on the segment header. When writes and compaction proceed
  /// at the same rate, the free lists serve every allocation. Call ``drainFreeLists()`` when writes
  /// stop.
  @inline(__always)
  func deallocate(_ record: KeyRecord, byteCount: Int) {
    guard parent == nil, !isDefragmenting, byteCount <= Self.maxSlotByteCount else {
      return deallocate(record)
    }
    let sizeClass = Self.sizeClass(for: byteCount)
    let count = unsafe freeLists[sizeClass].count
    if unsafe count == freeLists[sizeClass].capacity {
      guard makeFreeList(forClass: sizeClass) else { return deallocate(record) }
    }
    let start = unsafe UnsafeMutableRawPointer(mutating: record.start)
    unsafe Self.poison(start, Self.byteCount(ofClass: sizeClass))
    // SAFETY: `count` is less than the free list's capacity.
    unsafe freeLists[sizeClass].slots?[count] = start
    unsafe freeLists[sizeClass].count = count + 1
  }

  /// Allocates the free list for a size class, or returns `false` if it already exists.
  private func makeFreeList(forClass sizeClass: Int) -> Bool {
    guard unsafe freeLists[sizeClass].capacity == 0 else { return false }
    let capacity = Self.freeListByteLimit / Self.byteCount(ofClass: sizeClass)
    unsafe freeLists[sizeClass].slots = .allocate(capacity: capacity)
    unsafe freeLists[sizeClass].capacity = capacity
    hasFreeLists = true
    return true
  }

  private func popFreeList(_ sizeClass: Int) -> UnsafeMutableRawPointer? {
    unsafe freeLists[sizeClass].count -= 1
    // SAFETY: Callers check that the free list isn't empty.
    return unsafe freeLists[sizeClass].slots?[freeLists[sizeClass].count]
  }

  private func swapIdleSegments(with other: RecordAllocator) {
    unsafe swap(&idleHead, &other.idleHead)
    swap(&idleCount, &other.idleCount)
  }

  private func swapFreeLists(with other: RecordAllocator) {
    for sizeClass in 0..<Self.sizeClassCount {
      // SAFETY: Both allocators have `sizeClassCount` free lists.
      unsafe swap(&freeLists[sizeClass], &other.freeLists[sizeClass])
    }
    (hasFreeLists, other.hasFreeLists) = (other.hasFreeLists, hasFreeLists)
  }

  /// Moves the slots in the free lists back to their segments so that empty segments can be
  /// released.
  func drainFreeLists() {
    guard hasFreeLists, parent == nil else { return }
    hasFreeLists = false
    for sizeClass in 0..<Self.sizeClassCount {
      // SAFETY: This allocator owns every segment, and the slots are unreferenced.
      while unsafe freeLists[sizeClass].count > 0, let start = unsafe popFreeList(sizeClass) {
        unsafe freeSlot(start, in: Self.segment(of: start))
      }
      unsafe freeLists[sizeClass].slots?.deallocate()
      unsafe freeLists[sizeClass] = FreeList()
    }
  }

  // MARK: Defragmentation

  /// Whether a copy of the tree may still read some of the records.
  var hasParent: Bool { parent != nil }

  /// Frees some of the records that copies of the tree have released, if there are any.
  ///
  /// Allocations free them too, but an idle tree makes none.
  func reclaimReleasedRecords() -> Bool {
    guard !reclaimable.isEmpty else { return false }
    for record in reclaimable.removeLast() { deallocate(record) }
    return true
  }

  /// Retires the segments that are at least an eighth empty, and returns whether there are any.
  ///
  /// The caller must ``relocate(_:)`` every record, and then call ``endDefragmentation()``.
  func beginDefragmentation() -> Bool {
    precondition(parent == nil, "cannot retire segments that a copy of the tree may allocate from")
    drainFreeLists()
    // SAFETY: This allocator owns every segment.
    var next = unsafe allSegments.first
    while let segment = unsafe next {
      let header = unsafe segment.pointee
      unsafe next = header.next
      guard header.slotCount > 1, 8 * header.usedCount <= 7 * header.slotCount else { continue }
      if !header.isRetired {
        unsafe removeFromOpenList(segment, Self.sizeClass(for: Int(header.slotByteCount)))
        unsafe segment.pointee.isRetired = true
      }
      if header.usedCount == 0 { unsafe remove(segment) } else { isDefragmenting = true }
    }
    return isDefragmenting
  }

  /// Returns whether a record keeps a retired segment from being released.
  func isInRetiredSegment(_ record: KeyRecord) -> Bool {
    // SAFETY: A segment outlives its records.
    unsafe Self.segment(of: UnsafeMutableRawPointer(mutating: record.start)).pointee.isRetired
  }

  /// Frees a record and returns an exact copy, including its checksum.
  func relocate(_ record: KeyRecord) -> KeyRecord {
    let byteCount = record.headerByteCount + record.byteCount
    // SAFETY: The slot is at least as large as the record, which contains no pointers.
    let slot = unsafe allocateSlot(byteCount)
    unsafe slot.copyMemory(from: record.start, byteCount: byteCount)
    deallocate(record)
    return unsafe KeyRecord(start: slot)
  }

  /// Deallocates the segments that have become empty.
  func endDefragmentation() {
    isDefragmenting = false
    releaseIdleSegments()
  }

  // MARK: Copy-on-write

  /// Takes ownership of the parent's segments if no other copy of the tree references them.
  @inline(__always)
  func adoptParentIfUnique() { if parent != nil { adoptParent() } }

  private func adoptParent() {
    while isKnownUniquelyReferenced(&parent), let ancestor = parent {
      if !holdsParentClaim { swapFreeLists(with: ancestor) }
      firstOwnedGeneration = ancestor.firstOwnedGeneration
      ownedByteCount += ancestor.ownedByteCount
      freeSlotByteCount += ancestor.freeSlotByteCount
      unsafe Self.join(&allSegments, &ancestor.allSegments, \.next, \.previous)
      for sizeClass in 0..<Self.sizeClassCount {
        // SAFETY: Both allocators have `sizeClassCount` lists.
        unsafe Self.join(
          &openSegments[sizeClass],
          &ancestor.openSegments[sizeClass],
          \.nextOpen,
          \.previousOpen
        )
      }
      if idleCount == 0 { swapIdleSegments(with: ancestor) }
      reclaimable += deferredFrees + ancestor.deferredFrees + ancestor.reclaimable
      deferredFrees = []
      parent = ancestor.parent
      ancestor.parent = nil
      holdsParentClaim = ancestor.holdsParentClaim
      ancestor.holdsParentClaim = false
    }
  }

  /// Releases the claim on the parent's free slots so that another child can use them.
  ///
  /// Slots that this allocator has already used aren't returned.
  private func releaseClaim() {
    guard let parent else { return }
    swapFreeLists(with: parent)
    for sizeClass in 0..<Self.sizeClassCount {
      // SAFETY: The claim grants exclusive access to the segments and lists until it's released.
      var next = unsafe openSegments[sizeClass].first
      while let segment = unsafe next {
        unsafe next = segment.pointee.nextOpen
        if unsafe segment.pointee.generation < firstOwnedGeneration {
          unsafe parent.addToOpenList(segment, sizeClass)
        }
      }
    }
    parent.isClaimed.store(false, ordering: .releasing)
  }

  /// Moves all segments from `other` to the end of `list`.
  private static func join(
    _ list: inout SegmentList,
    _ other: inout SegmentList,
    _ next: WritableKeyPath<Segment, UnsafeMutablePointer<Segment>?>,
    _ previous: WritableKeyPath<Segment, UnsafeMutablePointer<Segment>?>
  ) {
    guard let first = unsafe other.first else { return }
    if let last = unsafe list.last {
      unsafe last.pointee[keyPath: next] = first
      unsafe first.pointee[keyPath: previous] = last
    } else {
      unsafe list.first = first
    }
    unsafe list.last = other.last
    other = SegmentList()
  }

  /// Frees a batch of deferred records.
  ///
  /// The batch grows with the backlog, but stays small to avoid a long pause.
  private func reclaimDeferred() {
    for _ in 0..<min(4 + reclaimable.count / 8, 64) {
      guard let last = reclaimable.indices.last, let record = reclaimable[last].popLast() else {
        break
      }
      if reclaimable[last].isEmpty { reclaimable.removeLast() }
      deallocate(record)
    }
  }
}
