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
  /// Creates a new cluster from a backup file or an archive directory.
  ///
  /// Every initial member must use the same backup, and the cluster needs a new ID. For an archive,
  /// `until` is the time to restore to, such as `2026-12-17T13:59:00Z`. With `salvages`, the
  /// readable parts of a damaged backup are restored and everything that was lost is logged.
  case restore(from: String, until: String? = nil, salvages: Bool = false)
}

extension NodeConfiguration {
  var allowsBootstrap: Bool { startMode != .existing && startMode != .join }
  var allowsJoin: Bool { startMode == .join }
  var backup: String? { if case .restore(let path, _, _) = startMode { path } else { nil } }
  var restoresUntil: String? { if case .restore(_, let time, _) = startMode { time } else { nil } }
  var salvages: Bool { if case .restore(_, _, let flag) = startMode { flag } else { false } }
}
