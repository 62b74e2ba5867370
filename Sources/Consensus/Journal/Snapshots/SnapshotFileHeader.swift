package import RoostBase
package import RoostRaft

/// The header of a snapshot file, which holds its metadata, state hash, and epoch.
package struct SnapshotFileHeader: Hashable, Sendable {
  package let metadata: SnapshotMetadata
  /// The hash of the state after the last entry.
  package let stateHash: UInt64
  /// The number of restores that the state has been through.
  ///
  /// The encoded state also contains the epoch. This copy lets a salvage recover it if that part of
  /// the file is damaged.
  package let epoch: UInt64

  package init(metadata: SnapshotMetadata, stateHash: UInt64, epoch: UInt64 = 0) {
    precondition(metadata.index > .zero, "snapshot index must be positive")
    self.metadata = metadata
    self.stateHash = stateHash
    self.epoch = epoch
  }

  package var index: LogIndex { metadata.index }
}

extension SnapshotFileHeader: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    stateHash = try input.read(UInt64.self)
    epoch = try input.read(UInt64.self)
    metadata = try SnapshotMetadata(decoding: &input)
    guard metadata.index > .zero else { throw .invalid("snapshot position") }
  }

  package func encode(into output: inout [UInt8]) {
    output.append(littleEndian: stateHash)
    output.append(littleEndian: epoch)
    metadata.encode(into: &output)
  }
}

/// A verified snapshot on disk.
package struct StoredSnapshot: Hashable, Sendable {
  package let header: SnapshotFileHeader
  /// The file size in bytes.
  package let byteCount: Int
  /// CRC-32C of the file.
  package let checksum: UInt32

  /// The descriptor that identifies this snapshot in Raft messages.
  package var descriptor: SnapshotDescriptor {
    SnapshotDescriptor(
      metadata: header.metadata,
      byteCount: UInt64(byteCount),
      checksum: UInt64(checksum)
    )
  }
}

/// A producer of encoded chunks from an immutable copy of the state.
///
/// Its methods are called on the thread that writes the snapshot.
package protocol SnapshotSource: Sendable {
  /// Returns the next chunk, or `nil` if there are no more.
  mutating func nextChunk() -> [UInt8]?
  /// The reason encoding stopped early, in which case the snapshot must be discarded.
  var failure: SnapshotFailure? { get }
}

extension SnapshotSource {
  package var failure: SnapshotFailure? { nil }
}
