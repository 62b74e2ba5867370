import RoostBase

/// A type that can be stored in a ``SlotTable``.
protocol SlotElement: Sendable {}

extension SlotElement {
  /// Mutates the value in place, which lets callers use optional chaining without a copy.
  mutating func modify<Result>(_ body: (inout Self) -> Result) -> Result { body(&self) }
}

/// A generational slot map with O(1) lookup and IDs that are never reused.
///
/// Removing an element increments its slot's generation, so stale IDs no longer resolve. A slot
/// that runs out of generations is retired permanently. An ID has this layout:
///
///     bits    field
///     63..56  epoch, which a restore increments
///     55..25  generation
///     24..1   slot
///     0       kind
///
/// Session and lease IDs are *public*: clients see them, and may keep them while their cluster is
/// replaced by one with the same epoch. An old ID must not refer to an element of the new cluster,
/// so a slot jumps to a pseudorandom generation before it issues its first public ID. All public
/// generations have their top bit set, which leaves the smaller IDs for clients to assign.
struct SlotTable<Element: SlotElement>: Sendable {
  private struct Slot: Sendable {
    var generation: UInt32 = 1
    var nextFree: UInt32 = SlotTable.none
    var element: Element?
  }

  static var none: UInt32 { .max }
  private static var slotLimit: Int { 1 << 24 }
  private static var firstPublicGeneration: UInt32 { 1 << 30 }
  private static var generationLimit: UInt32 { 1 << 31 }

  private let kind: UInt64
  private var epoch: UInt64
  private var slots = ChunkedArray<Slot>()
  /// A bitmap of the occupied slots.
  private var usedBitmap = ChunkedArray<UInt64>()
  private var firstFree = SlotTable.none
  private(set) var count = 0

  init(kind: UInt64, epoch: UInt64 = 0) {
    self.kind = kind & 1
    self.epoch = epoch & 0xFF
  }

  /// The total number of slots, including free ones.
  var slotCount: Int { slots.count }

  /// Returns the first occupied slot at or after `slot`, or `nil` if there is none.
  func firstUsed(from slot: Int) -> Int? {
    var word = slot >> 6
    guard word < usedBitmap.count else { return nil }
    var bits = usedBitmap[word] & (UInt64.max << UInt64(slot & 63))
    while bits == 0 {
      word += 1
      guard word < usedBitmap.count else { return nil }
      bits = usedBitmap[word]
    }
    return word << 6 + bits.trailingZeroBitCount
  }

  private mutating func mark(_ slot: Int, isUsed: Bool) {
    let bit = UInt64(1) << UInt64(slot & 63)
    usedBitmap.update(slot >> 6) { word in
      if isUsed { word |= bit } else { word &= ~bit }
    }
  }

  private mutating func append(_ slot: Slot) {
    if slots.count & 63 == 0 { usedBitmap.append(0) }
    slots.append(slot)
    if slot.element != nil { mark(slots.count - 1, isUsed: true) }
  }

  /// Whether another element can be inserted.
  var hasCapacity: Bool { firstFree != Self.none || slots.count < Self.slotLimit }

  /// Whether a batch of up to 64 elements can be inserted, with a margin for retired slots.
  var hasCapacityForBatch: Bool { count < Self.slotLimit - 65_536 }

  /// Returns whether `id` may be a public ID of this cluster or of one that it replaced.
  ///
  /// Those clusters may have had a later epoch and more slots, so this allows for 8 more epochs and
  /// for at least 4,096 slots. As a result, it also matches about one in 100,000 of the IDs that
  /// clients choose at random, or more once the table has over 4,096 slots.
  func mayHaveIssued(_ id: UInt64) -> Bool {
    let slot = id >> 1 & 0xFF_FFFF
    let generation = id >> 25 & UInt64(Self.generationLimit - 1)
    return id & 1 == kind && id >> 56 <= epoch + 8 && generation >= Self.firstPublicGeneration
      && slot < max(slots.count, 4096)
  }

  /// Returns the slot for `id`, or `nil` if the element doesn't exist.
  func slot(of id: UInt64) -> UInt32? {
    let slot = id >> 1 & 0xFF_FFFF
    guard slot < slots.count, id == self.id(ofSlot: UInt32(slot)) else { return nil }
    return slots.withElement(Int(slot)) { $0.element != nil } ? UInt32(slot) : nil
  }

  /// Returns the occupied slot that an ID from an earlier epoch points to, if any.
  ///
  /// The caller must check that the element still has that ID.
  func slot(ofEarlierID id: UInt64) -> UInt32? {
    let slot = Int(id >> 1 & 0xFF_FFFF)
    guard id >> 56 < epoch, id & 1 == kind, slot < slots.count else { return nil }
    return slots.withElement(slot) { $0.element != nil } ? UInt32(slot) : nil
  }

  /// Returns the slot at which a listing resumes after `id`, or the first slot if `id` is 0.
  func slot(after id: UInt64) -> Int { id == 0 ? 0 : Int(id >> 1 & 0xFF_FFFF) + 1 }

  /// Changes the epoch in every generated ID, leaving the elements in their slots.
  mutating func advance(toEpoch epoch: UInt64) { self.epoch = epoch & 0xFF }

