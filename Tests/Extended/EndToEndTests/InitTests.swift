import RoostBase
import RoostWire
import ClusterSupport
import Foundation
import TestSupport
import Testing

/// Tests creating, restoring, and recovering a cluster with the files that `kvctl setup` writes.
@Suite(.realTime, .hangTimeout, Security.skipInSecureMode, .requires(.tls))
struct InitTests {
  @Test func initCreatesSecureClusterOnce() async throws {
    let workspace = try Workspace()
    let first = workspace.address(1)
    let last = workspace.address(3)
    let anonymous = Workspace.kvctl(as: nil)
    try workspace.expect("kvctl setup \(workspace.addresses([1, 2, 3]))")
    try workspace.start([1, 2])
    try await workspace.waitFor("kvctl init --timeout 1s", code: 5, "cannot reach \(last)")
    let hint = "pass --endpoints \(first),\(workspace.address(2))\n"
    try await workspace.waitFor("kvctl init --timeout 1s", code: 5, hint)
    try await workspace.waitFor(
      "kvctl init --timeout 4s --endpoints \(first)",
      code: 5,
      "cannot reach node 3 at \(last)"
    )
    try workspace.start([3])
    try workspace.expect("kvctl setup --client billing")
    for kvctl in [anonymous, Workspace.kvctl(as: "billing")] {
      try workspace.expect("\(kvctl) init", code: 11, "requires the certificate of the user admin")
    }
    try workspace.expect("kvctl init", "Created the cluster")
    try workspace.expect("\(anonymous) put app/key value", code: 11)
    for kvctl in ["kvctl", anonymous] {
      try workspace.expect("\(kvctl) init", code: 4, "already has data")
    }

    try workspace.expect("kvctl user set app 'write app/' && kvctl token create app > token")
    try workspace.expect("\(anonymous) --token-file token put app/key value")
    let get = """
      get() {
        printf '%b\\r\\n' "GET $1 HTTP/1.1" 'Host: \(first)' 'Connection: close' "$2" |
          openssl s_client -quiet -connect \(first) -CAfile roost-setup/ca.pem -verify_return_error
      }
      get
      """
    try workspace.expect("\(get) / 'Accept: text/html\\r\\n' | grep -a '^HTTP/1.1 200'")
    try workspace.expect("\(get) /v1/keys/app/key | grep '^HTTP/1.1 401'")
    try workspace.expect(
      "\(get) /v1/keys/app/key \"Authorization: Bearer $(< token)\\r\\n\" | grep '^HTTP/1.1 200'"
    )
  }

  @Test func initWorksThroughAdminSocketOfAnyNode() async throws {
    let workspace = try Workspace()
    try workspace.expect("kvctl setup \(workspace.addresses([1, 2]))")
    try workspace.start([1, 2])
    try workspace.expect("kvctl init --endpoints unix:d2/admin.socket", "Created the cluster")
    try workspace.expect("kvctl auth status", "as admin")
    try workspace.expect("kvctl member list | grep -c voter", "2")
  }

  @Test(.slow) func concurrentInitsCreateOneCluster() async throws {
    let workspace = try Workspace()
    try workspace.expect("kvctl setup \(workspace.addresses([1, 2, 3]))")
    try workspace.start([1, 2, 3])
    try workspace.expect(
      """
      for n in 1 2 3; do (kvctl init --endpoints unix:d$n/admin.socket >&2; echo $?) & done |
        sort | xargs
      """,
      "0 4 4"
    )
    try await workspace.waitFor("kvctl status -o table", "All three nodes agree")
  }

