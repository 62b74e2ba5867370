import RoostServer
import RoostWire

/// The behavior of a node whose data directory is empty.
///
/// A node whose directory already contains a log always resumes from that log.
@nonexhaustive
public enum StartMode: Sendable, Hashable {
  /// Waits until `kvctl init` creates a cluster, or until a running cluster adds the node or
  /// replaces a member with it.
  ///
  /// ``NodeConfiguration/peers`` may be empty, in which case ``NodeConfiguration/listen`` is
  /// required.
  case join
  /// Creates a new, empty cluster together with the other ``NodeConfiguration/peers``.
  case bootstrap
  /// Creates a new cluster from a backup, an etcd snapshot, or a stopped member's data directory.
  ///
  /// Every initial member must use this mode, but only the one with the lowest ID reads the backup.
  case restore(from: String, options: RestoreOptions = RestoreOptions())

  /// The settings of a restore.
  public struct RestoreOptions: Sendable, Hashable {
    let salvages: Bool
    let revisionBump: UInt64

    /// Creates the settings of a restore.
    ///
    /// - Parameters:
    ///   - salvages: Whether to restore the readable parts of a damaged backup and log all losses.
    ///   - revisionBump: A number to add to the revision. The result must exceed every revision
    ///     that clients have seen. With 0, a snapshot that etcd wrote keeps its revision, and any
    ///     other restore sets it from the clock, which is safer but takes more than 32 bits.
    public init(salvages: Bool = false, revisionBump: UInt64 = 0) {
      self.salvages = salvages
      self.revisionBump = revisionBump
    }
  }

  /// The largest revision bump that a restore accepts.
  package static let maxRevisionBump = InitRequest.maxRevisionBump

  var creationMode: ServerSettings.CreationMode {
    switch self {
    case .join: .onRequest
    case .bootstrap: .bootstrap
    case .restore: .restore
    }
  }
}
