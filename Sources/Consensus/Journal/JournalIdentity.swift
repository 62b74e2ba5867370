package import RoostBase
import RoostRaft

/// The cluster and node that own a data directory.
package struct JournalIdentity: Hashable, Sendable {
  /// The directory format version that this binary writes, and the newest that it can read.
  ///
  /// Every start rewrites the identity file with this version, and older binaries refuse to open a
  /// directory with a newer one. A release that raises the version must therefore keep writing the
  /// old one until the cluster's `FeatureLevel` has been raised. Otherwise, a node couldn't be
  /// rolled back after a single start.
  package static let version: UInt32 = 1

  package let cluster: ClusterID
  package let node: NodeID

  package init(cluster: ClusterID, node: NodeID) {
    self.cluster = cluster
    self.node = node
  }
}

/// The names of the files in a data directory.
enum FileName {
  static let identity = "identity"
  static let reserve = "reserve"
  private static let segmentSuffix = ".log"
  private static let snapshotSuffix = ".snapshot"
  private static let markerPrefix = "last-segment-"
  private static let temporarySuffix = ".new"

  static func segment(_ number: UInt64) -> String { String(hexadecimal: number) + segmentSuffix }

  /// Parses the number from a segment's file name, or returns `nil` for any other file.
  static func segmentNumber(_ name: String) -> UInt64? {
    guard name.hasSuffix(segmentSuffix), name.utf8.count == 16 + segmentSuffix.utf8.count,
      let number = UInt64(name.dropLast(segmentSuffix.count), radix: 16), number > 0,
      segment(number) == name
    else { return nil }
    return number
  }

  /// Returns the name of the empty file which records that a segment holds durable writes.
  static func marker(_ segment: UInt64) -> String { markerPrefix + String(hexadecimal: segment) }

  /// Returns the segment that a marker refers to, or `nil` if the file isn't a marker.
  static func markedSegment(_ name: String) -> UInt64? {
    name.hasPrefix(markerPrefix) ? UInt64(name.dropFirst(markerPrefix.count), radix: 16) : nil
  }

  static func snapshot(_ index: LogIndex) -> String {
    String(hexadecimal: index.rawValue) + snapshotSuffix
  }

  /// Parses the index from a snapshot's file name, or returns `nil` for any other file.
  static func snapshotIndex(_ name: String) -> LogIndex? {
    guard name.hasSuffix(snapshotSuffix),
      let index = UInt64(name.dropLast(snapshotSuffix.count), radix: 16), index > 0,
      snapshot(LogIndex(index)) == name
    else { return nil }
    return LogIndex(index)
  }

  /// Returns the name of a snapshot while it is being received.
  ///
  /// The name includes the checksum, so that late writes of an abandoned transfer can't reach the
  /// file of another snapshot at the same index.
  static func partial(_ snapshot: SnapshotDescriptor) -> String {
    let fields = [snapshot.metadata.index.rawValue, snapshot.checksum]
    return temporary(fields.map { String(hexadecimal: $0) }.joined(separator: "-") + snapshotSuffix)
  }

  /// Returns the name of a file while it is being written.
  static func temporary(_ name: String) -> String { name + temporarySuffix }

  static func isTemporary(_ name: String) -> Bool { name.hasSuffix(temporarySuffix) }
}
