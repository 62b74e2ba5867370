import RoostClient
import ClusterSupport
import Foundation
import TestSupport
import Testing

/// Regression tests for bugs that users found in `kvctl`.
@Suite(.realTime, .hangTimeout) struct CommandRegressionTests {
  // Invariants: N3.
  @Test func preservesBinaryKeysAndValues() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let endpoints = servers.endpoints
    let script = """
      kvctl put $'a\\xff' $'one\\xfe' && kvctl put $'a\\xfe' two
      kvctl get $'a\\xff' | od -An -tx1
      kvctl txn $'if value a\\xfe = two' $'then put t\\xff "x\\\\x00\\xfd"'
      kvctl get $'t\\xff' | od -An -tx1
      """
    let hexDump = try ShellCommand(script, endpoints: endpoints)
    #expect(hexDump.output.contains(" 6f 6e 65 fe\n"), "\(hexDump)")
    #expect(hexDump.output.hasSuffix(" 78 00 fd\n"), "\(hexDump)")
    let unreadable = try ShellCommand("kvctl put empty - < /", endpoints: endpoints)
    #expect(unreadable.code == 2 && unreadable.standardError.contains("nothing was sent"))
    #expect(try ShellCommand("kvctl get empty", endpoints: endpoints).code == 3)
    let escapingScript = "kvctl put n/1 $'a\\nb'; kvctl put n/2 'a\\nb'; kvctl get -r n/"
    let lines = try ShellCommand(escapingScript, endpoints: endpoints).output.split(separator: "\n")
      .suffix(2)
    #expect(lines == ["n/1\ta\\nb", "n/2\ta\\\\nb"])
  }

  // Invariants: N4.
  @Test func reportsOutputErrorsExceptBrokenPipe() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let endpoints = servers.endpoints
    let diskFullResult = try ShellCommand(
      "kvctl put k v; kvctl get k > /dev/full",
      endpoints: endpoints
    )
    #expect(
      diskFullResult.code == 1 && diskFullResult.standardError.contains("No space left on device"),
      "\(diskFullResult)"
    )
    let closedPipeScript = "kvctl get k | true; echo ${PIPESTATUS[0]}"
    let pipe = try ShellCommand("set +o pipefail; " + closedPipeScript, endpoints: endpoints)
    #expect(pipe.output == "0\n" && pipe.standardError.isEmpty, "\(pipe)")
  }

  @Test(.slow) func statusShowsIDOfUnreachableNode() async throws {
    let servers = try Servers(3)
    defer { servers.shutDown() }
    let leader = try await servers.leader()
    let crashedNode = leader % 3 + 1
    servers.crash(crashedNode)
    // The node is unreachable once the leader has had no contact for a moment.
    try await eventually({ try Kvctl(["status"], endpoints: servers.endpoints).output }) {
      $0.split(separator: "\n").dropFirst(crashedNode - 1).first?
        .hasPrefix("\(crashedNode)\t\(servers.endpoint(crashedNode))\tunreachable") == true
    }
    let removal = try Kvctl(["member", "remove", "9", "--yes"], endpoints: servers.endpoints)
    #expect(removal.code == 3 && removal.standardError.contains("member 9 not found"), "\(removal)")
  }

  @Test func explicitTimeoutWaitsForServerStartup() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    servers.crash(1)
    let put = try KvctlProcess(
      ["put", "k", "v", "--timeout", "30s"],
      endpoints: servers.endpoints
    )
    try await Task.sleep(for: .milliseconds(700))
    try servers.start(1)
    let result = await put.waitForExit()
    #expect(result.code == 0 && result.output == "revision 2\n", "\(result)")
  }

  // Invariants: N7.
  @Test func lockAgeIncreasesWhileClusterIsIdle() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    var configuration = servers.configuration()
    configuration.sessionLifetime = .seconds(600)
    let holder = try ClusterClient(configuration)
    _ = try await holder.acquire("l")
    // The session isn't renewed for minutes, so no log entry advances cluster time.
    let initialAge = try await holder.admin.lock("l").holders[0].age
    try await eventually {
      try await holder.admin.lock("l").holders[0].age > initialAge + .milliseconds(300)
    }
  }

  @Test func printsVersionAndHexadecimalClusterID() async throws {
    let version = try Kvctl(["--version"], endpoints: [])
    #expect(version.code == 0 && version.output.hasPrefix("kvctl "), "\(version)")
    let servers = try Servers(1)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    #expect(servers.stop(1) == 0)
    let journal = try Kvctl(
      ["debug", "journal", "check", servers.directory + "/d1"],
      endpoints: []
    )
    #expect(journal.output.contains("of cluster e2e0"), "\(journal)")
  }

  // MARK: Locks

  // Invariants: N5.
  @Test func doesNotStartCommandAfterLockExpires() throws {
    let path = "/tmp/roost-late-\(UUID().uuidString.prefix(8))"
    // Start the watchdog with an expired deadline, as if kvctl had been suspended between acquiring
    // the lock and starting the command.
    let line = """
      exec 3< <(sleep 3 >/dev/null 2>&1)
      kvctl --guard tsv 1000 1000 lockHolder false 3 touch \(path)
      """
    let result = try ShellCommand(line, endpoints: [])
    #expect(result.code == 120 && result.standardError.contains("before the command was started"))
    #expect(!FileManager.default.fileExists(atPath: path))
  }

  // Invariants: N5.
  @Test func holdsLockUntilDescendantProcessesExit() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let path = servers.directory + "/late"
    let gate = servers.directory + "/gate"
    try Data().write(to: URL(filePath: gate))
    let script = "(while [ -e \(gate) ]; do sleep 0.1; done; echo done > \(path)) & exit 5"
    let holder = try KvctlProcess(
      ["lock", "l", "--", "sh", "-c", script],
      endpoints: servers.endpoints
    )
    try await eventually(holder.errorOutput) { $0.contains("holding the lock") }
    try FileManager.default.removeItem(atPath: gate)
    let result = await holder.waitForExit()
    #expect(result.code == 5 && result.standardError.contains("holding the lock"), "\(result)")
    #expect(FileManager.default.fileExists(atPath: path))
  }

  // Invariants: N5.
  @Test(.timed) func losingLockKillsDescendantsOutsideProcessGroup() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    let path = servers.directory + "/late"
    let detachingScript = "setsid sleep 300 & echo $! > \(path).id; exit 0"
    let holder = try KvctlProcess(
      ["lock", "l", "--ttl", "2s", "--timeout", "5s", "--", "sh", "-c", detachingScript],
      endpoints: servers.endpoints
    )
    try await eventually { FileManager.default.fileExists(atPath: path + ".id") }
    servers.crash(1)
    #expect(await holder.waitForExit().code == 120)
    let pid = try String(contentsOfFile: path + ".id", encoding: .utf8).dropLast()
    #expect(!FileManager.default.fileExists(atPath: "/proc/\(pid)"))
  }

  // Invariants: N6.
  @Test(.timed) func lockWaiterSurvivesSessionExpiryDuringOutage() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let holder = try servers.client()
    let grant = try await holder.acquire("l")
    let waiter = try KvctlProcess(
      ["lock", "l", "--ttl", "2s", "--", "echo", "mine"],
      endpoints: servers.endpoints
    )
    try await eventually { try await !holder.admin.lock("l").waiters.isEmpty }
    servers.crash(1)
    try await Task.sleep(for: .seconds(4))
    try servers.start(1)
    _ = try await holder.release(grant)
    let result = await waiter.waitForExit()
    #expect(result.code == 0 && result.output == "mine\n", "\(result)")
  }

  @Test func addingClusterKeepsTLSFieldsInClustersFile() async throws {
    let script = """
      set -e
      export ROOST_HOME=$(mktemp -d)
      trap 'rm -r "$ROOST_HOME"' EXIT
      echo '* old a:1 tls-ca=/ca.pem tls-certificate=/c tls-key=/k' > "$ROOST_HOME/clusters"
      kvctl cluster add old a:1 --tls-ca /old.pem --token-file /dev/null >&2
      kvctl cluster add new b:1 --tls-ca /new.pem >&2
      kvctl cluster add plain c:1 >&2
      cat "$ROOST_HOME/clusters"
      """
    let result = try ShellCommand(script, endpoints: [])
    let old = "* old a:1 tls-ca=/old.pem tls-certificate=/c tls-key=/k\n"
    let expected = old + "  new b:1 tls-ca=/new.pem\n  plain c:1\n"
    #expect(result.standardError.contains("overrides the client certificate"), "\(result)")
    #expect(result.output == expected, "\(result)")
  }

  @Test func removingClusterDeletesItsTokenAfterConfirmation() async throws {
    let script = """
      export ROOST_HOME=$(mktemp -d)
      trap 'rm -r "$ROOST_HOME"' EXIT
      kvctl cluster add old a:1 --token-file /dev/null >&2
      kvctl cluster add other b:1 --token-file /dev/null >&2
      (trap '' XFSZ; ulimit -f 0; kvctl cluster remove old --yes >/dev/null 2>&1)
      kvctl cluster remove old >&2
      echo $? $(ls "$ROOST_HOME/tokens")
      kvctl cluster remove old --yes >&2
      echo $? $(ls "$ROOST_HOME/tokens")
      for name in ../clusters .. ''; do kvctl cluster add "$name" c:1 >&2; echo $?; done
      cat "$ROOST_HOME/clusters"
      """
    let result = try ShellCommand(script, endpoints: [])
    #expect(result.output == "2 old other\n0 other\n2\n2\n2\n  other b:1\n", "\(result)")
  }

  @Test func countsKeysAtPastRevision() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let cluster = try servers.client()
    // Write more keys than one request can scan.
    for batch in 0..<6 {
      var request = TransactionRequest()
      for index in 0..<100 { request.put("n" / UInt64(batch * 100 + index), 1) }
      try await cluster.perform(request)
    }
    let revision = try await cluster.revision()
    try await cluster.put("n/last", 1)
    let script = "kvctl get -r n/ --count --at \(revision); kvctl get -r n/ --count"
    #expect(try ShellCommand(script, endpoints: servers.endpoints).output == "600\n601\n")
  }

  @Test func jsonFlagAppliesToUsageErrors() async throws {
    let result = try ShellCommand("kvctl get -o json 2>&1", endpoints: ["a:1"])
    #expect(result.code == 2 && result.output.hasPrefix("{"), "\(result)")
  }
}
