import RoostBase
import RoostClient
import RoostWire
import ClusterSupport
import Foundation
import TestSupport
import Testing

/// Tests disaster recovery from a backup or a single surviving member.
@Suite(.realTime, .hangTimeout) struct DisasterTests {
  /// The keys of acknowledged writes, in acknowledgment order.
  private actor AcknowledgedWrites {
    private(set) var keys: [Int] = []

    func record(_ key: Int) { keys.append(key) }
  }

  /// Starts writers that record each acknowledged key until the returned task is cancelled.
  private static func startLoad(
    _ servers: Servers,
    into writes: AcknowledgedWrites
  ) throws -> Task<Void, Never> {
    let clusters = try (0..<4).map { _ in try servers.client() }
    return Task {
      await withTaskGroup(of: Void.self) { group in
        for (writer, cluster) in clusters.enumerated() {
          group.addTask {
            var key = writer * 1_000_000
            while !Task.isCancelled {
              let value = [UInt8](repeating: UInt8(truncatingIfNeeded: key), count: 2000)
              if (try? await cluster.put(Array("k\(key)".utf8), value)) != nil {
                await writes.record(key)
              }
              key += 1
              try? await Task.sleep(for: loadPacing)
            }
            await cluster.close()
          }
        }
      }
    }
  }

  private static func wait(for count: Int, in writes: AcknowledgedWrites) async throws {
    try await eventually({ await writes.keys.count }) { $0 >= count }
  }

  private static func missingKeys(_ keys: [Int], in cluster: ClusterClient) async throws -> [Int] {
    var missing: [Int] = []
    for key in keys {
      let entry = try await cluster.get(Array("k\(key)".utf8))
      let value = [UInt8](repeating: UInt8(truncatingIfNeeded: key), count: 2000)
      if entry?.value != value { missing.append(key) }
    }
    return missing
  }

  private static func kvd(_ arguments: [String]) throws -> (code: Int32, standardError: String) {
    let result = try TestProcess.run(Servers.binaryDirectory + "/kvd", arguments)
    return (result.code, result.standardError)
  }

  // Invariants: K7, K9.
  @Test(.slow) func backupUnderLoadContainsAcknowledgedWrites() async throws {
    let servers = try Servers(3)
    defer { servers.shutDown() }
    // The restored cluster frees the lock only when this session expires.
    var configuration = servers.configuration()
    configuration.sessionLifetime = .seconds(10)
    let oldClient = try ClusterClient(configuration)
    let grant = try await oldClient.acquire("L")
    let writes = AcknowledgedWrites()
    let loadTask = try Self.startLoad(servers, into: writes)
    try await Self.wait(for: scaled(60, full: 400), in: writes)
    let keysBeforeBackup = await writes.keys
    let file = "\(servers.directory)/backup"
    let backup = try Kvctl(["backup", "create", file], endpoints: servers.endpoints)
    #expect(backup.code == 0 && backup.output.contains("Backup verified."), "\(backup)")
    loadTask.cancel()
    await loadTask.value
    #expect(servers.anyLog(contains: "starting backup"))
    let revision = try await oldClient.revision()
    let check = try Kvctl(["backup", "check", file], endpoints: [])
    #expect(check.code == 0 && check.output.contains("keys from cluster e2e0"), "\(check)")

    let restoredServers = try Servers(3, ["--restore", file], clusterID: "e2e1")
    defer { restoredServers.shutDown() }
    _ = try await restoredServers.leader()
    let newClient = try restoredServers.client()
    #expect(try await Self.missingKeys(keysBeforeBackup, in: newClient).isEmpty)
    #expect(try await newClient.revision() > revision)
    let newGrant = try await newClient.acquire("L")
    #expect(newGrant.token > grant.token)
    // Restarting with `--restore` still on the command line must not restore again.
    restoredServers.crash(1)
    try restoredServers.start(1, ["--bootstrap"])
    try await newClient.put([1], [2])
    try await restoredServers.waitForLog(of: 1, toContain: "skipping restore")
  }

