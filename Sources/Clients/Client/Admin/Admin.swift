/// The administrative API for a cluster's members, locks, and backups.
///
///     for member in await cluster.admin.status() {
///       print(member.address, member.status?.role.rawValue ?? "down")
///     }
public struct Admin: Sendable {
  let cluster: ClusterClient
}

extension ClusterClient {
  /// The administrative API for this cluster.
  public var admin: Admin { Admin(cluster: self) }
}
