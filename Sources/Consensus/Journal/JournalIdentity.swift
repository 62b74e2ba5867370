package import RoostBase
import RoostRaft

/// The cluster and node that own a data directory.
package struct JournalIdentity: Hashable, Sendable {
  /// The directory format version that this binary writes, and the newest that it can read.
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
  private static let partialSuffix = ".partial"
  private static let keyIndexSuffix = ".keys"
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

  /// Returns the file name for a partially received snapshot.
  ///
  /// The name includes the index, size, and checksum so that a transfer can't resume with bytes
  /// from a different snapshot.
  static func partial(_ index: LogIndex, byteCount: UInt64, checksum: UInt64) -> String {
    stem(of: index, byteCount, checksum) + partialSuffix
  }

  static func partial(_ descriptor: SnapshotDescriptor) -> String {
    partial(
      descriptor.metadata.index,
      byteCount: descriptor.byteCount,
      checksum: descriptor.checksum
    )
  }

  static func isPartial(_ name: String) -> Bool { name.hasSuffix(partialSuffix) }

  /// Parses the file name of a partially received snapshot, or returns `nil` for any other file.
  static func parsePartial(_ name: String) -> (LogIndex, byteCount: UInt64, checksum: UInt64)? {
    parseStem(in: name, before: partialSuffix)
  }

  /// Returns a file name stem that encodes a snapshot's index, size, and checksum.
  private static func stem(of index: LogIndex, _ byteCount: UInt64, _ checksum: UInt64) -> String {
    [index.rawValue, byteCount, checksum].map { String(hexadecimal: $0) }.joined(separator: "-")
  }

  private static func parseStem(
    in file: String,
    before suffix: String
  ) -> (LogIndex, byteCount: UInt64, checksum: UInt64)? {
    guard file.hasSuffix(suffix) else { return nil }
    let fields = file.dropLast(suffix.count).split(separator: "-").compactMap {
      UInt64($0, radix: 16)
    }
    guard fields.count == 3, fields[0] > 0,
      stem(of: LogIndex(fields[0]), fields[1], fields[2]) + suffix == file
    else { return nil }
    return (LogIndex(fields[0]), fields[1], fields[2])
  }

  /// Returns the name of a snapshot's key index, which is valid only for that exact snapshot file.
  static func keyIndex(of snapshot: SnapshotFileReference) -> String {
    stem(of: snapshot.index, UInt64(snapshot.byteCount), UInt64(snapshot.checksum)) + keyIndexSuffix
  }

  /// Returns the name of a key index while it is being written.
  static func temporaryKeyIndex(of index: LogIndex) -> String {
    temporary(String(hexadecimal: index.rawValue) + keyIndexSuffix)
  }

  static func isKeyIndex(_ name: String) -> Bool { name.hasSuffix(keyIndexSuffix) }

  /// Returns the snapshot that a key index belongs to, or `nil` if the file isn't a key index.
  static func parseKeyIndex(_ name: String) -> SnapshotFileReference? {
    guard let (index, byteCount, checksum) = parseStem(in: name, before: keyIndexSuffix),
      let byteCount = Int(exactly: byteCount), let checksum = UInt32(exactly: checksum)
    else { return nil }
    return SnapshotFileReference(index: index, byteCount: byteCount, checksum: checksum)
  }

  /// Returns the name of a file while it is being written.
  static func temporary(_ name: String) -> String { name + temporarySuffix }

  static func isTemporary(_ name: String) -> Bool { name.hasSuffix(temporarySuffix) }
}
