import RoostClient
import ClusterSupport
import Foundation
import TestSupport
import Testing

/// Tests `kvctl` as a user with few permissions.
@Suite(.realTime, .hangTimeout, Security.skipInSecureMode) struct KvctlAccessTests {
  @Test(.slow) func permissionErrorsThroughFollowerNameUserResourceAndPermission() async throws {
    let servers = try await Servers.withStableLeader()
    defer { servers.shutDown() }
    let follower = [servers.endpoint(try await servers.leader() % 3 + 1)]
    let session = KvctlSession(servers: servers)
    try session.enableAuth(addingUser: "app", rules: "'write app/'")
    try session.require("kvctl put app/k v --token-file app", through: follower)
    let status = "'monitor' permission to view the cluster's status"
    let cases = [
      ("put k v", "'write' permission for key 'k'"),
      ("get k", "'read' permission for key 'k'"),
      ("get k --local", "'read' permission for key 'k'"),
      ("watch -r k", "'read' permission for prefix 'k'"),
      ("rm -r k --yes", "'read' permission for prefix 'k'; this command requires 'write'"),
      ("txn 'then put app/k v' 'then rm k'", "'write' permission for key 'k'"),
      ("lock l -- true", "'lock' permission for lock 'l'"),
      ("holder list", "'monitor' permission to list locks"),
      ("status", status), ("doctor", status), ("setting list", status), ("upgrade list", status),
      ("user list", "'admin' permission to list users"),
      ("upgrade hold", "'admin' permission to manage the cluster"),
      ("backup create file", "'backup' permission to create a backup"),
    ]
    for (command, expected) in cases {
      let result = try session.run(
        "kvctl --token-file app \(command)",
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

  @Test(.slow) func backupUserTakesLocalBackupWithoutMajority() async throws {
    let servers = try Servers(3)
    defer { servers.shutDown() }
    let leader = try await servers.leader()
    let session = KvctlSession(servers: servers)
    try session.enableAuth(addingUser: "cron", rules: "backup")
    try session.require("kvctl put k v && kvctl backup create full --token-file cron")
    #expect(try session.run("kvctl get k --token-file cron").code == 11)
    // The read ensures that the node has applied the write, even if it is no longer the leader.
    try session.require("kvctl put l v && kvctl get l", through: [servers.endpoint(leader)])
    for node in 1...3 where node != leader { servers.crash(node) }
    let refused = try await eventually({
      try session.run("kvctl backup create file --token-file cron")
    }) {
      $0.code == 6
    }
    #expect(refused.standardError.contains("hint: kvctl backup create --local file"))
    let local = try session.require("kvctl backup create --local file --token-file cron")
    #expect(local.output.contains("from \(servers.endpoint(leader)) at revision 3."))
    #expect(local.standardError.contains("may lack writes"))
    #expect(try session.require("kvctl backup check file").output.contains("valid: 2 keys"))

    // The restarted node has no snapshot, and may not know that the last write was committed.
    servers.crash(leader)
    try servers.start(leader)
    _ = try await eventually {
      try session.run("kvctl backup create --local restarted --token-file cron")
    } satisfies: {
      $0.code == 0
    }
    #expect(try session.require("kvctl get --local k").output.hasPrefix("v"))
    // An older state must not replace the file.
    _ = try session.run("kvctl backup create --local file --token-file cron")
    #expect(try session.require("kvctl backup check file").output.contains("valid: 2 keys"))
  }

  private func corruptMarker(in directory: String, _ session: KvctlSession) throws {
    try session.require(
      """
      LC_ALL=C grep -abo MARKER -r \(directory) |
        while IFS=: read -r file offset _; do
          printf X | dd of="$file" bs=1 seek="$offset" conv=notrunc
        done
      """
    )
  }

  @Test(.slow, arguments: [false, true], [false, true])
  func restartedNodeServesNoDataBeforeApplyingAuthChange(
    removesUser: Bool,
    corruptsLog: Bool
  ) async throws {
    let source = try Servers(1)
    defer { source.shutDown() }
    let sourceSession = KvctlSession(servers: source)
    _ = try await source.leader()
    try sourceSession.require("kvctl put k secret && kvctl backup create seed")
    // A restored cluster starts with a snapshot, so a restarted node has data without a leader.
    let servers = try Servers(3, ["--restore", source.directory + "/seed"], clusterID: "e2e1")
    defer { servers.shutDown() }
    let node = try await servers.leader()
    let session = KvctlSession(servers: servers)
    try session.require("kvctl put marker MARKER")
    if removesUser {
      try session.enableAuth(addingUser: "app", rules: "backup 'read k'")
      try session.require("kvctl user remove app --yes")
    } else {
      try session.require("kvctl auth enable --token-file admin")
    }
    try await servers.waitForSync(of: node)
    for member in 1...3 { servers.crash(member) }
    // Recovery truncates the log at the marker, which precedes every auth change.
    if corruptsLog { try corruptMarker(in: "\(servers.directory)/d\(node)", session) }
    try servers.start(node, ["--bootstrap"])
    let socket = ["unix:\(servers.directory)/d\(node)/admin.socket"]
    #expect(
      try session.require("kvctl get k --local", through: socket).output == "secret"
    )
    try session.require("kvctl backup create --local owner", through: socket)

    let kvctl = removesUser ? "kvctl --token-file app" : "kvctl"
    var cases: [(String, Int32)] = [("get k --local", 6), ("backup create --local file", 11)]
    if corruptsLog {
      let doctor = try session.run("\(kvctl) doctor", through: [servers.endpoint(node)])
      #expect(doctor.output.contains("has an incomplete log"), "\(doctor)")
    } else {
      cases.append(("status", 11))
    }
    for (command, code) in cases {
      let result = try session.run("\(kvctl) \(command)", through: [servers.endpoint(node)])
      #expect(result.code == code && result.output.isEmpty, "\(command): \(result)")
      #expect(code != 11 || result.standardError.contains("admin socket"), "\(command): \(result)")
    }

    for member in 1...3 where member != node { try servers.start(member, ["--bootstrap"]) }
    let admin = removesUser ? "kvctl" : "kvctl --token-file admin"
    let read = "\(admin) get k --local"
    _ = try await eventually({ try session.run(read, through: [servers.endpoint(node)]) }) {
      $0.output == "secret"
    }
    #expect(
      try session.run("\(kvctl) get k --local", through: [servers.endpoint(node)]).code
        == 11
    )
  }

  @Test func backupKeepsFileWithHigherRevisionOfSameCluster() async throws {
    let source = try Servers(1)
    defer { source.shutDown() }
    _ = try await source.leader()
    try KvctlSession(servers: source).require("kvctl backup create seed")
    // A restored cluster starts with a snapshot, so a restarted node has data without a leader.
    let servers = try Servers(3, ["--restore", source.directory + "/seed"])
    defer { servers.shutDown() }
    try await servers.waitForSync(of: 3)
    servers.crash(3)
    let session = KvctlSession(servers: servers)
    try session.require("kvctl put k v && kvctl backup create file && kvctl backup create file")
    for node in 1...2 { servers.crash(node) }
    try servers.start(3, ["--bootstrap"])
    try await servers.waitForStatus(of: 3)
    let stale = try session.run(
      "kvctl backup create --local file",
      through: ["unix:d3/admin.socket"]
    )
    #expect(stale.code == 4 && stale.standardError.contains("has only revision"), "\(stale)")
    #expect(try session.require("kvctl backup check file").output.contains("valid: 1 key"))
  }

  @Test func backupOmitsDeletedValues() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let session = KvctlSession(servers: servers)
    try session.require(
      """
      kvctl put a secret-1 && kvctl put a visible && kvctl put b secret-2 &&
      kvctl txn 'then get b' 'then rm b' | grep secret-2 && kvctl put c secret-3 && kvctl rm c &&
      kvctl backup create file && grep -a visible file && ! grep -a secret file
      """
    )
  }

