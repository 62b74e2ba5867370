import RoostBase

/// Leases, under ids of the store's own or of their clients' choice.
struct LeaseTable: Sendable {
  private(set) var slots: SlotTable<LeaseRecord>
  /// Slots by the ids that clients chose, most significant byte first.
  private var named = RecordTree()

  init(epoch: UInt64) { slots = SlotTable(kind: 1, epoch: epoch) }

  var count: Int { slots.count }
  var hasCapacity: Bool { slots.hasCapacity }

  /// Whether a client chose that id for a lease that is still there.
  func isNamed(_ id: UInt64) -> Bool {
    named.count > 0 && named.slot(under: id.bigEndianBytes) != nil
  }

  /// The slot that `id` names, if its lease is still there.
  func slot(of id: UInt64) -> UInt32? {
    // A slot whose lease has an id of a client's choice is not found under its own.
    if let slot = slots.slot(of: id), slots.withElement(slot, { $0.id == id }) { return slot }
    return named.count > 0 ? named.slot(under: id.bigEndianBytes) : nil
  }

  /// The first slot to list after the lease `id`; 0: from the beginning.
  func firstUsed(after id: UInt64) -> Int? {
    let start = slot(of: id).map { Int($0) + 1 } ?? (id == 0 ? 0 : Int(id >> 1 & 0xFF_FFFF) + 1)
    return slots.firstUsed(from: start)
  }

  subscript(slot: UInt32) -> LeaseRecord? { slots[slot] }

  func withElement<Result>(_ slot: UInt32, _ body: (borrowing LeaseRecord) -> Result) -> Result {
    slots.withElement(slot, body)
  }

  mutating func update<Result>(_ slot: UInt32, _ body: (inout LeaseRecord) -> Result) -> Result? {
    slots.update(slot, body)
  }

  /// Gives a new lease a slot, and an id unless the client has chosen one; answers the id.
  mutating func insert(named name: UInt64? = nil, _ make: (UInt64) -> LeaseRecord) -> UInt64 {
    if let name {
      let slot = slots.insert { _ in make(name) }
      named.setSlot(slot, under: name.bigEndianBytes)
      return name
    }
    while true {
      let slot = slots.insert(make)
      let id = slots.id(ofSlot: slot)
      guard isNamed(id) else { return id }
      // A client was there first: the slot's next generation has another id.
      slots.remove(slot)
    }
  }

  mutating func remove(_ slot: UInt32) {
    guard let lease = slots.remove(slot), isNamed(lease.id) else { return }
    named.remove(lease.id.bigEndianBytes.span)
  }

  // MARK: Snapshots

  mutating func restoreSlot(decoding input: inout Span<UInt8>) throws(WireError) {
    try slots.restoreSlot(decoding: &input)
  }

  /// Finds the ids that clients chose, once all slots are restored.
  mutating func rebuildNameIndex() throws(WireError) {
    var next = 0
    while let slot = slots.firstUsed(from: next) {
      next = slot + 1
      guard let lease = slots[UInt32(slot)], lease.id != slots.id(ofSlot: UInt32(slot)) else {
        continue
      }
      guard self.slot(of: lease.id) == nil else { throw .invalid("lease id") }
      named.setSlot(UInt32(slot), under: lease.id.bigEndianBytes)
    }
  }
}