  /// Destroys two of three nodes under load, one at a time, and recovers from the third.
  // Invariants: K11.
  @Test(.slow) func quorumRecoveryPreservesSurvivorData() async throws {
    let servers = try Servers(3)
    defer { servers.shutDown() }
    let leader = try await servers.leader()
    let firstVictim = leader % 3 + 1
    let survivor = (leader + 1) % 3 + 1
    let writes = AcknowledgedWrites()
    let loadTask = try Self.startLoad(servers, into: writes)
    try await Self.wait(for: scaled(30, full: 300), in: writes)
    servers.crash(firstVictim)
    let count = await writes.keys.count
    // From here on, every quorum includes the survivor, so it has every acknowledged write.
    try await Self.wait(for: count + scaled(30, full: 300), in: writes)
    servers.crash(leader)
    loadTask.cancel()
    await loadTask.value
    let acknowledged = await writes.keys
    let path = "\(servers.directory)/d\(survivor)"
    let recover = ["--force-new-cluster", "--data-dir", path]
    let whileRunning = try Self.kvd(recover + ["--yes"])
    #expect(whileRunning.code == 74, "\(whileRunning)")
    #expect(whileRunning.standardError.contains("still running"), "\(whileRunning)")
    servers.crash(survivor)
    try FileManager.default.removeItem(atPath: "\(servers.directory)/d\(leader)")

    let unconfirmed = try Self.kvd(recover)
    #expect(unconfirmed.code == 64, "\(unconfirmed)")
    #expect(unconfirmed.standardError.contains("Nothing was changed"), "\(unconfirmed)")
    let recovery = try Self.kvd(recover + ["--yes"])
    #expect(recovery.code == 0, "\(recovery)")
    let oldFiles = recovery.standardError.firstMatch(of: /Old files: (.*)/)?.1 ?? ""
    #expect(recovery.standardError.contains("missing from this log will be lost"), "\(recovery)")

    try servers.start(survivor)
    let survivorClient = try servers.client(of: [survivor])
    #expect(try await Self.missingKeys(acknowledged, in: survivorClient).isEmpty)
    try await survivorClient.put([1], [2])
    try await Self.expectOldMemberIsRejected(firstVictim, survivor, servers)
    // The original files are preserved as a data directory of the old cluster.
    let journalCheck = try Kvctl(["debug", "journal", "check", "\(oldFiles)"], endpoints: [])
    #expect([0, 8].contains(journalCheck.code), "\(journalCheck)")
    #expect(journalCheck.output.contains("of cluster e2e0"), "\(journalCheck)")
    // The recovered cluster can add new members.
    try servers.join(4)
    try await servers.waitForStatus(of: 4)
    let addResult = try Kvctl(
      ["member", "add", servers.endpoint(4)],
      endpoints: [servers.endpoint(survivor)]
    )
    #expect(addResult.code == 0, "\(addResult)")
    #expect(try await Self.missingKeys(acknowledged, in: try servers.client(of: [4])).isEmpty)
  }

  /// Restarts a member of the old cluster and checks that the recovered cluster rejects it.
  private static func expectOldMemberIsRejected(
    _ oldMember: Int,
    _ survivor: Int,
    _ servers: Servers
  ) async throws {
    try servers.start(oldMember)
    try await servers.waitForStatus(of: survivor) { $0[.rejectedHandshakes] > 0 }
    let states = try await servers.states(of: [oldMember, survivor])
    #expect(states[0].role != .leader && states[1].role == .leader)
    #expect(states[1].members.map(\.id.rawValue) == [UInt64(survivor)])
    servers.crash(oldMember)
  }

  @Test(.slow) func memberStopsAndKeepsItsLogIfOthersAreRolledBack() async throws {
    let servers = try Servers(3)
    defer { servers.shutDown() }
    let files = FileManager.default
    let directory = servers.directory
    try await servers.client().put("key", "old")
    for node in 1...3 { try await servers.waitForSync(of: node) }
    for node in 1...2 {
      servers.crash(node)
      try files.removeItem(atPath: "\(directory)/d\(node)/admin.socket")
      try files.copyItem(atPath: "\(directory)/d\(node)", toPath: "\(directory)/image\(node)")
      try servers.start(node)
    }
    // Node 3 is now in every quorum.
    servers.crash(1)
    for _ in 0..<30 { try await servers.client().put("key", "acknowledged") }
    let lastTerm = try await servers.states(of: [3])[0].term
    for node in 2...3 { servers.crash(node) }
    for node in 1...2 {
      try files.removeItem(atPath: "\(directory)/d\(node)")
      try files.moveItem(atPath: "\(directory)/image\(node)", toPath: "\(directory)/d\(node)")
      try servers.start(node, ["--allow-moved-data"])
    }
    // With the higher term, node 3 would lead, and the others would stop.
    while try await servers.states(of: [1])[0].term <= lastTerm {
      let leader = try await servers.leader()
      servers.crash(leader)
      try servers.start(leader)
    }
    try await servers.client().put("key", "new")
    try servers.start(3)
    #expect(servers.waitForExit(of: 3) == 65 && servers.log(3).contains("may hold the only copy"))
    let restored = try Servers(1, ["--restore", directory + "/d3"])
    defer { restored.shutDown() }
    #expect(try await restored.client().get("key", as: String.self)?.value == "acknowledged")
  }

