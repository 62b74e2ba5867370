import RoostBase
package import RoostWire

/// The traffic of all nodes during the last second.
package struct RequestRates: Sendable {
  package private(set) var writes: UInt64 = 0
  package private(set) var reads: UInt64 = 0
  /// The requests that failed or were rejected, which the other figures exclude.
  package private(set) var errors: UInt64 = 0
  /// The write latencies of the slowest node in nanoseconds, or `nil` if there were no writes.
  package private(set) var writeLatency: (median: UInt64, p99: UInt64)?

  package init(_ cluster: ClusterStatus) {
    for sample in cluster.nodes.flatMap(\.recentSamples) {
      writes += UInt64(sample.writes)
      reads += UInt64(sample.reads)
      errors += UInt64(sample.errors)
      guard sample.writes > 0 else { continue }
      writeLatency = (
        max(writeLatency?.median ?? 0, UInt64(sample.medianMicroseconds) * 1000),
        max(writeLatency?.p99 ?? 0, UInt64(sample.p99Microseconds) * 1000)
      )
    }
  }

  /// A sentence with the write rate, the p99 latency, and the error rate if there are errors.
  package var text: String {
    let traffic = writeLatency.map {
      "\(HumanFormat.count(writes, "write"))/s, p99 latency \(HumanFormat.time($0.p99))"
    }
    let failures = errors == 0 ? "" : ", \(HumanFormat.count(errors, "error"))/s"
    return "\(traffic ?? "No recent writes")\(failures)."
  }

  var json: JSON {
    .members(
      ("writesPerSecond", .number(writes)),
      ("readsPerSecond", .number(reads)),
      ("errorsPerSecond", .number(errors)),
      ("writeP50Seconds", writeLatency.map { .seconds($0.median) }),
      ("writeP99Seconds", writeLatency.map { .seconds($0.p99) })
    )
  }
}

extension NodeStatus {
  /// The samples that cover the last second.
  ///
  /// Counting samples avoids the jitter of a cutoff by age, but an idle node takes fewer of them.
  var recentSamples: [NodeSample] { samples.suffix(4).filter { $0.ageMilliseconds < 1500 } }
}