  @Test func backupKeepsFileWithAnotherIdentity() async throws {
    let full = try Servers(1)
    let empty = try Servers(1)
    let other = try Servers(1, clusterID: "e2e1")
    defer { for servers in [full, empty, other] { servers.shutDown() } }
    for servers in [full, empty, other] { _ = try await servers.leader() }
    let session = KvctlSession(servers: full)
    try session.require("kvctl put k v && kvctl backup create file && kvctl backup create file")
    // A higher revision doesn't make another cluster's backup a successor.
    try session.require("kvctl put a 1 && kvctl put b 2", through: other.endpoints)
    for command in ["kvctl backup create file", "kvctl backup create --local file"] {
      for servers in [empty, other] {
        let result = try session.run(command, through: servers.endpoints)
        #expect(result.code == 4 && result.standardError.contains("has identity"), "\(result)")
      }
    }
    #expect(try session.require("kvctl backup check file").output.contains("valid: 1 key"))
    #expect(try !session.require("ls").output.contains("partial"))
    // A damaged backup may be the only one left to salvage.
    try session.require("head -c -9 file > cut")
    #expect(try session.run("kvctl backup create cut", through: empty.endpoints).code == 4)

    try session.require("echo 'not a backup' > file")
    #expect(try session.run("kvctl backup check file").code == 9)
    #expect(try session.run("kvctl backup check missing").code == 1)
    try session.require("kvctl backup create file")
  }

