import RoostBase

/// A generator for random numbers that clients can see, such as connection IDs and cursors.
///
/// One output of `SplitMix64` reveals its state, and with it the values that the node generates for
/// other clients. Hashing each output hides the state.
struct OpaqueRandom: Sendable {
  private var generator: SplitMix64

  init(_ source: inout SplitMix64) { generator = source.split() }

  mutating func next() -> UInt64 {
    var input: [UInt8] = []
    input.append(littleEndian: generator.next())
    return SHA256.hash(input[...]).prefix(8).reduce(0) { $0 << 8 | UInt64($1) }
  }
}
