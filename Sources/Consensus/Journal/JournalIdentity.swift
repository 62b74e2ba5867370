package import RoostBase
import RoostRaft

/// Whose journal it is: the member of the cluster that a data directory belongs to.
package struct JournalIdentity: Hashable, Sendable {
  /// The newest format that this program reads, and the one that it writes.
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
  private static let segmentSuffix = ".log"
  private static let snapshotSuffix = ".snapshot"
  private static let partialSuffix = ".partial"
  private static let keysSuffix = ".keys"
  private static let markerPrefix = "last-segment-"
  private static let newSuffix = ".new"

  static func segment(_ number: UInt64) -> String { String(hexadecimal: number) + segmentSuffix }

  /// The number of a segment, if the name is one's.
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

  /// The index of a snapshot, if the name is one's.
  static func snapshotIndex(_ name: String) -> LogIndex? {
    guard name.hasSuffix(snapshotSuffix),
      let index = UInt64(name.dropLast(snapshotSuffix.count), radix: 16), index > 0,
      snapshot(LogIndex(index)) == name
    else { return nil }
    return LogIndex(index)
  }

  /// What a snapshot from another node is called while it comes in: by its index, its length and its checksum, so that it is
  /// never continued by the bytes of another.
  static func partial(_ index: LogIndex, byteCount: UInt64, checksum: UInt64) -> String {
    name(of: index, byteCount, checksum) + partialSuffix
  }

  static func partial(_ descriptor: SnapshotDescriptor) -> String {
    partial(
      descriptor.mark.index,
      byteCount: descriptor.byteCount,
      checksum: descriptor.checksum
    )
  }

  static func isPartial(_ name: String) -> Bool { name.hasSuffix(partialSuffix) }

  /// The index, the length and the checksum of a snapshot that came in part, if the name is one's.
  static func partialNumbers(_ name: String) -> (LogIndex, byteCount: UInt64, checksum: UInt64)? {
    numbers(in: name, before: partialSuffix)
  }

  /// A snapshot's index, length and checksum, as names of files tell them.
  private static func name(of index: LogIndex, _ byteCount: UInt64, _ checksum: UInt64) -> String {
    [index.rawValue, byteCount, checksum].map { String(hexadecimal: $0) }.joined(separator: "-")
  }

  private static func numbers(
    in file: String,
    before suffix: String
  ) -> (LogIndex, byteCount: UInt64, checksum: UInt64)? {
    guard file.hasSuffix(suffix) else { return nil }
    let numbers = file.dropLast(suffix.count).split(separator: "-").compactMap {
      UInt64($0, radix: 16)
    }
    guard numbers.count == 3, numbers[0] > 0,
      name(of: LogIndex(numbers[0]), numbers[1], numbers[2]) + suffix == file
    else { return nil }
    return (LogIndex(numbers[0]), numbers[1], numbers[2])
  }

  /// The file of a snapshot's keys, by the snapshot's index, length and checksum: it is of no use for another.
  static func keys(of snapshot: SnapshotFileReference) -> String {
    name(of: snapshot.index, UInt64(snapshot.byteCount), UInt64(snapshot.checksum)) + keysSuffix
  }

  /// What that is called while it is made.
  static func newKeys(of index: LogIndex) -> String {
    new(String(hexadecimal: index.rawValue) + keysSuffix)
  }

  static func isKeys(_ name: String) -> Bool { name.hasSuffix(keysSuffix) }

  /// The snapshot whose keys are in a file, if the name is that of one.
  static func snapshotOfKeys(_ name: String) -> SnapshotFileReference? {
    guard let (index, byteCount, checksum) = numbers(in: name, before: keysSuffix),
      let byteCount = Int(exactly: byteCount), let checksum = UInt32(exactly: checksum)
    else { return nil }
    return SnapshotFileReference(index: index, byteCount: byteCount, checksum: checksum)
  }

  /// What a file is called while it is made.
  static func new(_ name: String) -> String { name + newSuffix }

  static func isNew(_ name: String) -> Bool { name.hasSuffix(newSuffix) }
}
