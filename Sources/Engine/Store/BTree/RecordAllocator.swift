import RoostCChecksum
import RoostBase
import Synchronization

/// Plain memory for the records of one map, whose places are used again when records are forgotten.
///
/// A record is the address of its bytes, and nobody counts who knows it. So a write costs no allocation and no reference
/// count, and what history forgets is not even looked at. In exchange somebody has to say when a record is forgotten:
/// ``deallocate(_:)``.
///
/// A copy of the map shares the memory with it, and whoever of them writes next goes on in a memory of its own that keeps the
/// common one (``init(behind:)``). What is given back meanwhile waits until nobody else reads there. So copies are
/// values like any others, and another thread may read one while the original is written. Free places of the common
/// memory, which nobody reads, go to the copy that is written first.
///
/// Places of one length lie together in a segment of 64 KiB, which is given back to the system when all of them are free.
///
///     0       192   ``Segment``
///     192     ...   places, each a multiple of 16 bytes long
///
/// A record over 8 KiB gets a dedicated segment with ordinary alignment, because aligning each one
/// to 64 KiB would waste the gaps between them. It starts at offset 200, so bit 3 of a record's
/// address indicates which kind of segment holds it.
///
/// SAFETY of the class: only the allocator that owns a segment, or has claimed its free slots,
/// writes to it, and only one map mutates each allocator. A record's address identifies its
/// segment: shared segments are aligned to their size, and a dedicated segment starts at a fixed
/// offset before its record.
@safe final class RecordAllocator: @unchecked Sendable {
  /// The front of a segment.
  @safe private struct Segment {
    var usedCount: UInt32 = 0
    let placeCount: UInt32
    let placeByteCount: UInt32
    /// No word of ``free`` before this one has a free place.
    var firstWord: UInt32 = 0
    /// Neighbours among the segments with free places of that length.
    var previousOpen: UnsafeMutablePointer<Segment>?
    var nextOpen: UnsafeMutablePointer<Segment>?
    /// A bit for each place.
    var free: InlineArray<16, UInt64>
    /// Which memory made it, counted from the first of those that stand behind each other.
    let generation: UInt64
    /// Neighbours among all segments.
    var previous: UnsafeMutablePointer<Segment>?
    var next: UnsafeMutablePointer<Segment>?
    /// The number of the segment, in the order in which they are made.
    let number: UInt64
  }

  /// A list of segments.
  @safe private struct List {
    var first: UnsafeMutablePointer<Segment>?
    var last: UnsafeMutablePointer<Segment>?
  }

  /// Free places of one length, of which the last is the next to be used.
  @safe private struct FreeList {
    var slots: UnsafeMutablePointer<UnsafeMutableRawPointer>?
    var count = 0
    var capacity = 0
  }

  /// Segments begin at multiples of this, and leave 16 bytes of it to the allocator, so that the next one fits behind.
  private static let segmentInterval = 1 << 16
  private static let segmentByteCount = segmentInterval - 16
  private static let headerByteCount = 192
  /// The address bit that is set only for records in dedicated segments.
  private static let dedicatedTag = 8
  private static let dedicatedRecordOffset = headerByteCount + dedicatedTag
  /// Longer records have a segment of their own, as long as it has to be.
  private static let maxSlotByteCount = 8192
  private static let sizeClassCount = 89
  private static let deferredChunkSize = 4096
  /// How much may lie in one stock.
  private static let freeListByteLimit = 1 << 19
  /// How many segments without records may wait to be used again.
  private static let idleLimit = 1024

  private let generation: UInt64
  /// The first generation whose segments belong to this memory.
  private var firstOwned: UInt64
  /// What was there when the map was copied, as long as others read it.
  private var earlier: RecordAllocator?
  /// Whether a memory behind this one has its free places.
  private let isClaimed = Atomic(false)
  /// Whether this memory has those of ``earlier``.
  private var hasClaimed = false
  /// Records that were given back, and lie where others may still read; in pieces, since they can be many.
  private var deferredFrees: [[KeyRecord]] = []
  /// Records that waited, and can be given back now unless they lie still farther back.
  private var reclaimable: [[KeyRecord]] = []

