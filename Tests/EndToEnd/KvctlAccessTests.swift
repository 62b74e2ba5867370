import Foundation
import TestSupport
import Testing

/// Tests `kvctl` as a user with few permissions.
@Suite(.realTime, .timeLimit(.minutes(3)), Security.skipInSecureMode) struct KvctlAccessTests {
  @Test func permissionErrorsThroughFollowerNameUserResourceAndPermission() async throws {
    let servers = try Servers(3, Servers.stableLeader)
    defer { servers.shutDown() }
    let follower = [servers.endpoint(try await servers.leader() % 3 + 1)]
    let session = KvctlSession(servers: servers)
    try session.enableAuth(addingUser: "app", rules: "'write app/'")
    try session.require("kvctl put app/k v --token-file app --timeout 30", through: follower)
    let status = "'look' permission to view the cluster's status"
    let cases = [
      ("put k v", "'write' permission for key 'k'"),
      ("get k", "'read' permission for key 'k'"),
      ("get k --local", "'read' permission for key 'k'"),
      ("watch -r k", "'read' permission for prefix 'k'"),
      ("rm -r k --yes", "'read' permission for prefix 'k'; this command requires 'write'"),
      ("txn 'then put app/k v' 'then del k'", "'write' permission for key 'k'"),
      ("lock l -- true", "'lock' permission for lock 'l'"),
      ("locks", "'look' permission to list locks"),
      ("status", status), ("doctor", status), ("settings", status), ("upgrade status", status),
      ("users", "'admin' permission to list users"),
      ("upgrade hold", "'admin' permission to manage the cluster"),
      ("backup file", "'backup' permission to create a backup"),
    ]
    for (command, expected) in cases {
      let result = try session.run(
        "kvctl --token-file app --timeout 30 \(command)",
        through: follower
      )
      #expect(result.code == (command.hasPrefix("lock ") ? 122 : 11), "\(command): \(result)")
      #expect(result.output.isEmpty, "\(command): \(result)")
      #expect(
        result.standardError.contains("permission denied: user 'app' lacks the \(expected)\n"),
        "\(command): \(result)"
      )
    }
  }

  @Test func backupUserTakesLocalBackupWithoutMajority() async throws {
    let servers = try Servers(3, Servers.stableLeader)
    defer { servers.shutDown() }
    let leader = try await servers.leader()
    let session = KvctlSession(servers: servers)
    try session.enableAuth(addingUser: "cron", rules: "backup")
    try session.require("kvctl put k v --timeout 30 && kvctl backup full --token-file cron")
    #expect(try session.run("kvctl get k --token-file cron").code == 11)
    try session.require("kvctl put l v --timeout 30", through: [servers.endpoint(leader)])
    for node in 1...3 where node != leader { servers.crash(node) }
    let refused = try await eventually({ try session.run("kvctl backup file --token-file cron") }) {
      $0.code == 6
    }
    #expect(refused.standardError.contains("hint: kvctl backup --local file"))
    let local = try session.require("kvctl backup --local file --token-file cron")
    #expect(local.output.contains("from \(servers.endpoint(leader)) at revision 2."))
    #expect(local.standardError.contains("may lack writes"))
    #expect(try session.require("kvctl backup check file").output.contains("valid: 2 keys"))

    // Without a snapshot, the restarted node has an empty state, which must not replace the file.
    servers.crash(leader)
    try servers.start(leader)
    let restarted = try await eventually {
      try session.run("kvctl backup --local file --token-file cron")
    } satisfies: {
      $0.code == 1
    }
    #expect(restarted.standardError.contains("copy its data directory"), "\(restarted)")
    #expect(try session.require("kvctl backup check file").output.contains("valid: 2 keys"))
  }

  @Test func addressOfSavedClusterSelectsItsTLSFilesAndToken() async throws {
    let authority = try TestCertificateAuthority()
    let servers = try Servers(1, authority: authority, tlsMode: "accept")
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let session = KvctlSession(servers: servers)
    let address = servers.endpoint(1)
    try session.require("kvctl cluster add other unix:/tmp/roost-nobody")
    try session.require("kvctl cluster add test \(address) --tls-ca \(authority.certificate)")
    try session.require("kvctl auth on --timeout 30")
    // An HTTPS URL is rejected unless a CA is found.
    try session.require("kvctl put k v --timeout 30", through: ["https://\(address)/"])
    #expect(try session.require("kvctl get k --endpoints \(address)", through: []).output == "v")
    // The token must not be sent to an address that isn't saved.
    #expect(try session.run("kvctl get k", through: [address, "unix:/tmp/roost-else"]).code == 11)
  }
}