  @Test(.slow) func emptyNodesWaitUntilTheirDisksReturn() async throws {
    let workspace = try Workspace()
    try workspace.createCluster(of: 3)
    workspace.crash([1, 2, 3])
    try workspace.expect("mkdir volumes && mv d? volumes")
    try workspace.start([1, 2, 3])
    try await workspace.waitUntilEmptyAndListening([1, 2, 3])
    try workspace.expect("grep -l \"run 'kvctl init'\" log? | xargs", "log1 log2 log3")
    // This outlasts the election timeout.
    let write = try workspace.run("kvctl put greeting bye --timeout 3s")
    #expect(write.code != 0, "\(write)")
    try workspace.expect("kvctl doctor", code: 4, "kvctl init")
    try await workspace.waitUntilEmptyAndListening([1, 2, 3])

    for node in [2, 3, 1] {
      try workspace.wipe([node])
      try workspace.expect("mv volumes/d\(node) .")
      try workspace.start([node])
      try workspace.expect("kvctl init", code: 4, "already has data")
    }
    try workspace.expect("kvctl get greeting", "hello")
  }

  // MARK: Restoring

  @Test(.slow) func restoresLargeBackupOntoGrownCluster() async throws {
    let workspace = try Workspace()
    try workspace.createCluster(of: 1)
    try await workspace.addMembers([2, 3])
    try workspace.expect(
      """
      for n in 1 2 3 4; do head -c 1000000 /dev/urandom | kvctl put large/$n - || exit; done
      kvctl user set app read && kvctl token create app > token &&
        kvctl export > expected && kvctl backup create backup
      """
    )
    try workspace.wipe([1, 2, 3])
    try workspace.start([1, 2, 3])
    try workspace.expect("cp backup bad && printf damage | dd of=bad bs=1 seek=2M conv=notrunc")
    try workspace.expect("kvctl init --restore bad", code: 4, "is corrupt at byte")

    // The founder crashes during one transfer, and the client gives up during the next.
    try await Self.sendPartOfBackup(in: workspace)
    workspace.crash([1])
    try workspace.start([1])
    try await workspace.waitUntilEmptyAndListening([1, 2, 3])
    try await Self.sendPartOfBackup(in: workspace)

    try workspace.expect("kvctl init --restore backup", "Restored the cluster")
    try workspace.expect("ls d1 | grep restore", code: 1)
    try workspace.expect("kvctl init --restore backup", code: 4, "already has data")
    try workspace.expect("kvctl member list | grep -c voter", "3")
    try workspace.expect("kvctl backup create backup", code: 4, "has identity")
    // The other nodes have the data and the users too.
    workspace.crash([1])
    try workspace.expect("kvctl export | cmp - expected")
    let anonymous = Workspace.kvctl(as: nil)
    try workspace.expect("\(anonymous) get greeting", code: 11)
    try workspace.expect("\(anonymous) --token-file token get greeting", "hello")
  }

  /// Begins to restore the file `backup` through node 1, and stops after the first part.
  private static func sendPartOfBackup(in workspace: Workspace) async throws {
    let backup = try Data(contentsOf: URL(filePath: workspace.directory + "/backup"))
    let client = try WireClient(to: "unix:\(workspace.directory)/d1/admin.socket")
    var request = InitRequest()
    request.backupByteCount = UInt64(backup.count)
    request.part = Array(backup.prefix(1000))
    try await eventually { () -> InitReply in
      let reply = try InitReply(decodingAll: try client.call(.initialize, request.encoded()).body)
      request.identity = reply.identity
      return reply
    } satisfies: {
      $0.stage == .receiving && $0.offset == 1000
    }
    try await workspace.waitFor("ls d1 | grep restore")
  }

  @Test(.slow, arguments: ["backup", "etcd.db"])
  func restoreWithAuthOffRequiresClientCertificates(file: String) async throws {
    let workspace = try Workspace()
    let source = "kvctl --endpoints \(workspace.address(9))"
    try workspace.startNode("--dev --listen \(workspace.address(9))")
    try await workspace.waitFor("\(source) put greeting hello")
    try workspace.expect(
      """
      \(source) backup create backup && exec 3<> /dev/tcp/\(workspace.host(9))/17101 &&
      printf '%s\\r\\n' 'POST /v3/maintenance/snapshot HTTP/1.1' 'Host: localhost' \
        'Connection: close' 'Content-Length: 2' '' >&3 && printf '{}' >&3 &&
      grep -ao '"blob":"[^"]*' <&3 | cut -d '"' -f 4 | base64 -d > etcd.db
      """
    )
    try workspace.expect("kvctl setup \(workspace.addresses([1, 2]))")
    try workspace.start([1], "--tls-clients require")
    try workspace.start([2])
    try workspace.expect("kvctl init --restore \(file)", code: 4, "node 2 has TLS without client")
    workspace.crash([2])
    try workspace.start([2], "--tls-clients require")
    try workspace.expect("kvctl init --restore \(file)", "Restored the cluster")
    try workspace.expect("kvctl auth status", "disabled")
    try workspace.expect("kvctl get greeting --endpoints \(workspace.address(2))", "hello")
  }

