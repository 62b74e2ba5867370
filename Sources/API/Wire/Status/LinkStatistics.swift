package import RoostBase

/// The measurements of a node's outbound connections to one member.
///
///     size  field
///     8     failure count
///     120   round trips    a `DurationHistogram`
package struct LinkStatistics: Equatable, Sendable {
  /// The number of failed connection attempts and lost connections.
  package var failureCount: UInt64 = 0
  /// The round-trip times of probes.
  package var roundTrips = DurationHistogram()

  package init() {}
}

extension LinkStatistics: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    failureCount = try input.read()
    roundTrips = try DurationHistogram(decoding: &input)
  }

  package func encode(into output: inout [UInt8]) {
    output.append(littleEndian: failureCount)
    roundTrips.encode(into: &output)
  }
}