  private var all = List()
  /// The first segment without records, which leads to the next.
  ///
  /// The allocator puts no segment into the gap that another leaves: what came in the place of values that leave memory would take
  /// as much again.
  private var idle: UnsafeMutablePointer<Segment>?
  private var idleCount = 0
  /// By the length of their places: segments where some are free.
  private let open: UnsafeMutablePointer<List>
  /// By the length of their places: free ones that segments count as used.
  private let freeLists: UnsafeMutablePointer<FreeList>
  private var hasFreeLists = false
  /// What the segments of this memory take.
  private var ownByteCount = 0
  /// The number of the next segment.
  private var nextNumber: UInt64
  /// Nothing new goes into segments with lower numbers.
  private var firstInUse: UInt64
  /// The length that was wanted last.
  private var lastSizeClass = 0

  /// An empty memory, or one that goes on from another, which it keeps.
  init(behind earlier: RecordAllocator? = nil) {
    generation = earlier.map { $0.generation + 1 } ?? 0
    firstOwned = generation
    nextNumber = earlier?.nextNumber ?? 0
    firstInUse = earlier?.firstInUse ?? 0
    self.earlier = earlier
    unsafe open = .allocate(capacity: Self.sizeClassCount)
    unsafe open.initialize(repeating: List(), count: Self.sizeClassCount)
    unsafe freeLists = .allocate(capacity: Self.sizeClassCount)
    unsafe freeLists.initialize(repeating: FreeList(), count: Self.sizeClassCount)
    guard let earlier, !earlier.isClaimed.exchange(true, ordering: .acquiring) else { return }
    hasClaimed = true
    for length in 0..<Self.sizeClassCount {
      // SAFETY: both have that many lists.
      unsafe swap(&open[length], &earlier.open[length])
    }
    swapIdle(with: earlier)
    swapFreeLists(with: earlier)
  }

  deinit {
    if hasClaimed { releaseClaim() }
    // SAFETY: nobody knows a record of this memory any more.
    unsafe open.deallocate()
    for length in 0..<Self.sizeClassCount { unsafe freeLists[length].slots?.deallocate() }
    unsafe freeLists.deallocate()
    var next = unsafe all.first
    while let segment = unsafe next {
      unsafe next = segment.pointee.next
      unsafe UnsafeMutableRawPointer(segment).deallocate()
    }
    releaseIdleSegments()
  }

  /// What all segments take, those that copies share too.
  var byteCount: Int { ownByteCount + (earlier?.byteCount ?? 0) }

  // MARK: Lengths

  /// The number of the shortest length that so many bytes fit: multiples of 16 up to 1024, then eight for each doubling.
  private static func length(for byteCount: Int) -> Int {
    guard byteCount > 1024 else { return (byteCount + 15) >> 4 }
    let last = byteCount - 1
    let bits = Int.bitWidth - last.leadingZeroBitCount
    return 57 + 8 * (bits - 11) + last >> (bits - 4)
  }

  private static func byteCount(ofLength number: Int) -> Int {
    guard number > 64 else { return 16 * number }
    let (doublings, eighth) = (number - 65).quotientAndRemainder(dividingBy: 8)
    return (9 + eighth) << (7 + doublings)
  }

  // MARK: Records

  /// Makes a record.
  func make(
    _ key: borrowing Span<UInt8>,
    _ value: borrowing Span<UInt8>,
    _ numbers: KeyRecord.Metadata
  ) -> KeyRecord {
    let start = unsafe allocateSlot(KeyRecord.byteCount(key.count, value.count))
    // SAFETY: the place is as long as it was asked for.
    return unsafe KeyRecord(at: start, key, value, numbers)
  }

  /// Makes a record of a version whose value lies in a file from now on.
  func make(storing record: KeyRecord, at place: ValueLocation) -> KeyRecord {
    record.withKey { key in
      make(
        key,
        record.metadata,
        checksum: record.checksum,
        valueByteCount: record.valueByteCount,
        storedAt: place
      )
    }
  }

