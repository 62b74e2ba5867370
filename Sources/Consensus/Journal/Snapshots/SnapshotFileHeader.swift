package import RoostBase
package import RoostRaft

/// What a snapshot is of, and what the state in it hashes to.
package struct SnapshotFileHeader: Hashable, Sendable {
  package let mark: SnapshotMetadata
  /// The hash of the state after the last entry.
  package let stateHash: UInt64
  /// Earlier snapshots whose files have a part of this one: without them it is of no use, here or elsewhere.
  package let baseSnapshots: [SnapshotFileReference]

  package init(
    mark: SnapshotMetadata,
    stateHash: UInt64,
    baseSnapshots: [SnapshotFileReference] = []
  ) {
    precondition(mark.index > .zero, "a snapshot holds something")
    self.mark = mark
    self.stateHash = stateHash
    self.baseSnapshots = baseSnapshots
  }

  package var index: LogIndex { mark.index }
}

/// The file of a snapshot on which a later one leans.
package struct SnapshotFileReference: Hashable, Sendable {
  /// The last entry that is in it, which the file is named after.
  package let index: LogIndex
  /// Length and checksum of the file.
  let byteCount: Int
  let checksum: UInt32
}

extension SnapshotFileReference: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    index = try LogIndex(decoding: &input)
    guard index > .zero, let byteCount = Int(exactly: try input.read(UInt64.self)) else {
      throw .invalid("snapshot part")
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
    mark = try SnapshotMetadata(decoding: &input)
    guard mark.index > .zero else { throw .invalid("snapshot position") }
    var baseSnapshots: [SnapshotFileReference] = []
    while !input.isEmpty { baseSnapshots.append(try SnapshotFileReference(decoding: &input)) }
    self.baseSnapshots = baseSnapshots
  }

  package func encode(into output: inout [UInt8]) {
    output.append(littleEndian: stateHash)
    mark.encode(into: &output)
    for part in baseSnapshots { part.encode(into: &output) }
  }
}

/// A snapshot on the disk that was read back and is good.
package struct StoredSnapshot: Hashable, Sendable {
  package let label: SnapshotFileHeader
  /// The length of the file.
  package let byteCount: Int
  /// CRC-32C of the file.
  package let checksum: UInt32

  package init(label: SnapshotFileHeader, byteCount: Int, checksum: UInt32) {
    self.label = label
    self.byteCount = byteCount
    self.checksum = checksum
  }

  /// Whether its file alone makes the state, so that others can be sent it.
  package var isSelfContained: Bool { label.baseSnapshots.isEmpty }

  /// As one that leans on it names it.
  var part: SnapshotFileReference {
    SnapshotFileReference(index: label.index, byteCount: byteCount, checksum: checksum)
  }

  /// As the protocol names it.
  package var descriptor: SnapshotDescriptor {
    SnapshotDescriptor(
      mark: label.mark,
      byteCount: UInt64(byteCount),
      checksum: UInt64(checksum)
    )
  }
}

/// The state of a machine, as bytes in pieces, out of a copy that no longer changes.
///
/// It is asked for pieces on whichever thread writes them.
package protocol SnapshotSource: Sendable {
  /// The next piece, or nil after the last.
  mutating func nextPiece() -> [UInt8]?
  /// Whether a start is to find the keys in a file of their own.
  var hasKeys: Bool { get }
  /// What stands there for the last piece.
  mutating func keys(of piece: [UInt8]) -> [UInt8]
  /// Why the last piece did not come: then there is no snapshot.
  var failure: String? { get }
}

extension SnapshotSource {
  /// Most are short, or are not read by a start.
  package var hasKeys: Bool { false }
  package mutating func keys(of piece: [UInt8]) -> [UInt8] { piece }
  /// Most sources never fail.
  package var failure: String? { nil }
}
