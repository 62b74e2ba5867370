import RoostServer
import RoostWire

/// The behavior of a node whose data directory is empty.
///
/// A node whose directory already contains a log always resumes from that log.
public enum StartMode: Sendable, Hashable {
  /// Waits until `kvctl init` creates a cluster, or until a running cluster adds the node or
  /// replaces a member with it.
  ///
  /// ``NodeConfiguration/peers`` may be empty, in which case ``NodeConfiguration/listen`` is
  /// required.
  case join
  /// Creates a new, empty cluster together with the other ``NodeConfiguration/peers``.
  case bootstrap
  /// Creates a new cluster from a backup file, an etcd snapshot, or an archive directory.
  ///
  /// Every initial member must use this mode, but only the one with the lowest ID reads the backup.
  /// For an archive, `until` is the time to restore to, such as `2026-12-17T13:59:00Z`. With
  /// `salvages`, the readable parts of a damaged backup are restored and all losses are logged.
  ///
  /// A snapshot of etcd keeps its revision, which is safe only if writes stopped before it was
  /// saved. Otherwise, set `revisionBump` to more than the number of later writes. It is added to
  /// the restored revision.
  case restore(from: String, until: String? = nil, salvages: Bool = false, revisionBump: UInt64 = 0)

  /// The largest revision bump that a restore accepts.
  public static let maxRevisionBump = InitRequest.maxRevisionBump

  var creationMode: ServerSettings.CreationMode {
    switch self {
    case .join: .onRequest
    case .bootstrap: .bootstrap
    case .restore: .restore
    }
  }
}
