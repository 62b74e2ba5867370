package import RoostBase

/// What a node did in about a quarter of a second, so that a page which is opened after a fault shows it.
///
///     size  field
///     4     age      milliseconds ago that it ended, when the status was made
///     1     leads    1: the node led
///     8     term
///     8     last     entry of the log
///     4     writes   of clients
///     4     reads
///     4     median   time of a write, microseconds; 0 if there was none
///     4     p99      the time that 99 of 100 writes kept
package struct NodeSample: Equatable, Sendable {
  /// How long a sample lasts, nanoseconds.
  package static let nanoseconds: UInt64 = 250_000_000
  /// A minute of samples.
  package static let limit = 240

  package var ageMilliseconds: UInt32 = 0
  package var isLeader = false
  package var term = Term.zero
  package var lastIndex = LogIndex.zero
  package var writes: UInt32 = 0
  package var reads: UInt32 = 0
  package var medianMicroseconds: UInt32 = 0
  package var p99Microseconds: UInt32 = 0

  package init() {}
}

extension NodeSample: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    ageMilliseconds = try input.read()
    isLeader = try input.readFlag("leader flag")
    term = try Term(decoding: &input)
    lastIndex = try LogIndex(decoding: &input)
    writes = try input.read()
    reads = try input.read()
    medianMicroseconds = try input.read()
    p99Microseconds = try input.read()
  }

  package func encode(into output: inout [UInt8]) {
    output.append(littleEndian: ageMilliseconds)
    output.append(isLeader ? 1 : 0)
    term.encode(into: &output)
    lastIndex.encode(into: &output)
    output.append(littleEndian: writes)
    output.append(littleEndian: reads)
    output.append(littleEndian: medianMicroseconds)
    output.append(littleEndian: p99Microseconds)
  }
}
