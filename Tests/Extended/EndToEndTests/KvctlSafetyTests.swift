import RoostClient
import ClusterSupport
import Foundation
import TestSupport
import Testing

/// Tests that `kvctl` acts on the intended cluster, at most once, and without losing its quorum.
@Suite(.realTime, .hangTimeout, Security.skipInSecureMode) struct KvctlSafetyTests {
  @Test(arguments: ["lock l", "watch greeting -n 1"])
  func childInheritsClusterAndIdentityOverEnvironment(command: String) throws {
    let workspace = try Workspace()
    try workspace.createCluster(of: 1)
    try workspace.expect(
      """
      kvctl user set app read lock && kvctl token create app > token && kvctl setup --client app &&
      kvctl cluster add other unix:none && kvctl cluster use other
      """
    )
    let environment = "ROOST_ENDPOINTS=unix:none ROOST_CLUSTER=other"
    let child = "-c roost \(command) -- sh -c 'cd / && kvctl auth status --timeout 20s'"
    try workspace.expect("\(environment) kvctl \(child)", "as admin")
    try workspace.expect(
      "\(environment) kvctl -c roost \(command) -- sh -c '! env | grep -E ^ROOST_[ET][NL]'"
    )
    try workspace.expect(
      "ROOST_TOKEN_FILE=none kvctl --token-file token \(child)",
      "as app"
    )
    try workspace.expect("\(environment) \(Workspace.kvctl(as: "app")) \(child)", "as app")
  }

  @Test func childThatSelectsAnotherClusterDoesNotInheritSavedToken() async throws {
    let first = try Servers(1)
    let second = try Servers(1)
    defer { for servers in [first, second] { servers.shutDown() } }
    let session = KvctlSession(servers: first)
    for (name, servers) in [("a", first), ("b", second)] {
      _ = try await servers.leader()
      try session.require(
        "kvctl cluster add \(name) \(servers.endpoint(1)) && kvctl -c \(name) auth enable"
      )
    }
    for kvctl in ["kvctl -c b", "kvctl --endpoints \(second.endpoint(1))", "ROOST_CLUSTER=b kvctl"]
    {
      try session.require("kvctl -c a lock l -- env \(kvctl) put k v && kvctl -c b rm k")
    }
    let ambiguous = try session.run("ROOST_CLUSTER=b kvctl put k v")
    #expect(ambiguous.code == 2 && ambiguous.standardError.contains("match"), "\(ambiguous)")
  }

  @Test func refusesEndpointsOfSeparateClusters() async throws {
    let first = try Servers(1)
    let second = try Servers(1)
    defer { for servers in [first, second] { servers.shutDown() } }
    for servers in [first, second] { _ = try await servers.leader() }
    let session = KvctlSession(servers: first)
    for command in ["member list", "member remove 1 --yes", "member lead", "upgrade list"] {
      let line = "kvctl \(command) -o json"
      try await eventually({ try session.run(line, through: first.endpoints + second.endpoints) }) {
        $0.code == 1 && $0.standardError.contains("separateClusters")
      }
    }
  }

  @Test func backupNeverChoosesBetweenClusters() async throws {
    let current = try Servers(1)
    let stray = try Servers(2)
    defer { for servers in [current, stray] { servers.shutDown() } }
    for servers in [current, stray] { _ = try await servers.leader() }
    let session = KvctlSession(servers: current)
    let endpoints = current.endpoints + stray.endpoints
    func expectRefusal(_ command: String) async throws {
      try await eventually({ try session.run(command, through: endpoints) }) {
        $0.code == 2 && $0.standardError.contains("different clusters")
      }
    }
    // The longer log would make the stray cluster the preferred source.
    try session.require("kvctl put k v")
    try session.require("kvctl put a 1 && kvctl put b 2 && kvctl put c 3", through: stray.endpoints)
    try await expectRefusal("kvctl backup create refused")

    // The cluster without a leader may be the one that the operator means.
    stray.crash(2)
    try await eventually { try await stray.states(of: [1]).first.map { $0.leader == nil } == true }
    try await expectRefusal("kvctl backup create refused")
    try await expectRefusal("kvctl backup create --local refused")
  }

