import RoostClient
import Foundation
import TestSupport
import Testing

/// Faults that users of the command line have met; each of these tests failed before its fault was mended.
@Suite(.inTurn) struct CommandFaultTests {
  // Invariants: N3.
  @Test func keysAndValuesAreStoredToTheByte() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    _ = try await servers.leader()
    let to = servers.endpoints
    let put = """
      kvctl put $'a\\xff' $'one\\xfe' && kvctl put $'a\\xfe' two
      kvctl get $'a\\xff' | od -An -tx1
      kvctl txn $'if value a\\xfe = two' $'then put t\\xff "x\\\\x00\\xfd"'
      kvctl get $'t\\xff' | od -An -tx1
      """
    let bytes = try ShellCommand(put, endpoints: to)
    #expect(bytes.output.contains(" 6f 6e 65 fe\n"), "\(bytes)")
    #expect(bytes.output.hasSuffix(" 78 00 fd\n"), "\(bytes)")
    let unreadable = try ShellCommand("kvctl put empty - < /", endpoints: to)
    #expect(unreadable.code == 2 && unreadable.complaint.contains("nothing was sent"))
    #expect(try ShellCommand("kvctl get empty", endpoints: to).code == 3)
    let like = "kvctl put n/1 $'a\\nb'; kvctl put n/2 'a\\nb'; kvctl get -r n/"
    let told = try ShellCommand(like, endpoints: to).output.split(separator: "\n").suffix(2)
    #expect(told == ["n/1\ta\\nb", "n/2\ta\\\\nb"])
  }

  // Invariants: N4.
  @Test func anAnswerThatIsCutIsAFailure() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    _ = try await servers.leader()
    let to = servers.endpoints
    let full = try ShellCommand("kvctl put k v; kvctl get k > /dev/full", endpoints: to)
    #expect(full.code == 1 && full.complaint.contains("No space left on device"), "\(full)")
    let closed = "kvctl get k | true; echo ${PIPESTATUS[0]}"
    let pipe = try ShellCommand("set +o pipefail; " + closed, endpoints: to)
    #expect(pipe.output == "0\n" && pipe.complaint.isEmpty, "\(pipe)")
  }

  @Test func aNodeThatDoesNotAnswerKeepsItsNumber() async throws {
    let servers = try Servers(3)
    defer { servers.end() }
    let leader = try await servers.leader()
    let gone = leader % 3 + 1
    servers.crash(gone)
    let status = try Kvctl(["status"], endpoints: servers.endpoints)
    let line = status.output.split(separator: "\n")[gone - 1]
    #expect(line.hasPrefix("\(gone)\t\(servers.endpoint(gone))\tdown"), "\(status.output)")
    let nobody = try Kvctl(["member", "remove", "9"], endpoints: servers.endpoints)
    #expect(nobody.code == 3 && nobody.complaint.contains("there is no member 9"), "\(nobody)")
  }

  @Test func whoNamesATimeWaitsForServersThatStart() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    _ = try await servers.leader()
    servers.crash(1)
    let put = try KvctlProcess(
      ["put", "k", "v", "--timeout", "30s"],
      endpoints: servers.endpoints
    )
    try await Task.sleep(for: .milliseconds(700))
    try servers.start(1)
    let result = await put.end()
    #expect(result.code == 0 && result.output == "revision 1\n", "\(result)")
  }

  // Invariants: N7.
  @Test func aLocksAgeGrowsWhileNothingIsWritten() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    _ = try await servers.leader()
    var configuration = servers.configuration()
    configuration.sessionLifetime = .seconds(600)
    let holder = try Cluster(configuration)
    _ = try await holder.acquire("l")
    // Nothing renews that session for minutes, so no entry moves the cluster's time.
    let first = try await holder.admin.lock("l").holders[0].age
    try await eventually {
      try await holder.admin.lock("l").holders[0].age > first + .milliseconds(300)
    }
  }

  @Test func theVersionAndAClustersNumberAreToldAlike() async throws {
    let version = try Kvctl(["--version"], endpoints: [])
    #expect(version.code == 0 && version.output.hasPrefix("kvctl "), "\(version)")
    let servers = try Servers(1)
    defer { servers.end() }
    _ = try await servers.leader()
    #expect(servers.stop(1) == 0)
    let journal = try Kvctl(["journal", "check", servers.folder + "/d1"], endpoints: [])
    #expect(journal.output.contains("of cluster e2e0"), "\(journal)")
  }

  // MARK: Locks

  // Invariants: N5.
  @Test func aCommandIsNotStartedOnceItsLockIsOver() throws {
    let path = "/tmp/roost-late-\(UUID().uuidString.prefix(8))"
    // What kvctl would have started, had it not been frozen between the grant and the start.
    let line = "exec 3< <(sleep 3 >/dev/null 2>&1); kvctl --guard 1000 1000 l 7 -- touch \(path)"
    let frozen = try ShellCommand(line, endpoints: [])
    #expect(frozen.code == 120 && frozen.complaint.contains("before the command was started"))
    #expect(!FileManager.default.fileExists(atPath: path))
  }

  // Invariants: N5.
  @Test(.timeLimit(.minutes(2)))
  func theLockStaysWhileSomethingThatTheCommandStartedRuns() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    _ = try await servers.leader()
    let path = servers.folder + "/late"
    let gate = servers.folder + "/gate"
    try Data().write(to: URL(filePath: gate))
    let script = "(while [ -e \(gate) ]; do sleep 0.1; done; echo done > \(path)) & exit 5"
    let holder = try KvctlProcess(
      ["lock", "l", "--", "sh", "-c", script],
      endpoints: servers.endpoints
    )
    try await eventually(holder.errorOutput) { $0.contains("keeps the lock") }
    try FileManager.default.removeItem(atPath: gate)
    let run = await holder.end()
    #expect(run.code == 5 && run.complaint.contains("keeps the lock"), "\(run)")
    #expect(FileManager.default.fileExists(atPath: path))
    // What has left the command's process group is ended, too, once the lock is lost.
    let far = "setsid sleep 300 & echo $! > \(path).id; exit 0"
    let lost = try KvctlProcess(
      ["lock", "l", "--ttl", "2s", "--", "sh", "-c", far],
      endpoints: servers.endpoints
    )
    try await eventually { FileManager.default.fileExists(atPath: path + ".id") }
    servers.crash(1)
    #expect(await lost.end().code == 120)
    let id = try String(contentsOfFile: path + ".id", encoding: .utf8).dropLast()
    #expect(!FileManager.default.fileExists(atPath: "/proc/\(id)"))
  }

  // Invariants: N6.
  @Test(.timeLimit(.minutes(2)))
  func aWaiterOutlivesAnOutageThatItsSessionDoesNot() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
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
    let result = await waiter.end()
    #expect(result.code == 0 && result.output == "mine\n", "\(result)")
  }
}
