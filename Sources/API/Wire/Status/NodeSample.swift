package import RoostBase

/// A node's activity during an interval of about 250 ms.
///
/// Nodes retain recent samples so that a dashboard opened after an incident can still show it.
///
///     size  field
///     4     age         milliseconds between the end of the interval and the status report
///     1     is leader   1 if the node was the leader
///     8     term
///     8     last index  the last log index
///     4     writes      number of client writes
///     4     reads       number of client reads
///     4     median      median write latency in microseconds, or 0 if there were no writes
///     4     p99         99th percentile write latency in microseconds
///     4     errors      number of requests that the node failed or rejected
///     4     sync        median fsync latency in microseconds, or 0 if there was no fsync
package struct NodeSample: Equatable, Sendable {
  package static let intervalNanoseconds: UInt64 = 250_000_000
  /// The number of samples in one minute of history.
  package static let maxCount = 240

  package var ageMilliseconds: UInt32 = 0
  package var isLeader = false
  package var term = Term.zero
  package var lastIndex = LogIndex.zero
  package var writes: UInt32 = 0
  package var reads: UInt32 = 0
  package var medianMicroseconds: UInt32 = 0
  package var p99Microseconds: UInt32 = 0
  package var errors: UInt32 = 0
  package var syncMicroseconds: UInt32 = 0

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
    errors = try input.read()
    syncMicroseconds = try input.read()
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
    output.append(littleEndian: errors)
    output.append(littleEndian: syncMicroseconds)
  }
}