  @Test(.slow) func recoversQuorumWithUnchangedConfigs() async throws {
    let workspace = try Workspace()
    try workspace.createCluster(of: 3)
    try workspace.wipe([1])
    // This write can't commit until node 3 has synced its whole log.
    try workspace.expect("kvctl put other value")
    try workspace.wipe([2])
    workspace.crash([3])
    try workspace.expect("kvd \(workspace.options(of: 3)) --force-new-cluster --yes")
    try workspace.start([1, 2, 3])
    try await workspace.waitUntilEmptyAndListening([1, 2])
    try workspace.expect("kvctl get greeting", "hello")
    try workspace.expect(
      "kvctl member add \(workspace.addresses([1, 2])) -o table",
      "Node 2 has joined"
    )
    workspace.crash([3])
    try workspace.expect("kvctl get greeting", "hello")
    try workspace.expect("\(Workspace.kvctl(as: nil)) get greeting", code: 11)
  }

  // MARK: Removal

  @Test(.slow) func rejectsCertificateOfRemovedMemberUntilItIsAddedAgain() async throws {
    let workspace = try Workspace()
    try workspace.createCluster(of: 3)
    try workspace.wipe([3])
    #expect(try Self.greetNodeOne(as: 3, in: workspace) == .accepted)
    #expect(try Self.greetNodeOne(as: 2, in: workspace) == .wrongCertificate)
    try workspace.expect("kvctl member remove 3 --yes")
    try workspace.expect("kvctl put greeting bye --endpoints \(workspace.address(1))")

    // A node without a leader is the most willing to accept an unknown peer.
    workspace.crash([2])
    try await workspace.waitFor("kvctl status --endpoints unix:d1/admin.socket", code: 6)
    for id: UInt64 in [2, 3, 9] {
      #expect(try Self.greetNodeOne(as: id, in: workspace) == .unknownMember, "as member \(id)")
    }

    try workspace.start([2, 3])
    try await workspace.waitUntilEmptyAndListening([3])
    try workspace.expect("kvctl get greeting", "bye")
    try workspace.expect("kvctl member add \(workspace.address(3)) -o table", "has joined")
    workspace.crash([2])
    try workspace.expect("kvctl put greeting again")
  }

  /// Returns node 1's response to a member handshake that uses the certificate of node 3.
  private static func greetNodeOne(
    as id: UInt64,
    in workspace: Workspace
  ) throws -> HandshakeResult {
    let setting = try workspace.run("sed -n 's/^cluster-id = //p' roost-setup/setup.conf").output
    let cluster = try #require(UInt64(setting.dropLast(), radix: 16))
    let hello = Hello(role: .member, cluster: ClusterID(cluster), sender: NodeID(id))
    try Data(hello.encoded()).write(to: URL(filePath: workspace.directory + "/hello"))
    let stem = "roost-setup/\(workspace.files(of: 3))/node"
    try workspace.expect(
      """
      exec 3< <(exec openssl s_client -quiet -connect \(workspace.address(1)) -cert \(stem).pem \
        -key \(stem).key < hello 2> /dev/null)
      head -c \(HelloReply.byteCount) <&3 > reply; kill $!; test -s reply
      """
    )
    let reply = try Data(contentsOf: URL(filePath: workspace.directory + "/reply"))
    return try HelloReply(decodingAll: [UInt8](reply)).result
  }
}