  /// Makes a record whose value lies in a file.
  func make(
    _ key: borrowing Span<UInt8>,
    _ numbers: KeyRecord.Metadata,
    checksum: UInt32,
    valueByteCount: Int,
    storedAt stored: ValueLocation
  ) -> KeyRecord {
    let start = unsafe allocateSlot(KeyRecord.byteCount(key.count, KeyRecord.locationByteCount))
    // SAFETY: the place is as long as it was asked for.
    return unsafe KeyRecord(
      at: start,
      key,
      numbers,
      checksum: checksum,
      valueByteCount: valueByteCount,
      storedAt: stored
    )
  }

  /// A key's absence from `revision` on.
  func makeTombstone(for record: KeyRecord, revision: UInt64, position: UInt64) -> KeyRecord {
    let nothing: [UInt8] = []
    return record.withKey { key in
      make(
        key,
        nothing.span,
        KeyRecord.Metadata(modified: revision, created: 0, version: 0, lease: 0, position: position)
      )
    }
  }

  /// Takes back the place of a record that no name leads to any more.
  func deallocate(_ record: KeyRecord) {
    let start = unsafe UnsafeMutableRawPointer(mutating: record.start)
    let segment = unsafe Self.segment(of: start)
    guard unsafe segment.pointee.generation >= firstOwned else { return deferFree(record) }
    unsafe freeSlot(start, in: segment)
  }

  private func deferFree(_ record: KeyRecord) {
    if deferredFrees.last.map({ $0.count == Self.deferredChunkSize }) ?? true {
      var piece: [KeyRecord] = []
      piece.reserveCapacity(Self.deferredChunkSize)
      deferredFrees.append(piece)
    }
    deferredFrees[deferredFrees.count - 1].append(record)
  }

  /// Puts nothing new into the segments that are there, so that each goes back to the system once its records are forgotten.
  ///
  /// Else the few that stay of many would keep most segments.
  func retireSegments() {
    adoptParentIfUnique()
    drainFreeLists()
    if hasClaimed {
      releaseClaim()
      hasClaimed = false
    }
    firstInUse = nextNumber
    for length in 0..<Self.sizeClassCount { unsafe open[length] = List() }
  }

  /// Whether a record lies where nothing new goes, and keeps a segment that is much longer than itself.
  func isInRetiredSegment(_ record: KeyRecord) -> Bool {
    // SAFETY: every record lies in a segment that is there for as long as the record.
    let segment = unsafe Self.segment(of: UnsafeMutableRawPointer(mutating: record.start))
    return unsafe segment.pointee.number < firstInUse && segment.pointee.placeCount > 1
  }

  /// Brings near where the next records will lie, if they are as long as the last.
  func prefetch(_ count: Int) {
    var left = count
    let stock = unsafe freeLists[lastSizeClass]
    while left > 0, count - left < stock.count {
      // SAFETY: so many places are there; a hint, nothing is read.
      unsafe Prefetch.bytes(at: stock.slots?[stock.count - 1 - count + left], count: 384)
      left -= 1
    }
    // SAFETY: segments in the list belong to this memory.
    var next = unsafe open[lastSizeClass].first
    while left > 0, let segment = unsafe next {
      var word = Int(unsafe segment.pointee.firstWord)
      while word < 16, left > 0 {
        var bits = unsafe segment.pointee.free[word]
        while bits != 0, left > 0 {
          let place = unsafe Self.slotAddress(word << 6 | bits.trailingZeroBitCount, in: segment)
          unsafe Prefetch.bytes(at: place, count: 384)
          bits &= bits - 1
          left -= 1
        }
        word += 1
      }
      unsafe next = segment.pointee.nextOpen
    }
  }

  // MARK: Places

  private static func segment(
    of address: UnsafeMutableRawPointer
  ) -> UnsafeMutablePointer<Segment> {
    let bits = Int(bitPattern: address)
    let isShared = bits & dedicatedTag == 0
    let front = isShared ? bits & ~(segmentInterval - 1) : bits - dedicatedRecordOffset
    guard let start = unsafe UnsafeMutablePointer<Segment>(bitPattern: front) else {
      preconditionFailure("no record lies at the front of all memory")
    }
    return unsafe start
  }

