/// The administrative API for a cluster's members, sessions, locks, and leases.
///
///     for member in await cluster.admin.status() {
///       print(member.address, member.status?.role.rawValue ?? "down")
///     }
public struct Admin: Sendable {
  let cluster: Cluster
}

extension Cluster {
  /// The administrative API for this cluster.
  public var admin: Admin { Admin(cluster: self) }
}
