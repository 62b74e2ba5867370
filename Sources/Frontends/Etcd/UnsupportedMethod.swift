/// An etcd RPC for managing members, users, or roles, which Roost does with `kvctl` instead.
struct UnsupportedMethod: Sendable {
  private static let all = [
    Self("Cluster/MemberAdd", "cluster/member/add", "member add ADDRESS"),
    Self("Cluster/MemberRemove", "cluster/member/remove", "member remove ID"),
    Self("Cluster/MemberUpdate", "cluster/member/update", "member move ID ADDRESS"),
    Self("Cluster/MemberPromote", "cluster/member/promote", "member promote ID"),
    Self("Maintenance/Downgrade", "maintenance/downgrade", "upgrade hold"),
    Self("Auth/AuthEnable", "auth/enable", "auth enable"),
    Self("Auth/AuthDisable", "auth/disable", "auth disable"),
    Self("Auth/UserAdd", "auth/user/add", "user set NAME RULE..."),
    Self("Auth/UserGet", "auth/user/get", "user list"),
    Self("Auth/UserList", "auth/user/list", "user list"),
    Self("Auth/UserDelete", "auth/user/delete", "user remove NAME"),
    Self("Auth/UserChangePassword", "auth/user/changepw", "user password NAME"),
    Self("Auth/UserGrantRole", "auth/user/grant", "user grant NAME RULE..."),
    Self("Auth/UserRevokeRole", "auth/user/revoke", "user revoke NAME RULE..."),
    Self("Auth/RoleAdd", "auth/role/add", "user set ROLE RULE..."),
    Self("Auth/RoleGet", "auth/role/get", "user list"),
    Self("Auth/RoleList", "auth/role/list", "user list"),
    Self("Auth/RoleDelete", "auth/role/delete", "user remove ROLE"),
    Self("Auth/RoleGrantPermission", "auth/role/grant", "user grant ROLE RULE..."),
    Self("Auth/RoleRevokePermission", "auth/role/revoke", "user revoke ROLE RULE..."),
  ]

  private let path: String
  private let jsonPath: String
  /// The `UNIMPLEMENTED` error, which names the equivalent command.
  let error: EtcdError

  private init(_ name: String, _ jsonPath: String, _ command: String) {
    path = "/etcdserverpb." + name
    self.jsonPath = "/v3/" + jsonPath
    error = EtcdError(.unimplemented, "roost: \(name) is not supported; use 'kvctl \(command)'")
  }

  init?(path: String) {
    guard let method = Self.all.first(where: { $0.path == path }) else { return nil }
    self = method
  }

  init?(jsonPath: String) {
    guard let method = Self.all.first(where: { $0.jsonPath == jsonPath }) else { return nil }
    self = method
  }
}
