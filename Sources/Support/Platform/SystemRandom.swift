import RoostCSystem

/// The operating system's random number generator.
package enum SystemRandom {
  /// Returns 64 cryptographically secure random bits.
  package static func next() -> UInt64 {
    var bits: UInt64 = 0
    // SAFETY: the call writes at most the eight bytes of `bits`.
    let count = unsafe roost_random(&bits, 8)
    precondition(count == 8, "short read from the random number generator")
    return bits
  }
}