  @Test func replacementNeedsExistingMemberAndKeepsItsRole() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let session = KvctlSession(servers: servers)
    for node in 2...3 {
      try servers.join(node)
      try await eventually { try Kvctl(["status"], endpoints: [servers.endpoint(node)]).code == 6 }
    }
    func run(_ command: String) throws -> ShellCommand {
      try session.run("kvctl member \(command) -o json", through: [servers.endpoint(1)])
    }
    #expect(try run("add \(servers.endpoint(2)) --learner").code == 0)
    #expect(try run("replace 77 \(servers.endpoint(3)) --yes").code == 3)
    #expect(try run("lead 9").code == 3)
    for arguments in ["2", "2 \(servers.endpoint(2))"] {
      #expect(try run("replace \(arguments) --yes").output.contains(#""changed":false"#))
    }
    for changed in [true, false] {
      let result = try run("replace 2 \(servers.endpoint(3)) --yes")
      #expect(result.output == #"{"ids":[3],"changed":\#(changed)}"# + "\n", "\(result)")
    }
    let members = try run("list").output
    #expect(members.contains(#"\#(servers.endpoint(3))","type":"learner","targetType":"learner""#))
  }

  @Test func suggestsInitBeforeClusterExists() async throws {
    let workspace = try Workspace()
    try workspace.startNode("--id 1 --cluster new --data-dir d1 --join --listen unix:n1 2> log1")
    let kvctl = "kvctl --endpoints unix:d1/admin.socket"
    for command in ["member list", "upgrade list"] {
      try await workspace.waitFor("\(kvctl) \(command)", code: 6, "'kvctl init")
    }
    try await workspace.waitFor("! \(kvctl) put k v --timeout 1s", "'kvctl init")
  }

  @Test func minimumHoldKeepsLockAfterCommandExits() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let session = KvctlSession(servers: servers)
    let marker = servers.directory + "/ran"
    let arguments = ["lock", "job", "--ttl", "1m", "--min-hold", "1h", "--", "touch", marker]
    let holder = try KvctlProcess(arguments, endpoints: servers.endpoints)
    defer { holder.kill() }
    // The watchdog is the only process with this flag, and it exits after the command.
    try await eventually({ try session.run("test -e ran && ! pgrep -f '[-]-guard.*\(marker)'") }) {
      $0.code == 0
    }
    #expect(try session.run("kvctl lock job --wait 0 -- true").code == 121)
    holder.signal(SIGTERM)
    #expect(await holder.waitForExit().code == 0)
    try session.require("kvctl lock job --wait 0 --min-hold 10ms -- true")
  }

  @Test func refusesRemovalThatLosesQuorumAndSuggestsReplacingLostDisk() async throws {
    let servers = try await Servers.withStableLeader()
    defer { servers.shutDown() }
    let leader = try await servers.leader()
    let lost = leader % 3 + 1
    let healthy = (leader + 1) % 3 + 1
    let session = KvctlSession(servers: servers)
    try session.require("kvctl put k v && kvctl get k", through: [servers.endpoint(lost)])
    servers.crash(lost)
    let removal = try session.run("kvctl member remove \(healthy) --yes")
    #expect(removal.code == 4 && removal.standardError.contains("only 1 of 2 voters"), "\(removal)")

    try FileManager.default.removeItem(atPath: "\(servers.directory)/d\(lost)")
    try servers.start(lost, ["--bootstrap"])
    try await eventually({ try session.run("kvctl member add \(servers.endpoint(lost))") }) {
      $0.code == 4 && $0.standardError.contains("hint: kvctl member replace \(lost) ")
    }
  }
}
