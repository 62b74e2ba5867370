/// The cluster as its operators see it: members, sessions, locks and leases.
///
///     for member in await cluster.admin.status() { print(member.address, member.status?.role ?? "down") }
public struct Admin: Sendable {
  let cluster: Cluster
}

extension Cluster {
  /// What operators ask and do.
  public var admin: Admin { Admin(cluster: self) }
}
