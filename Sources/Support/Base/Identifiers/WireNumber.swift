/// A strongly typed 64-bit integer, which prevents mixing up IDs, terms, and indexes.
@usableFromInline
package protocol WireNumber: WireCodable, Hashable, Comparable, Sendable, CustomStringConvertible {
  var rawValue: UInt64 { get }
  init(_ rawValue: UInt64)
}

extension WireNumber {
  @inlinable
  package static var zero: Self { Self(0) }

  @inlinable
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    self.init(try input.read(UInt64.self))
  }

  @inlinable
  package func encode(into output: inout [UInt8]) {
    output.append(littleEndian: rawValue)
  }

  @inlinable
  package static func < (left: Self, right: Self) -> Bool { left.rawValue < right.rawValue }

  @inlinable
  package var description: String { String(rawValue) }
}

/// The identifier of a cluster member, or 0 for none.
@usableFromInline
package struct NodeID: WireNumber {
  @usableFromInline
  package let rawValue: UInt64

  @inlinable
  package init(_ rawValue: UInt64) { self.rawValue = rawValue }
}

/// The configured identifier of a cluster, or 0 if unset.
///
/// It stays the same when the cluster is created again. See ``ClusterIdentity``.
@usableFromInline
package struct ClusterID: WireNumber {
  @usableFromInline
  package let rawValue: UInt64

  @inlinable
  package init(_ rawValue: UInt64) { self.rawValue = rawValue }

  /// The ID in hexadecimal, the format that `kvd --cluster-id` accepts.
  @inlinable
  package var description: String { String(rawValue, radix: 16) }
}

/// A random number that distinguishes each creation of a cluster, or 0 if there is none yet.
///
/// Two logs have a common history only if they have the same identity. Otherwise, entries with the
/// same index and term are unrelated, so their nodes must not exchange Raft messages.
package struct ClusterIdentity: WireNumber {
  package let rawValue: UInt64

  package init(_ rawValue: UInt64) { self.rawValue = rawValue }

  package init(random: inout SplitMix64) { rawValue = random.next() | 1 }

  package var description: String { String(hexadecimal: rawValue) }
}

/// A Raft term, which has at most one leader and is numbered from 1.
@usableFromInline
package struct Term: WireNumber {
  @usableFromInline
  package let rawValue: UInt64

  @inlinable
  package init(_ rawValue: UInt64) { self.rawValue = rawValue }
}

/// A one-based Raft log index, where 0 is the position before the first entry.
@usableFromInline
package struct LogIndex: WireNumber {
  @usableFromInline
  package let rawValue: UInt64

  @inlinable
  package init(_ rawValue: UInt64) { self.rawValue = rawValue }
}

/// A reading of the replicated cluster clock, in nanoseconds since bootstrap.
///
/// Cluster time is derived solely from log entry timestamps. It never decreases, and it pauses
/// while there is no leader.
@usableFromInline
package struct ClusterTime: WireNumber {
  @usableFromInline
  package let rawValue: UInt64

  @inlinable
  package init(_ rawValue: UInt64) { self.rawValue = rawValue }
}
