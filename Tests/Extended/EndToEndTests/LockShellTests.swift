import RoostClient
import ClusterSupport
import Foundation
import TestSupport
import Testing

/// Tests that `kvctl lock NAME -- COMMAND` stops the command before another client can get the
/// lock.
@Suite(.realTime, .hangTimeout) struct LockShellTests {
  private static func lock(
    _ servers: Servers,
    _ options: [String],
    _ script: String
  ) throws -> KvctlProcess {
    try KvctlProcess(
      ["lock", "l"] + options + ["--", "/bin/sh", "-c", script],
      endpoints: servers.endpoints
    )
  }

  private static func isAlive(_ pid: Int32) -> Bool {
    guard let stat = try? String(contentsOfFile: "/proc/\(pid)/stat", encoding: .utf8) else {
      return false
    }
    return stat.split(separator: ")").last?.hasPrefix(" Z") == false
  }

  /// Waits for the command to write its PID to `path` and returns the PID.
  private static func waitForPID(in path: String) async throws -> Int32 {
    var pid: Int32?
    try await eventually {
      let text = try? String(contentsOfFile: path, encoding: .utf8)
      pid = text.flatMap { $0.hasSuffix("\n") ? Int32($0.dropLast()) : nil }
      return pid != nil
    }
    return try #require(pid)
  }

  @Test func lockPropagatesCommandExitCode() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let normalExit = try await Self.lock(servers, [], "echo $ROOST_LOCK $ROOST_FENCE; exit 7")
      .waitForExit()
    #expect(normalExit.code == 7 && normalExit.output == "l 1\n", "\(normalExit.standardError)")
    let signalExit = try await Self.lock(servers, [], "echo $ROOST_FENCE; kill -9 $$").waitForExit()
    #expect(signalExit.code == 137 && signalExit.output == "2\n", "\(signalExit.standardError)")
    let missing = try KvctlProcess(["lock", "l", "--", "/nowhere"], endpoints: servers.endpoints)
    #expect(await missing.waitForExit().code == 126)
    let holder = try servers.client()
    _ = try await holder.acquire("l")
    let busy = try await Self.lock(servers, ["--wait", "0"], "echo never").waitForExit()
    #expect(busy.code == 121 && busy.output.isEmpty)
    let timedOut = try await Self.lock(servers, ["--wait", "0.3"], "echo never").waitForExit()
    #expect(timedOut.code == 121 && timedOut.output.isEmpty)
  }

  @Test(arguments: [("nightly job", "nightly job"), ("", "another client")])
  func waiterNamesHolder(label: String, name: String) async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    var configuration = servers.configuration()
    configuration.label = label
    let holder = try ClusterClient(configuration)
    let grant = try await holder.acquire("l")
    let waiter = try Self.lock(servers, [], "true")
    try await eventually(waiter.errorOutput) { $0 == "waiting for \(name), which holds l\n" }
    try await holder.release(grant)
    #expect(await waiter.waitForExit().code == 0)
  }

  @Test func forwardsSignalToCommandAndReleasesLock() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let path = servers.directory + "/command"
    let process = try Self.lock(servers, ["--ttl", "1h"], "echo $$ > \(path); exec sleep 600")
    _ = try await Self.waitForPID(in: path)
    process.signal(SIGTERM)
    #expect(await process.waitForExit().code == 143)
    let nextHolder = try servers.client()
    let grant = try await nextHolder.acquire("l", timeout: patience)
    #expect(grant?.token == 2)
  }

  @Test(.timed) func releasesLockAfterTTLWhenHolderIsKilled() async throws {
    let servers = try Servers(scaled(1, full: 3))
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let path = servers.directory + "/command"
    let start = ContinuousClock.now
    let process = try Self.lock(
      servers,
      ["--ttl", "3"],
      "trap '' TERM; echo $$ > \(path); sleep 60"
    )
    let commandPID = try await Self.waitForPID(in: path)
    let nextHolder = try servers.client()
    let clock = ContinuousClock()
    process.kill()
    let killedAt = clock.now
    let grant = try await nextHolder.acquire("l")
    let elapsed = clock.now - killedAt
    #expect(clock.now - start > .seconds(3), "the lock was released before its TTL")
    #expect(elapsed < .seconds(6), "\(elapsed)")
    #expect(!Self.isAlive(commandPID), "the command should exit before the lock is granted again")
    #expect(grant.token == 2)
  }

  @Test(.timed) func killsCommandAndFencesWritesWhenHolderIsSuspendedPastTTL() async throws {
    let servers = try Servers(scaled(1, full: 3))
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let path = servers.directory + "/command"
    let process = try Self.lock(servers, ["--ttl", "2"], "echo $$ > \(path); sleep 60")
    let commandPID = try await Self.waitForPID(in: path)
    process.signal(SIGSTOP)
    let nextHolder = try servers.client()
    let grant = try await nextHolder.acquire("l")
    #expect(grant.token == 2)
    #expect(!Self.isAlive(commandPID), "the command should be killed even while kvctl is suspended")
    process.signal(SIGCONT)
    let result = await process.waitForExit()
    #expect(result.code == 120, "\(result.standardError)")
    let fencedArguments = ["put", "k", "old", "--lock", "l", "--fence", "1"]
    let stalePut = try Kvctl(fencedArguments, endpoints: servers.endpoints)
    #expect(
      stalePut.code == 12 && stalePut.standardError.contains("stale fencing token"),
      "\(stalePut.standardError)"
    )
    let validPut = try Kvctl(
      Array(fencedArguments.dropLast()) + ["2"],
      endpoints: servers.endpoints
    )
    #expect(validPut.code == 0)
  }

  // Invariants: F17.
  @Test(.timed) func disconnectedHolderStopsCommandWithinTTL() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let path = servers.directory + "/command"
    let process = try Self.lock(servers, ["--ttl", "10"], "echo $$ > \(path); sleep 60")
    _ = try await Self.waitForPID(in: path)
    // kvctl stops the command a tenth of the TTL before the lock can expire. The 10 s TTL gives a
    // margin of 1 s.
    let clock = ContinuousClock()
    let pausedAt = clock.now
    try servers.pause(1)
    let commandPID = try await Self.waitForPID(in: path)
    try await eventually { !Self.isAlive(commandPID) }
    #expect(clock.now - pausedAt < .seconds(10))
    servers.resume(1)
    #expect(await process.waitForExit().code == 120)
  }

  @Test(.slow) func appliesWriteOnceWhenReplyIsLost() async throws {
    let servers = try Servers(3)
    defer { servers.shutDown() }
    let leader = try await servers.leader()
    let cluster = try servers.client()
    // Kill the leader while increments are in flight, so that some replies are lost.
    async let sums = withThrowingTaskGroup(of: Int.self) { group in
      for _ in 0..<300 { group.addTask { try await cluster.add(1, to: "n") } }
      var values: [Int] = []
      for try await sum in group { values.append(sum) }
      return values
    }
    servers.crash(leader)
    try servers.start(leader)
    let results = try await sums
    #expect(results.sorted() == Array(1...300))
    let entry = try await cluster.get("n", as: Int.self)
    #expect(entry?.value == 300)
  }
}