  @Test func authStaysOffIfTokenCannotBePrinted() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let session = KvctlSession(servers: servers)
    #expect(try session.run("kvctl auth enable --print-token > /dev/full").code == 1)
    #expect(try session.require("kvctl auth status").output.contains("disabled"))
    try session.require("kvctl auth enable --print-token > token")
    #expect(try session.require("kvctl auth status --token-file token").output.contains("as admin"))
  }

  @Test func importPrintsCountsAsJSON() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let session = KvctlSession(servers: servers)
    try session.write([("a", "1"), ("b", "2")], to: "keys")
    let output = try session.require("kvctl import keys -o json").output
    #expect(output.hasPrefix(#"{"newCount":2,"changedCount":0,"unchangedCount":0}"#))
  }

  @Test(.slow) func nodeAwaitingReplacementIsReportedAsNonMember() async throws {
    let servers = try Servers(3)
    defer { servers.shutDown() }
    let session = KvctlSession(servers: servers)
    let node = try await servers.leader() % 3 + 1
    let endpoint = [servers.endpoint(node)]
    try session.require("kvctl put k v && kvctl get k", through: endpoint)
    servers.crash(node)
    try FileManager.default.removeItem(atPath: "\(servers.directory)/d\(node)")
    try servers.start(node, ["--bootstrap"])
    for command in ["kvctl backup create --local file", "kvctl get k"] {
      _ = try await eventually({ try session.run(command + " --timeout 1", through: endpoint) }) {
        $0.code != 0 && $0.standardError.contains("not a cluster member")
      }
    }
  }

  @Test(.requires(.tls)) func addressOfSavedClusterSelectsItsTLSFilesAndToken() async throws {
    let authority = try TestCertificateAuthority()
    let servers = try Servers(1, authority: authority, tlsMode: "accept")
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let session = KvctlSession(servers: servers)
    let address = servers.endpoint(1)
    try session.require("kvctl cluster add other unix:/tmp/roost-nobody")
    try session.require("kvctl cluster add test \(address) --tls-ca \(authority.certificate)")
    try session.require("kvctl auth enable")
    // The saved CA is used, so the command gets as far as loading the client certificate.
    let missing = try session.run("kvctl get k --tls-certificate no.pem --tls-key no.key")
    #expect(
      missing.standardError.contains("no.pem") || missing.standardError.contains("no.key"),
      "\(missing)"
    )
    // An HTTPS URL is rejected unless a CA is found.
    try session.require("kvctl put k v", through: ["https://\(address)/"])
    #expect(try session.require("kvctl get k --endpoints \(address)", through: []).output == "v")
    // The token must not be sent to an address that isn't saved.
    #expect(try session.run("kvctl get k", through: [address, "unix:/tmp/roost-else"]).code == 11)
  }
}
