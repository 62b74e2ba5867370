import RoostBase

/// Limits on how far one message can advance a node's term, log index, and cluster time.
///
/// These values are persistent and never decrease, so a message that moved one of them to the end
/// of its range would disable the cluster permanently. A fixed limit isn't enough: a message could
/// move the value to exactly that limit, and peers would reject everything that follows.
///
/// Instead, a node accepts any value up to ``threshold``, which normal operation never reaches, so
/// it catches up at once no matter how much it missed. Above the threshold, terms and times advance
/// by a bounded step per message, and a lagging node catches up over several messages.
enum MessageBounds {
  static let threshold: UInt64 = 1 << 62
  /// A value that is too many steps above ``threshold`` to be genuine.
  static let unreachable: UInt64 = 3 << 61

  private static let termStep: UInt64 = 1 << 20
  /// The step for cluster time in nanoseconds (417 days), which must exceed any idle period.
  private static let timeStep: UInt64 = 1 << 55
  private static let maxSnapshotByteCount: UInt64 = 1 << 48

  /// Returns the highest term that one message can move a node to.
  static func maxTerm(after term: Term) -> Term { Term(max(term.rawValue, threshold) + termStep) }

  /// Returns the latest entry time that one message can add to a log that ends at `time`.
  static func maxTime(after time: ClusterTime) -> ClusterTime {
    ClusterTime(min(max(time.rawValue, threshold), .max / 2) + timeStep)
  }

  /// Returns whether a correct leader in `term` could have sent `snapshot`.
  static func isPlausible(_ snapshot: SnapshotDescriptor, in term: Term) -> Bool {
    let metadata = snapshot.metadata
    return metadata.term <= term && metadata.index.rawValue <= threshold
      && metadata.time.rawValue <= unreachable
      && (1...maxSnapshotByteCount).contains(snapshot.byteCount)
  }
}
