import RoostBase
import Testing

@Suite struct StreamHashTests {
  private static let bytes = (0..<41).map { UInt8(truncatingIfNeeded: $0 * 37) }

  private static func hash(_ parts: [UInt8]...) -> UInt64 {
    var hash = StreamHash()
    for part in parts { hash.update(with: part.span) }
    return hash.value
  }

  /// The hash is stored in snapshots, so it must not change.
  @Test func matchesKnownValue() { #expect(Self.hash(Self.bytes) == 0xB704_CBDA_A03D_D20E) }

  @Test func valueDoesNotDependOnSplits() {
    for first in 0...Self.bytes.count {
      for second in first...Self.bytes.count {
        let parts = [Self.bytes[..<first], Self.bytes[first..<second], Self.bytes[second...]]
        #expect(
          Self.hash(Array(parts[0]), Array(parts[1]), Array(parts[2])) == Self.hash(Self.bytes)
        )
      }
    }
  }

  @Test func detectsFlippedBitsAndLengthChanges() {
    var values = (0...20).map { Self.hash([UInt8](repeating: 0, count: $0)) }
    for bit in 0..<8 * Self.bytes.count {
      var damaged = Self.bytes
      damaged[bit / 8] ^= 1 << (bit % 8)
      values.append(Self.hash(damaged))
    }
    #expect(Set(values + [Self.hash(Self.bytes)]).count == values.count + 1)
  }
}
