import RoostBase
import RoostRaft

/// A partially received snapshot found at startup.
///
/// The file contains a prefix of the snapshot, and its name identifies the complete snapshot.
/// Everything before the first missing or corrupt chunk is reused. The terminator and footer are
/// never reused, so the transfer always finishes through the normal receive and verification path.
struct PartialSnapshot {
  let descriptor: SnapshotDescriptor
  let byteCount: Int
  /// A decoder that has consumed the valid prefix.
  let decoder: SnapshotDecoder

  /// Reads a partial snapshot file, or returns `nil` if it isn't one or has no usable prefix.
  ///
  /// Read errors aren't reported, because the leader can resend the data.
  init?(_ name: String, on disk: any Disk, of cluster: ClusterID) {
    guard let (index, totalByteCount, checksum) = FileName.parsePartial(name),
      let length = try? disk.byteCount(of: name), UInt64(length) <= totalByteCount
    else { return nil }
    var decoder = SnapshotDecoder(of: cluster)
    var offset = 0
    while let itemSize = Self.decodeNext(of: name, at: offset, on: disk, into: &decoder) {
      offset += itemSize
    }
    guard let header = decoder.header, header.index == index, UInt64(offset) < totalByteCount else {
      return nil
    }
    self.decoder = decoder
    byteCount = offset
    descriptor = SnapshotDescriptor(
      metadata: header.metadata,
      byteCount: totalByteCount,
      checksum: checksum
    )
  }

  /// The transfer progress to report to Raft.
  var incoming: IncomingSnapshot {
    IncomingSnapshot(snapshot: descriptor, byteCount: UInt64(byteCount))
  }

  /// Decodes the header or next chunk and returns its size, or `nil` if it is missing or invalid.
  private static func decodeNext(
    of name: String,
    at offset: Int,
    on disk: any Disk,
    into decoder: inout SnapshotDecoder
  ) -> Int? {
    // Headers and chunks have the same size limit.
    let limit = SnapshotFormat.chunkLimit + SnapshotFormat.prefixByteCount + 4
    guard let bytes = try? disk.read(name, at: offset, byteCount: limit), !bytes.isEmpty else {
      return nil
    }
    var updatedDecoder = decoder
    guard let itemSize = try? updatedDecoder.decodeFirstItem(of: bytes) else { return nil }
    decoder = updatedDecoder
    return itemSize
  }
}
