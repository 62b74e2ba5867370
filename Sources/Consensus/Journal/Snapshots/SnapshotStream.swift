package import RoostBase

/// The bytes of a snapshot's file, part by part, for whoever wants them elsewhere than on this node's disk.
package struct SnapshotStream: Sendable {
  private let label: SnapshotFileHeader
  private let cluster: ClusterID
  private var source: any SnapshotSource
  private var encoder: SnapshotEncoder
  private var hasStarted = false
  /// Whether the last part was given out.
  package private(set) var isFinished = false

  package init(_ label: SnapshotFileHeader, of cluster: ClusterID, from source: any SnapshotSource)
  {
    self.label = label
    self.cluster = cluster
    self.source = source
    encoder = SnapshotEncoder()
  }

  /// How many bytes were given out.
  package var byteCount: Int { encoder.byteCount }

  /// Why there is no next part: what was given out so far is no snapshot.
  package var failure: String? { source.failure }

  /// The next part; it is never empty before the end.
  package mutating func next() -> [UInt8] {
    guard !isFinished else { return [] }
    guard hasStarted else {
      hasStarted = true
      return encoder.start(label, of: cluster)
    }
    while let piece = source.nextPiece() {
      let bytes = encoder.add(piece)
      if !bytes.isEmpty { return bytes }
    }
    isFinished = true
    return source.failure == nil ? encoder.end() : []
  }
}
