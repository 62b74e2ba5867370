package import RoostWire

/// The counters of a node's gRPC calls, which all of its connections share.
package struct CallStatistics: Sendable {
  /// The counters of one method.
  package struct Method: Sendable {
    package var startedCount: UInt64 = 0
    /// The number of completed calls, indexed by gRPC status code.
    package var handledCounts = [UInt64](repeating: 0, count: 17)
    package var durations = DurationHistogram()

    package init() {}
  }

  /// The counters by method index, which are empty until the first call.
  package var methods: [Method] = []
  package var receivedByteCount: UInt64 = 0
  package var sentByteCount: UInt64 = 0

  package init() {}
}