  private static func slotAddress(
    _ number: Int,
    in segment: UnsafeMutablePointer<Segment>
  ) -> UnsafeMutableRawPointer {
    let offset = unsafe headerByteCount + number * Int(segment.pointee.placeByteCount)
    return unsafe UnsafeMutableRawPointer(segment) + offset
  }

  private func allocateSlot(_ byteCount: Int) -> UnsafeMutableRawPointer {
    if !reclaimable.isEmpty { reclaimDeferred() }
    guard byteCount <= Self.maxSlotByteCount else {
      let segment = unsafe addSegment(placeByteCount: byteCount, placeCount: 1)
      return unsafe UnsafeMutableRawPointer(segment) + Self.dedicatedRecordOffset
    }
    let length = Self.length(for: byteCount)
    lastSizeClass = length
    if unsafe freeLists[length].count > 0, let start = unsafe popFreeList(length) {
      return unsafe start
    }
    let segment = unsafe open[length].first ?? addSegment(ofLength: length)
    // SAFETY: a segment in the list has a free place, and none before `firstWord`.
    var word = Int(unsafe segment.pointee.firstWord)
    while unsafe segment.pointee.free[word] == 0 { word += 1 }
    let bits = unsafe segment.pointee.free[word]
    unsafe segment.pointee.free[word] = bits & (bits - 1)
    unsafe segment.pointee.firstWord = UInt32(word)
    unsafe segment.pointee.usedCount += 1
    if unsafe segment.pointee.usedCount == segment.pointee.placeCount {
      unsafe close(segment, length)
    }
    return unsafe Self.slotAddress(word << 6 | bits.trailingZeroBitCount, in: segment)
  }

  private func freeSlot(
    _ start: UnsafeMutableRawPointer,
    in segment: UnsafeMutablePointer<Segment>
  ) {
    let byteCount = Int(unsafe segment.pointee.placeByteCount)
    guard byteCount <= Self.maxSlotByteCount else { return unsafe remove(segment) }
    assert(unsafe Self.poison(start, byteCount))
    guard unsafe segment.pointee.number >= firstInUse else {
      unsafe segment.pointee.usedCount -= 1
      return unsafe segment.pointee.usedCount == 0 ? remove(segment) : ()
    }
    let offset = unsafe start - UnsafeMutableRawPointer(segment) - Self.headerByteCount
    let number = Int(UInt32(offset) / UInt32(byteCount))
    let (word, bit) = (number >> 6, UInt64(1) << UInt64(number & 63))
    precondition(unsafe segment.pointee.free[word] & bit == 0, "a record is given back once")
    unsafe segment.pointee.free[word] |= bit
    unsafe segment.pointee.firstWord = min(segment.pointee.firstWord, UInt32(word))
    let length = Self.length(for: byteCount)
    if unsafe segment.pointee.usedCount == segment.pointee.placeCount {
      unsafe reopen(segment, length)
    }
    unsafe segment.pointee.usedCount -= 1
    // One segment of each length stays, or a map of one record would always begin anew.
    if unsafe segment.pointee.usedCount == 0, unsafe open[length].first != open[length].last {
      unsafe close(segment, length)
      unsafe remove(segment)
    }
  }

  /// Makes what is read after its end look like nothing else; for debug builds.
  private static func poison(_ start: UnsafeMutableRawPointer, _ byteCount: Int) -> Bool {
    unsafe memset(start, 0xDB, byteCount)
    return true
  }

  // MARK: Segments

  private func addSegment(ofLength length: Int) -> UnsafeMutablePointer<Segment> {
    let byteCount = Self.byteCount(ofLength: length)
    let count = (Self.segmentByteCount - Self.headerByteCount) / byteCount
    let segment = unsafe addSegment(placeByteCount: byteCount, placeCount: count)
    unsafe reopen(segment, length)
    return unsafe segment
  }

