package import RoostBase

/// The consistency level of a read.
package enum ReadLevel: UInt8, Sendable, CaseIterable {
  /// Reads the latest committed state, confirmed by a round trip to a quorum.
  case linearizable = 0
  /// Reads the node's local state, which may be stale.
  case serializable = 2
  /// Reads the node's local state if it satisfies a staleness bound.
  ///
  /// A ``ReadBound`` precedes the query, and the reply reports how stale the result may be.
  case bounded = 3
}

/// The maximum staleness that a bounded read accepts.
///
///     size  field
///     8     revision   the minimum revision that the node must have applied
///     8     age        the maximum nanoseconds since the node last caught up with a leader's
///                      commit index, or 0 for no limit
package struct ReadBound: Hashable, Sendable {
  package let revision: Revision
  package let age: UInt64

  package init(revision: Revision, age: UInt64 = 0) {
    self.revision = revision
    self.age = age
  }
}

extension ReadBound: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    revision = try Revision(decoding: &input)
    age = try input.read()
  }

  package func encode(into output: inout [UInt8]) {
    revision.encode(into: &output)
    output.append(littleEndian: age)
  }
}
