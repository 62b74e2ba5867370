package import RoostBase

/// How long something took, counted in classes, so that many nodes can be added up and a share of requests be told.
///
///     size  field
///     112   counts   14 numbers: up to 100 us, 250 us, 500 us, 1 ms, 2.5, 5, 10, 25, 50, 100, 250 ms, 1 s, 5 s, longer
///     8     sum      of all, nanoseconds
package struct DurationHistogram: Equatable, Sendable {
  /// The upper borders of the classes, in nanoseconds; what is longer is in a class of its own.
  package static let bucketBounds: [UInt64] = [
    100_000, 250_000, 500_000, 1_000_000, 2_500_000, 5_000_000, 10_000_000, 25_000_000,
    50_000_000, 100_000_000, 250_000_000, 1_000_000_000, 5_000_000_000,
  ]

  /// How many were in each class alone.
  package private(set) var counts = [UInt64](repeating: 0, count: bucketBounds.count + 1)
  package private(set) var sumNanoseconds: UInt64 = 0

  package init() {}

  package var count: UInt64 { counts.reduce(0, &+) }

  /// Counts one that took so long; what happens often is short, so the search begins there.
  package mutating func add(_ nanoseconds: UInt64) {
    var place = 0
    while place < Self.bucketBounds.count, nanoseconds > Self.bucketBounds[place] { place += 1 }
    counts[place] &+= 1
    sumNanoseconds &+= nanoseconds
  }

  /// What has been counted since `earlier`, which is an older state of the same histogram.
  package func since(_ earlier: DurationHistogram) -> DurationHistogram {
    var difference = self
    for place in counts.indices { difference.counts[place] &-= earlier.counts[place] }
    difference.sumNanoseconds &-= earlier.sumNanoseconds
    return difference
  }

  /// Adds what another one has counted.
  package static func += (left: inout DurationHistogram, right: DurationHistogram) {
    for place in left.counts.indices { left.counts[place] &+= right.counts[place] }
    left.sumNanoseconds &+= right.sumNanoseconds
  }

  /// The time that `permille` of 1000 kept, at most; nil if nothing was counted.
  ///
  /// Within a class times are taken to be spread evenly, as Prometheus does it.
  package func quantile(permille: UInt64) -> UInt64? {
    let total = count
    guard total > 0 else { return nil }
    let rank = max(1, (total.multipliedFullWidth(by: permille).low + 999) / 1000)
    var below: UInt64 = 0
    for (place, count) in counts.enumerated() where count > 0 {
      guard below + count >= rank else {
        below += count
        continue
      }
      guard place < Self.bucketBounds.count else { return Self.bucketBounds[place - 1] }
      let start = place == 0 ? 0 : Self.bucketBounds[place - 1]
      let width = Self.bucketBounds[place] - start
      return start + width.multipliedFullWidth(by: rank - below).low / count
    }
    return Self.bucketBounds.last
  }
}

extension DurationHistogram: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    for place in counts.indices { counts[place] = try input.read() }
    sumNanoseconds = try input.read()
  }

  package func encode(into output: inout [UInt8]) {
    output.append(littleEndian: counts)
    output.append(littleEndian: sumNanoseconds)
  }
}

/// What a node measures the time of.
package enum OperationKind: UInt8, CaseIterable, Sendable {
  /// From a write of the log until it is on the disk.
  case diskSync = 1
  /// One turn of the loop: nothing else happens meanwhile.
  case turn = 2
  /// A client's request that changes keys, from its arrival until its answer leaves.
  case write = 3
  case read = 4
  /// A request for a lock, with the time that it waited.
  case lock = 5
}