  private func addSegment(
    placeByteCount: Int,
    placeCount: Int
  ) -> UnsafeMutablePointer<Segment> {
    let isShared = placeCount > 1
    let byteCount = isShared ? Self.segmentByteCount : Self.dedicatedRecordOffset + placeByteCount
    ownByteCount += byteCount
    let start =
      unsafe (isShared ? takeIdle() : nil)
      ?? .allocate(byteCount: byteCount, alignment: isShared ? Self.segmentInterval : 16)
    var free = InlineArray<16, UInt64>(repeating: 0)
    for word in 0..<(placeCount + 63) / 64 {
      let count = placeCount - 64 * word
      free[word] = count >= 64 ? .max : 1 << UInt64(count) - 1
    }
    // SAFETY: the front has room for the struct, and nobody else knows the memory yet.
    let segment = unsafe start.bindMemory(to: Segment.self, capacity: 1)
    unsafe segment.initialize(
      to: Segment(
        placeCount: UInt32(placeCount),
        placeByteCount: UInt32(placeByteCount),
        free: free,
        generation: generation,
        previous: all.last,
        number: nextNumber
      )
    )
    nextNumber += 1
    if let last = unsafe all.last {
      unsafe last.pointee.next = segment
    } else {
      unsafe all.first = segment
    }
    unsafe all.last = segment
    return unsafe segment
  }

  /// Takes a segment without records out of use.
  private func remove(_ segment: UnsafeMutablePointer<Segment>) {
    let isShared = unsafe segment.pointee.placeCount > 1
    unsafe ownByteCount -=
      isShared
      ? Self.segmentByteCount : Self.dedicatedRecordOffset + Int(segment.pointee.placeByteCount)
    let (previous, next) = unsafe (segment.pointee.previous, segment.pointee.next)
    if let previous = unsafe previous {
      unsafe previous.pointee.next = next
    } else {
      unsafe all.first = next
    }
    if let next = unsafe next {
      unsafe next.pointee.previous = previous
    } else {
      unsafe all.last = previous
    }
    guard isShared, idleCount < Self.idleLimit else {
      return unsafe UnsafeMutableRawPointer(segment).deallocate()
    }
    unsafe segment.pointee.next = idle
    unsafe idle = segment
    idleCount += 1
  }

  private func takeIdle() -> UnsafeMutableRawPointer? {
    guard let segment = unsafe idle else { return nil }
    unsafe idle = segment.pointee.next
    idleCount -= 1
    return UnsafeMutableRawPointer(segment)
  }

  /// Gives segments that wait to be used again back to the system.
  func releaseIdleSegments() {
    while let segment = unsafe takeIdle() { unsafe segment.deallocate() }
  }

  /// Notes that a segment has free places.
  private func reopen(_ segment: UnsafeMutablePointer<Segment>, _ length: Int) {
    let first = unsafe open[length].first
    unsafe segment.pointee.previousOpen = nil
    unsafe segment.pointee.nextOpen = first
    if let first = unsafe first {
      unsafe first.pointee.previousOpen = segment
    } else {
      unsafe open[length].last = segment
    }
    unsafe open[length].first = segment
  }

  /// Notes that a segment has no free place any more.
  private func close(_ segment: UnsafeMutablePointer<Segment>, _ length: Int) {
    let (previous, next) = unsafe (segment.pointee.previousOpen, segment.pointee.nextOpen)
    if let previous = unsafe previous {
      unsafe previous.pointee.nextOpen = next
    } else {
      unsafe open[length].first = next
    }
    if let next = unsafe next {
      unsafe next.pointee.previousOpen = previous
    } else {
      unsafe open[length].last = previous
    }
  }

  // MARK: Stocks

  /// Takes back the place of a record of which is known how long key and value are together.
  ///
  /// The next records will lie there, and nobody waits for a segment to find them. So who writes as much as is forgotten needs
  /// the stocks alone. ``drainFreeLists()`` has to follow when nothing is written.
  @inline(__always)
  func deallocate(_ record: KeyRecord, byteCount: Int) {
    let byteCount = KeyRecord.byteCount(0, byteCount)
    guard earlier == nil, firstInUse == 0, byteCount <= Self.maxSlotByteCount else {
      return deallocate(record)
    }
    let length = Self.length(for: byteCount)
    let count = unsafe freeLists[length].count
    if unsafe count == freeLists[length].capacity {
      guard makeFreeList(ofLength: length) else { return deallocate(record) }
    }
    let start = unsafe UnsafeMutableRawPointer(mutating: record.start)
    assert(unsafe Self.poison(start, Self.byteCount(ofLength: length)))
    // SAFETY: there is room for one more.
    unsafe freeLists[length].slots?[count] = start
    unsafe freeLists[length].count = count + 1
  }

