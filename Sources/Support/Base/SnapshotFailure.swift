/// The reason that a snapshot or backup of the state couldn't be produced.
package enum SnapshotFailure: Error, Equatable, Sendable, CustomStringConvertible {
  /// The state in memory doesn't match its checksums, so the node has to reload it.
  case memoryCorruption(String)
  /// A failure that says nothing about the state, such as a full disk.
  case other(String)

  package var description: String {
    switch self {
    case .memoryCorruption(let detail): "memory corruption detected: \(detail)"
    case .other(let message): message
    }
  }
}
