import RoostCChecksum

/// CPU prefetch hints, used to overlap the latency of multiple cache misses.
package enum Prefetch {
  /// Prefetches a memory range into the CPU cache.
  ///
  /// The addresses don't have to be valid.
  package static func bytes(at start: UnsafeRawPointer?, count: Int) {
    // SAFETY: a prefetch is only a hint and never faults, even on an invalid address.
    unsafe roost_prefetch(start, count)
  }
}