  /// Makes room for a stock; false if it is there, and full.
  private func makeFreeList(ofLength length: Int) -> Bool {
    guard unsafe freeLists[length].capacity == 0 else { return false }
    let capacity = Self.freeListByteLimit / Self.byteCount(ofLength: length)
    unsafe freeLists[length].slots = .allocate(capacity: capacity)
    unsafe freeLists[length].capacity = capacity
    hasFreeLists = true
    return true
  }

  private func popFreeList(_ length: Int) -> UnsafeMutableRawPointer? {
    unsafe freeLists[length].count -= 1
    // SAFETY: so many places were there, and one more.
    return unsafe freeLists[length].slots?[freeLists[length].count]
  }

  private func swapIdle(with other: RecordAllocator) {
    unsafe swap(&idle, &other.idle)
    swap(&idleCount, &other.idleCount)
  }

  private func swapFreeLists(with other: RecordAllocator) {
    for length in 0..<Self.sizeClassCount {
      // SAFETY: both have that many.
      unsafe swap(&freeLists[length], &other.freeLists[length])
    }
    (hasFreeLists, other.hasFreeLists) = (other.hasFreeLists, hasFreeLists)
  }

  /// Leaves what is in the stocks to its segments, so that those without records go back to the system.
  func drainFreeLists() {
    guard hasFreeLists, earlier == nil else { return }
    hasFreeLists = false
    for length in 0..<Self.sizeClassCount {
      // SAFETY: all segments belong to this memory, and nobody else names the places.
      while unsafe freeLists[length].count > 0, let start = unsafe popFreeList(length) {
        unsafe freeSlot(start, in: Self.segment(of: start))
      }
      unsafe freeLists[length].slots?.deallocate()
      unsafe freeLists[length] = FreeList()
    }
  }

  // MARK: Copies

  /// Takes over what was there when the map was copied, once nobody else reads it.
  @inline(__always)
  func adoptParentIfUnique() { if earlier != nil { adoptParent() } }

  private func adoptParent() {
    while isKnownUniquelyReferenced(&earlier), let memory = earlier {
      if !hasClaimed { swapFreeLists(with: memory) }
      firstOwned = memory.firstOwned
      ownByteCount += memory.ownByteCount
      unsafe Self.join(&all, &memory.all, \.next, \.previous)
      // Free places that are not to be used any more stay out of the lists.
      for length in 0..<Self.sizeClassCount where memory.firstInUse == firstInUse {
        // SAFETY: both have that many lists.
        unsafe Self.join(&open[length], &memory.open[length], \.nextOpen, \.previousOpen)
      }
      if idleCount == 0 { swapIdle(with: memory) }
      reclaimable += deferredFrees + memory.deferredFrees + memory.reclaimable
      deferredFrees = []
      earlier = memory.earlier
      memory.earlier = nil
      hasClaimed = memory.hasClaimed
      memory.hasClaimed = false
    }
    if firstInUse > 0 { drainFreeLists() }
  }

  /// Leaves the free places of the common memory to the others; those that were used meanwhile are lost to them.
  private func releaseClaim() {
    guard let earlier else { return }
    swapFreeLists(with: earlier)
    for length in 0..<Self.sizeClassCount {
      // SAFETY: nobody else changes the segments or the lists before the claim is given up.
      var next = unsafe open[length].first
      while let segment = unsafe next {
        unsafe next = segment.pointee.nextOpen
        if unsafe segment.pointee.generation < firstOwned {
          unsafe earlier.reopen(segment, length)
        }
      }
    }
    earlier.isClaimed.store(false, ordering: .releasing)
  }

  /// Moves the segments of a list behind those of another.
  private static func join(
    _ list: inout List,
    _ other: inout List,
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
    other = List()
  }

  /// Gives back some records that waited, more if there are many; all at once would be a pause.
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
