package import RoostBase
package import RoostRaft

/// The header of a snapshot file, which holds its metadata, state hash, and list of base snapshots.
package struct SnapshotFileHeader: Hashable, Sendable {
  package let metadata: SnapshotMetadata
  /// The hash of the state after the last entry.
  package let stateHash: UInt64
  /// The earlier snapshots that hold some of this snapshot's values and are required to load it.
  package let baseSnapshots: [SnapshotFileReference]

  package init(
    metadata: SnapshotMetadata,
    stateHash: UInt64,
    baseSnapshots: [SnapshotFileReference] = []
  ) {
    precondition(metadata.index > .zero, "snapshot index must be positive")
    self.metadata = metadata
    self.stateHash = stateHash
    self.baseSnapshots = baseSnapshots
  }

  package var index: LogIndex { metadata.index }
}

/// A reference to a specific snapshot file, such as the base of an incremental snapshot.
package struct SnapshotFileReference: Hashable, Sendable {
  /// The snapshot's last included index, which determines the file name.
  package let index: LogIndex
  /// The file size in bytes.
  let byteCount: Int
  let checksum: UInt32
}

extension SnapshotFileReference: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    index = try LogIndex(decoding: &input)
    guard index > .zero, let byteCount = Int(exactly: try input.read(UInt64.self)) else {
      throw .invalid("base snapshot reference")
    }
    self.byteCount = byteCount
    checksum = try input.read()
  }

  package func encode(into output: inout [UInt8]) {
    index.encode(into: &output)
    output.append(littleEndian: UInt64(byteCount))
    output.append(littleEndian: checksum)
  }
}

extension SnapshotFileHeader: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    stateHash = try input.read(UInt64.self)
    metadata = try SnapshotMetadata(decoding: &input)
    guard metadata.index > .zero else { throw .invalid("snapshot position") }
    var baseSnapshots: [SnapshotFileReference] = []
    while !input.isEmpty { baseSnapshots.append(try SnapshotFileReference(decoding: &input)) }
    self.baseSnapshots = baseSnapshots
  }

  package func encode(into output: inout [UInt8]) {
    output.append(littleEndian: stateHash)
    metadata.encode(into: &output)
    for reference in baseSnapshots { reference.encode(into: &output) }
  }
}

/// A verified snapshot on disk.
package struct StoredSnapshot: Hashable, Sendable {
  package let header: SnapshotFileHeader
  /// The file size in bytes.
  package let byteCount: Int
  /// CRC-32C of the file.
  package let checksum: UInt32

  package init(header: SnapshotFileHeader, byteCount: Int, checksum: UInt32) {
    self.header = header
    self.byteCount = byteCount
    self.checksum = checksum
  }

  /// Whether the file contains the entire state and can therefore be sent to other nodes.
  package var isSelfContained: Bool { header.baseSnapshots.isEmpty }

  /// The reference that incremental snapshots and key indexes use to identify this file.
  var reference: SnapshotFileReference {
    SnapshotFileReference(index: header.index, byteCount: byteCount, checksum: checksum)
  }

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
  /// Whether to write a separate key index to speed up startup.
  var hasKeyIndex: Bool { get }
  /// Returns the key index data for the most recent chunk.
  mutating func keyIndexData(for chunk: [UInt8]) -> [UInt8]
  /// The reason encoding stopped early, in which case the snapshot must be discarded.
  var failure: String? { get }
}

extension SnapshotSource {
  /// Defaults to `false`, because most snapshots are small or aren't loaded at startup.
  package var hasKeyIndex: Bool { false }
  package mutating func keyIndexData(for chunk: [UInt8]) -> [UInt8] { chunk }
  package var failure: String? { nil }
}
