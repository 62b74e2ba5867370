/// A fixed-size table of request slots, stored at stable addresses for cheap access.
@safe final class InFlightTable {
  let count: Int
  private let base: UnsafeMutablePointer<Slot>

  init(count: Int) {
    self.count = count
    // SAFETY: The memory is initialized immediately and freed in `deinit`. `Slot` is a trivial
    // type.
    unsafe base = .allocate(capacity: max(count, 1))
    unsafe base.initialize(repeating: Slot(), count: max(count, 1))
  }

  deinit { unsafe base.deallocate() }

  @inline(__always)
  subscript(_ slot: Int) -> Slot {
    get {
      precondition(slot >= 0 && slot < count, "slot index out of range")
      return unsafe base[slot]
    }
    _modify {
      precondition(slot >= 0 && slot < count, "slot index out of range")
      yield unsafe &base[slot]
    }
  }
}