  /// Makes every slot choose a new generation for its next public ID.
  ///
  /// Two restores of one backup would otherwise continue with the same IDs. The epoch must have
  /// advanced, and the elements are then found only by ``slot(ofEarlierID:)``.
  mutating func resetGenerations() {
    for slot in 0..<slots.count { slots.update(slot) { $0.generation = 1 } }
  }

  /// Returns the ID of the element in `slot`.
  func id(ofSlot slot: UInt32) -> UInt64 {
    let generation = UInt64(slots.withElement(Int(slot)) { $0.generation })
    return epoch << 56 | generation << 25 | UInt64(slot) << 1 | kind
  }

  subscript(slot: UInt32) -> Element? { slots[Int(slot)].element }

  /// Calls `body` with the element in `slot`, which must be occupied.
  func withElement<Result>(_ slot: UInt32, _ body: (borrowing Element) -> Result) -> Result {
    slots.withElement(Int(slot)) { slot in
      guard let element = slot.element else { preconditionFailure("slot is empty") }
      return body(element)
    }
  }

  /// Mutates the element in `slot` in place, or returns `nil` if the slot is free.
  mutating func update<Result>(_ slot: UInt32, _ body: (inout Element) -> Result) -> Result? {
    slots.update(Int(slot)) { $0.element?.modify(body) }
  }

  /// Inserts the element that `makeElement` creates for a new ID, and returns its slot.
  ///
  /// The ID is public if there is a `seed`, which must differ between clusters.
  mutating func insert(seed: UInt64? = nil, _ makeElement: (UInt64) -> Element) -> UInt32 {
    precondition(hasCapacity, "slot table is full")
    count += 1
    if firstFree == Self.none {
      append(Slot())
      firstFree = UInt32(slots.count - 1)
    }
    let slot = firstFree
    if let seed, slots.withElement(Int(slot), { $0.generation }) < Self.firstPublicGeneration {
      let generation = Self.firstPublicGeneration | UInt32(StateHash.mix(seed) >> 34)
      slots.update(Int(slot)) { $0.generation = generation }
    }
    let element = makeElement(id(ofSlot: slot))
    firstFree = slots.update(Int(slot)) { slot in
      slot.element = element
      return slot.nextFree
    }
    mark(Int(slot), isUsed: true)
    return slot
  }

  /// Inserts an element under a public ID that isn't taken, and returns its slot.
  ///
  /// A client can take a long run of consecutive IDs, so repeated collisions skip ahead by a
  /// pseudorandom number of generations.
  mutating func insert(
    avoiding isTaken: (UInt64) -> Bool,
    seed: UInt64,
    _ makeElement: (UInt64) -> Element
  ) -> UInt32 {
    var random = SplitMix64(seed: seed)
    var skippedCount: UInt32 = 0
    while true {
      let slot = insert(seed: seed, makeElement)
      guard isTaken(id(ofSlot: slot)) else { return slot }
      remove(slot, skipping: skippedCount)
      skippedCount = UInt32(random.below(1 << 16))
    }
  }

  /// Removes and returns the element in `slot`, invalidating its ID and the slot's next
  /// `skippedCount` IDs.
  @discardableResult
  mutating func remove(_ slot: UInt32, skipping skippedCount: UInt32 = 0) -> Element? {
    let freeListHead = firstFree
    let (element, isRetired) = slots.update(Int(slot)) { slot in
      let element = slot.element.take()
      guard element != nil else { return (element, true) }
      slot.generation = min(slot.generation + 1 + skippedCount, Self.generationLimit)
      slot.nextFree = freeListHead
      return (element, slot.generation == Self.generationLimit)
    }
    guard element != nil else { return nil }
    count -= 1
    mark(Int(slot), isUsed: false)
    if !isRetired { firstFree = slot }
    return element
  }
}

extension SlotTable where Element: SnapshotElement {
  /// Encodes the slot at `index`, or the head of the free list if `index` is past the last slot.
  func encodeSlot(_ index: Int, into output: inout [UInt8]) {
    guard index < slots.count else {
      output.append(2)
      return output.append(littleEndian: firstFree)
    }
    slots.withElement(index) { slot in
      output.append(slot.element == nil ? 0 : 1)
      output.append(littleEndian: slot.generation)
      output.append(littleEndian: slot.nextFree)
      slot.element?.encode(into: &output)
    }
  }

  /// Restores one item written by ``encodeSlot(_:into:)``.
  mutating func restoreSlot(decoding input: inout Span<UInt8>) throws(WireError) {
    let kind = try input.read(UInt8.self)
    guard kind < 2 else {
      firstFree = try input.read()
      return try validateFreeList()
    }
    var slot = Slot()
    slot.generation = try input.read()
    slot.nextFree = try input.read()
    if kind == 1 {
      slot.element = try Element(decoding: &input)
      count += 1
    }
    guard slots.count < Self.slotLimit else { throw .invalid("slot count") }
    append(slot)
  }

  /// Throws if the free list contains a cycle, an occupied slot, or an out-of-range index.
  private func validateFreeList() throws(WireError) {
    var slot = firstFree
    var visitedCount = 0
    while slot != Self.none {
      guard slot < slots.count, slots[Int(slot)].element == nil, visitedCount < slots.count else {
        throw .invalid("slot free list")
      }
      visitedCount += 1
      slot = slots[Int(slot)].nextFree
    }
  }
}
