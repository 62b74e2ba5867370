import RoostBase
import RoostWire

/// The leases, keyed by generated or client-assigned ID.
struct LeaseTable: Sendable {
  private(set) var slots: SlotTable<LeaseRecord>
  /// An index from big-endian client-assigned IDs to slots.
  private var customIDs = RecordTree()

  init(epoch: UInt64) { slots = SlotTable(kind: 1, epoch: epoch) }

  var count: Int { slots.count }
  var hasCapacity: Bool { slots.hasCapacity }

  /// Returns whether `id` is the client-assigned ID of an existing lease.
  func isCustomID(_ id: LeaseNumber) -> Bool {
    slot(ofCustomID: id) != nil
  }

  private func slot(ofCustomID id: LeaseNumber) -> UInt32? {
    guard customIDs.count > 0 else { return nil }
    // A renewal looks up thousands of IDs, so avoid allocating the key.
    let key = InlineArray<8, UInt8> { UInt8(truncatingIfNeeded: id.rawValue >> (56 - 8 * $0)) }
    return customIDs.find(key.span).map { UInt32($0.payload) }
  }

  /// Returns the slot for `id`, or `nil` if the lease doesn't exist.
  func slot(of id: LeaseNumber) -> UInt32? { slot(ofGeneratedID: id) ?? slot(ofCustomID: id) }

  /// Returns the slot of a lease whose ID was generated in this epoch or before a restore.
  private func slot(ofGeneratedID id: LeaseNumber) -> UInt32? {
    guard let slot = slots.slot(of: id.rawValue) ?? slots.slot(ofEarlierID: id.rawValue) else {
      return nil
    }
    // A lease with a client-assigned ID must not be reachable through its slot's generated ID.
    return slots.withElement(slot) { $0.id == id } ? slot : nil
  }

  /// Starts generating IDs in a new epoch, while existing leases keep theirs.
  mutating func advance(toEpoch epoch: UInt64) { slots.advance(toEpoch: epoch) }

  /// Makes the IDs of a new epoch independent of those that the slots have had.
  mutating func resetGenerations() { slots.resetGenerations() }

  /// Returns the first occupied slot after the lease `id`, starting from the beginning if `id`
  /// is 0.
  func firstUsed(after id: LeaseNumber) -> Int? {
    let start = slot(of: id).map { Int($0) + 1 } ?? slots.slot(after: id.rawValue)
    return slots.firstUsed(from: start)
  }

  subscript(slot: UInt32) -> LeaseRecord? { slots[slot] }

  func withElement<Result>(_ slot: UInt32, _ body: (borrowing LeaseRecord) -> Result) -> Result {
    slots.withElement(slot, body)
  }

  mutating func update<Result>(_ slot: UInt32, _ body: (inout LeaseRecord) -> Result) -> Result? {
    slots.update(slot, body)
  }

  /// Inserts a lease and returns its slot, generating an ID unless the client supplied one.
  ///
  /// `seed` makes a generated ID differ from those of other clusters.
  mutating func insert(
    customID: LeaseNumber?,
    seed: UInt64,
    _ makeLease: (LeaseNumber) -> LeaseRecord
  ) -> UInt32 {
    if let customID {
      let slot = slots.insert { _ in makeLease(customID) }
      customIDs.setSlot(slot, forKey: customID.bigEndianBytes)
      return slot
    }
    func makeElement(_ id: UInt64) -> LeaseRecord { makeLease(LeaseNumber(id)) }
    guard customIDs.count > 0 else { return slots.insert(seed: seed, makeElement) }
    return slots.insert(
      avoiding: { [customIDs] in customIDs.slot(forKey: $0.bigEndianBytes) != nil },
      seed: seed,
      makeElement
    )
  }

  mutating func remove(_ slot: UInt32) -> LeaseRecord? {
    guard let lease = slots.remove(slot) else { return nil }
    if isCustomID(lease.id) { customIDs.remove(lease.id.bigEndianBytes.span) }
    return lease
  }

  // MARK: Snapshots

  mutating func restoreSlot(decoding input: inout Span<UInt8>) throws(WireError) {
    try slots.restoreSlot(decoding: &input)
  }

  /// Rebuilds the index of client-assigned IDs after all slots have been restored.
  mutating func rebuildCustomIDIndex() throws(WireError) {
    var next = 0
    while let slot = slots.firstUsed(from: next) {
      next = slot + 1
      guard let lease = slots[UInt32(slot)], self.slot(ofGeneratedID: lease.id) != UInt32(slot)
      else {
        continue
      }
      guard self.slot(of: lease.id) == nil else { throw .invalid("lease id") }
      customIDs.setSlot(UInt32(slot), forKey: lease.id.bigEndianBytes)
    }
  }
}
