package import RoostBase

/// A stream of bytes in the snapshot file format, for destinations other than the local disk.
package struct SnapshotStream: Sendable {
  private let header: SnapshotFileHeader
  private let cluster: ClusterID
  private var source: any SnapshotSource
  private var encoder: SnapshotEncoder
  private var hasStarted = false
  /// Whether the stream has ended.
  package private(set) var isFinished = false

  package init(_ header: SnapshotFileHeader, of cluster: ClusterID, from source: any SnapshotSource)
  {
    self.header = header
    self.cluster = cluster
    self.source = source
    encoder = SnapshotEncoder()
  }

  /// The number of bytes emitted so far.
  package var byteCount: Int { encoder.byteCount }

  /// The reason the stream ended early, in which case its output isn't a valid snapshot.
  package var failure: SnapshotFailure? { source.failure }

  /// Returns the next bytes, which are empty only if the stream has ended.
  package mutating func next() -> [UInt8] {
    guard !isFinished else { return [] }
    guard hasStarted else {
      hasStarted = true
      return encoder.start(header, of: cluster)
    }
    while source.failure == nil, let chunk = source.nextChunk() {
      let bytes = encoder.add(chunk)
      if !bytes.isEmpty { return bytes }
    }
    isFinished = true
    return source.failure == nil ? encoder.finish() : []
  }
}