  @Test func quorumRecoveryCanChangeClusterIDAndBumpRevision() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    try await servers.client().put([1], [2])
    servers.crash(1)
    let recovery = try Self.kvd([
      "--force-new-cluster", "--data-dir", servers.directory + "/d1", "--cluster-id", "e2e2",
      "--yes", "--bump-revision", "1000",
    ])
    #expect(recovery.code == 0 && recovery.standardError.contains("a bump of 1000"), "\(recovery)")
    servers.clusterID = "e2e2"
    try servers.start(1)
    #expect(try await servers.client().revision() == 1002)
    #expect(try await servers.client().get([1])?.value == [2])
  }

  @Test func reportsActionableBackupAndRestoreErrors() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    try await servers.client().put([1], [2])
    let file = "\(servers.directory)/backup"
    func kvctl(_ arguments: [String], _ endpoints: [String]? = nil) throws -> (Int32, String) {
      let result = try Kvctl(arguments, endpoints: endpoints ?? servers.endpoints)
      return (result.code, result.standardError)
    }
    let success = try kvctl(["backup", "create", file])
    #expect(success.0 == 0 && success.1.isEmpty, "\(success)")
    let backupData = try Data(contentsOf: URL(fileURLWithPath: file))
    #expect(
      try kvctl(["backup", "create", file, "--timeout", "100ms"], ["unix:/tmp/roost-nobody"]).0 == 5
    )
    #expect(try Data(contentsOf: URL(fileURLWithPath: file)) == backupData)
    let missingDirectory = try kvctl(["backup", "create", "\(servers.directory)/none/backup"])
    #expect(
      missingDirectory.0 == 1 && missingDirectory.1.contains("No such file or directory"),
      "\(missingDirectory)"
    )
    #expect(try kvctl(["backup", "create", servers.directory]).0 == 2)
    #expect(try kvctl(["backup", "create", "/dev/full"]).0 == 2)
    #expect(try kvctl(["backup", "check", "\(servers.directory)/none"], []).0 == 1)
    try backupData.dropLast(9).write(to: URL(fileURLWithPath: file + "-cut"))
    let truncated = try kvctl(["backup", "check", file + "-cut"], [])
    #expect(truncated.0 == 9 && truncated.1.contains("is corrupt at byte"), "\(truncated)")

    func restore(_ file: String, _ arguments: [String]) throws -> (Int32, String) {
      let directory = "\(servers.directory)/new"
      let result = try Self.kvd(
        ["--id", "1", "--data-dir", directory, "--peers", "1=unix:\(servers.directory)/new1"]
          + ["--restore", file] + arguments
      )
      return (result.code, result.standardError)
    }
    let corrupt = try restore(file + "-cut", ["--bootstrap", "--cluster-id", "e2e1"])
    #expect(corrupt.0 == 65 && corrupt.1.contains("is corrupt at byte"), "\(corrupt)")
    let noFile = try restore(file + "-none", ["--bootstrap", "--cluster-id", "e2e1"])
    #expect(noFile.0 == 65 && noFile.1.contains("No such file"), "\(noFile)")
    let withoutBootstrap = try restore(file, ["--cluster-id", "e2e1"])
    #expect(
      withoutBootstrap.0 == 78 && withoutBootstrap.1.contains("--bootstrap"),
      "\(withoutBootstrap)"
    )
    let missingPath = servers.directory + "/missing"
    let recovery = try Self.kvd([
      "--force-new-cluster", "--cluster-id", "e2e1", "--data-dir", missingPath,
    ])
    #expect(recovery.code == 65 && !FileManager.default.fileExists(atPath: missingPath))
  }
}
