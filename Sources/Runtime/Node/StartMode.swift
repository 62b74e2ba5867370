/// The behavior of a node whose data directory is empty.
///
/// A node whose directory already contains a log always resumes from that log.
public enum StartMode: Sendable, Hashable {
  /// Refuses to start.
  ///
  /// A member that has lost its data could vote twice in one term, so it must be replaced instead
  /// of restarting with the same ID.
  case existing
  /// Creates a new, empty cluster together with the other ``NodeConfiguration/peers``.
  case bootstrap
  /// Listens and waits until `admin.addMember(at:)` adds the node to a running cluster.
  ///
  /// ``NodeConfiguration/peers`` may be empty, in which case ``NodeConfiguration/listen`` is
  /// required.
  case join
  /// Creates a new cluster from a backup file, an etcd snapshot, or an archive directory.
  ///
  /// Every initial member must use the same backup, and the cluster needs a new ID. For an archive,
  /// `until` is the time to restore to, such as `2026-12-17T13:59:00Z`. With `salvages`, the
  /// readable parts of a damaged backup are restored and everything that was lost is logged.
  ///
  /// A snapshot of etcd keeps its revision, which is safe only if writes stopped before it was
  /// saved. Otherwise, set `revisionBump` to more than the number of later writes. It is added to
  /// the restored revision, and must be the same on every member.
  case restore(from: String, until: String? = nil, salvages: Bool = false, revisionBump: UInt64 = 0)

  /// The largest revision bump that a restore accepts.
  public static let maxRevisionBump: UInt64 = 1 << 48
}

extension NodeConfiguration {
  var allowsBootstrap: Bool { startMode != .existing && startMode != .join }
  var allowsJoin: Bool { startMode == .join }
  var backup: String? { if case .restore(let path, _, _, _) = startMode { path } else { nil } }
  var salvages: Bool { if case .restore(_, _, let flag, _) = startMode { flag } else { false } }
  var revisionBump: UInt64 { if case .restore(_, _, _, let bump) = startMode { bump } else { 0 } }

  var restoresUntil: String? {
    if case .restore(_, let time, _, _) = startMode { time } else { nil }
  }
}
