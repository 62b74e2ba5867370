/// A seeded pseudorandom number generator whose output is stable across releases.
///
/// The standard library's sampling algorithms can change between Swift versions, so this type
/// provides its own. It isn't cryptographically secure.
package struct SplitMix64: Hashable, Sendable {
  private var state: UInt64

  package init(seed: UInt64) { state = seed }

  /// Returns 64 random bits.
  package mutating func next() -> UInt64 {
    state &+= 0x9E37_79B9_7F4A_7C15
    var mixed = state
    mixed = (mixed ^ mixed >> 30) &* 0xBF58_476D_1CE4_E5B9
    mixed = (mixed ^ mixed >> 27) &* 0x94D0_49BB_1331_11EB
    return mixed ^ mixed >> 31
  }

  /// Returns a uniformly distributed value in `0..<bound`, with a bias below 2^-32 for small
  /// bounds.
  package mutating func below(_ bound: UInt64) -> UInt64 {
    precondition(bound > 0, "bound must be greater than zero")
    return next().multipliedFullWidth(by: bound).high
  }

  /// Returns a random value in `range`.
  package mutating func draw(from range: ClosedRange<UInt64>) -> UInt64 {
    let span = range.upperBound - range.lowerBound
    return span == .max ? next() : range.lowerBound + below(span + 1)
  }

  /// Returns `true` with probability `numerator / denominator`.
  package mutating func chance(_ numerator: UInt64, in denominator: UInt64) -> Bool {
    below(denominator) < numerator
  }

  /// Returns an independent generator, so that one component's draws don't affect another's.
  package mutating func split() -> SplitMix64 { SplitMix64(seed: next()) }
}
