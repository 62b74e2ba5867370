package import RoostBase
package import RoostRaft

/// Orders positions as Raft elections do: by term, then by index.
extension LogPosition: Comparable {
  package static func < (lhs: LogPosition, rhs: LogPosition) -> Bool {
    (lhs.term, lhs.index) < (rhs.term, rhs.index)
  }
}

/// The state that a node may have reported to its peers and therefore must not lose.
///
/// Every group stores two copies of the summary so that it survives corruption elsewhere in the
/// log.
package struct DurableSummary: Hashable, Sendable {
  package var hardState = HardState()
  /// The position of the last log entry.
  package var last = LogPosition.start
  /// The end of the log before corruption truncated it, or `.start` if no repair is pending.
  ///
  /// See ``RecoveryResult/lastPositionBeforeCorruption``.
  package var lastPositionBeforeCorruption = LogPosition.start
  /// The highest index known to be committed.
  package var commitHint = LogIndex.zero

  /// Resets `lastPositionBeforeCorruption` once the log has caught up to it.
  mutating func clearCorruptionIfRepaired() {
    if last >= lastPositionBeforeCorruption { lastPositionBeforeCorruption = .start }
  }

  /// Merges a summary that the same node wrote later into this one.
  ///
  /// A node sends at most one vote per term, and only after the vote is durable. If the two
  /// summaries have different votes in one term, the earlier vote must have been in a torn write
  /// and was never sent, so the later one replaces it.
  ///
  /// The node may have acknowledged entries through `other.last`, so `lastPositionBeforeCorruption`
  /// is raised to at least that position.
  mutating func merge(_ other: DurableSummary) {
    if other.hardState.term > hardState.term
      || (other.hardState.term == hardState.term && other.hardState.vote != .zero)
    {
      hardState = other.hardState
    }
    lastPositionBeforeCorruption = max(
      lastPositionBeforeCorruption,
      other.lastPositionBeforeCorruption,
      other.last
    )
    commitHint = max(commitHint, other.commitHint)
  }
}

extension DurableSummary: WireCodable {
  static let byteCount = 56

  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    hardState = try HardState(decoding: &input)
    last = try LogPosition(decoding: &input)
    lastPositionBeforeCorruption = try LogPosition(decoding: &input)
    commitHint = try LogIndex(decoding: &input)
  }

  package func encode(into output: inout [UInt8]) {
    hardState.encode(into: &output)
    last.encode(into: &output)
    lastPositionBeforeCorruption.encode(into: &output)
    commitHint.encode(into: &output)
  }
}
