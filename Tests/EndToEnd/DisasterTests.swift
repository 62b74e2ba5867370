import RoostClient
import RoostWire
import Foundation
import TestSupport
import Testing

/// Clusters that are lost, and come back from a backup or from one member that has survived.
@Suite(.inTurn) struct DisasterTests {
  /// What was acknowledged, in order.
  private actor Book {
    private(set) var keys: [Int] = []

    func note(_ key: Int) { keys.append(key) }
  }

  /// Writers that go on until their task is cancelled; only what is acknowledged is in the book.
  private static func load(_ servers: Servers, into book: Book) throws -> Task<Void, Never> {
    let clusters = try (0..<4).map { _ in try servers.client() }
    return Task {
      await withTaskGroup(of: Void.self) { group in
        for (writer, cluster) in clusters.enumerated() {
          group.addTask {
            var key = writer * 1_000_000
            while !Task.isCancelled {
              let value = [UInt8](repeating: UInt8(truncatingIfNeeded: key), count: 2000)
              if (try? await cluster.put(Array("k\(key)".utf8), value)) != nil {
                await book.note(key)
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

  private static func wait(for count: Int, in book: Book) async throws {
    try await eventually({ await book.keys.count }) { $0 >= count }
  }

  private static func missing(_ keys: [Int], in cluster: Cluster) async throws -> [Int] {
    var missing: [Int] = []
    for key in keys {
      let found = try await cluster.get(Array("k\(key)".utf8))
      let value = [UInt8](repeating: UInt8(truncatingIfNeeded: key), count: 2000)
      if found?.value != value { missing.append(key) }
    }
    return missing
  }

  private static func kvd(_ arguments: [String]) throws -> (code: Int32, complaint: String) {
    let said = try Program.run(Servers.programs + "/kvd", arguments)
    return (said.code, said.complaint)
  }

  // Invariants: K7, K9.
  @Test(.timeLimit(.minutes(3)))
  func aBackupUnderLoadHasAllThatWasAcknowledgedBefore() async throws {
    let servers = try Servers(3)
    defer { servers.end() }
    let old = try servers.client()
    let grant = try await old.acquire("L")
    let book = Book()
    let load = try Self.load(servers, into: book)
    try await Self.wait(for: scaled(60, full: 400), in: book)
    let before = await book.keys
    let file = "\(servers.folder)/backup"
    let backup = try Kvctl(["backup", file], endpoints: servers.endpoints)
    #expect(backup.code == 0 && backup.output.contains("Read back and sound."), "\(backup)")
    load.cancel()
    await load.value
    #expect(servers.anyLog(contains: "a backup of the state"))
    let revision = try await old.revision()
    let check = try Kvctl(["backup", "check", file], endpoints: [])
    #expect(check.code == 0 && check.output.contains("keys of cluster e2e0"), "\(check)")

    let restored = try Servers(3, ["--restore", file], cluster: "e2e1")
    defer { restored.end() }
    _ = try await restored.leader()
    let new = try restored.client()
    #expect(try await Self.missing(before, in: new).isEmpty)
    #expect(try await new.revision() > revision)
    let newer = try await new.acquire("L")
    #expect(newer.token > grant.token)
    // The command line may stay as it is.
    restored.crash(1)
    try restored.start(1, ["--found"])
    try await new.put([1], [2])
    try await restored.waitForLog(of: 1, toContain: "is not restored")
  }

  /// Two of three nodes are destroyed under load; the third has what both of the last two had acknowledged.
  // Invariants: K11.
  @Test(.timeLimit(.minutes(3)))
  func theOneThatHasSurvivedGoesOnAloneWithAllThatItHad() async throws {
    let servers = try Servers(3)
    defer { servers.end() }
    let leader = try await servers.leader()
    let (first, survivor) = (leader % 3 + 1, (leader + 1) % 3 + 1)
    let book = Book()
    let load = try Self.load(servers, into: book)
    try await Self.wait(for: scaled(30, full: 300), in: book)
    servers.crash(first)
    let count = await book.keys.count
    // From now on nothing is acknowledged that the survivor has not.
    try await Self.wait(for: count + scaled(30, full: 300), in: book)
    servers.crash(leader)
    load.cancel()
    await load.value
    let acknowledged = await book.keys
    let path = "\(servers.folder)/d\(survivor)"
    let early = try Self.kvd(["--recover", "--cluster", "e2e2", "--data", path, "--yes"])
    #expect(early.code == 65 && early.complaint.contains("still running"), "\(early)")
    servers.crash(survivor)
    try FileManager.default.removeItem(atPath: "\(servers.folder)/d\(leader)")

    let silent = try Self.kvd(["--recover", "--cluster", "e2e2", "--data", path])
    #expect(silent.code == 64 && silent.complaint.contains("Nothing was changed"), "\(silent)")
    let same = try Self.kvd(["--recover", "--cluster", "e2e0", "--data", path, "--yes"])
    #expect(same.code == 64 && same.complaint.contains("a number of its own"), "\(same)")
    let rescue = try Self.kvd(["--recover", "--cluster", "e2e2", "--data", path, "--yes"])
    #expect(rescue.code == 0 && rescue.complaint.contains("\(path)/before-e2e2"), "\(rescue)")
    #expect(rescue.complaint.contains("what only they had is lost"), "\(rescue)")

    servers.cluster = "e2e2"
    try servers.start(survivor)
    let alone = try servers.client(of: [survivor])
    #expect(try await Self.missing(acknowledged, in: alone).isEmpty)
    try await alone.put([1], [2])
    try await Self.meetOldMember(first, survivor, servers)
    // The old files are what they were: a member's directory, if nobody had gone on without it.
    let old = try Kvctl(["journal", "check", "\(path)/before-e2e2"], endpoints: [])
    #expect([0, 8].contains(old.code) && old.output.contains("of cluster e2e0"), "\(old)")
    // It is not alone for long.
    try servers.join(4)
    try await servers.waitForStatus(of: 4)
    let added = try Kvctl(
      ["member", "add", servers.endpoint(4)],
      endpoints: [servers.endpoint(survivor)]
    )
    #expect(added.code == 0, "\(added)")
    #expect(try await Self.missing(acknowledged, in: try servers.client(of: [4])).isEmpty)
  }

  /// A member of the old cluster comes back, and the new one has nothing to do with it.
  private static func meetOldMember(
    _ old: Int,
    _ survivor: Int,
    _ servers: Servers
  ) async throws {
    servers.cluster = "e2e0"
    try servers.start(old)
    try await servers.waitForStatus(of: survivor) { $0[.refusedHellos] > 0 }
    servers.cluster = "e2e2"
    let reports = try await servers.client(of: [old, survivor]).admin.status()
    #expect(reports.first?.status?.role != .leader && reports.last?.status?.role == .leader)
    #expect(reports.last?.status?.members.map(\.id) == [UInt64(survivor)])
    servers.crash(old)
  }

  /// A value that was overwritten comes back, by a moment between the two writes.
  // Invariants: K10.
  @Test(.timeLimit(.minutes(2)))
  func anyMomentOfAnArchiveComesBack() async throws {
    let servers = try Servers(1, ["--snapshot-mb", "1", "--keep-log", "7d"])
    defer { servers.end() }
    let cluster = try servers.client()
    try await cluster.put([1], [1])
    // The cluster's time stands still with its leader.
    try servers.pause(1)
    try await Task.sleep(for: .milliseconds(2500))
    servers.resume(1)
    // Whole seconds: the moment lies between the writes.
    try await Task.sleep(for: .seconds(2))
    let moment = ISO8601DateFormatter().string(from: Date())
    try await Task.sleep(for: .seconds(1))
    try await cluster.put([1], [2])
    let value = [UInt8](repeating: 7, count: 1_000_000)
    for number in 0..<60 { try await cluster.put([2, UInt8(number)], value) }
    let archive = "\(servers.folder)/d1/archive"
    try await eventually {
      (try? FileManager.default.contentsOfDirectory(atPath: archive)) ?? []
    } satisfies: {
      $0.contains { $0.hasSuffix(".log") }
    }
    servers.crash(1)
    let path = "\(servers.folder)/d1"
    let restored = try Servers(1, ["--restore", path, "--until", moment], cluster: "e2e1")
    defer { restored.end() }
    let found = try await restored.client().get([1])
    #expect(found?.value == [1], "\(restored.log(1))")
    let late = try Servers(1, ["--restore", path], cluster: "e2e1")
    defer { late.end() }
    let last = try await late.client().get([1])
    let big = try await late.client().get([2, 59])
    #expect(last?.value == [2] && big?.value == value, "\(late.log(1))")
    let early = try Self.kvd([
      "--id", "1", "--cluster", "e2e1", "--peers", "1=unix:\(servers.folder)/x", "--found",
      "--data", "\(servers.folder)/x1", "--restore", path, "--until", "1999-01-01T00:00:00Z",
    ])
    #expect(early.code == 65 && early.complaint.contains("begins after"), "\(early)")
  }

  @Test(.timeLimit(.minutes(2)))
  func everyMistakeIsToldWithWhatToDo() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    _ = try await servers.leader()
    try await servers.client().put([1], [2])
    let file = "\(servers.folder)/backup"
    func said(_ words: [String], _ endpoints: [String]? = nil) throws -> (Int32, String) {
      let result = try Kvctl(words, endpoints: endpoints ?? servers.endpoints)
      return (result.code, result.complaint)
    }
    let whole = try said(["backup", file])
    #expect(whole.0 == 0 && whole.1.isEmpty, "\(whole)")
    let kept = try Data(contentsOf: URL(fileURLWithPath: file))
    #expect(try said(["backup", file], ["unix:/tmp/roost-nobody"]).0 == 5)
    #expect(try Data(contentsOf: URL(fileURLWithPath: file)) == kept)
    let nowhere = try said(["backup", "\(servers.folder)/none/backup"])
    #expect(nowhere.0 == 1 && nowhere.1.contains("No such file or directory"), "\(nowhere)")
    #expect(try said(["backup", servers.folder]).0 == 2)
    #expect(try said(["backup", "/dev/full"]).0 == 2)
    #expect(try said(["backup", "check", "\(servers.folder)/none"]).0 == 1)
    try kept.dropLast(9).write(to: URL(fileURLWithPath: file + "-cut"))
    let cut = try said(["backup", "check", file + "-cut"])
    #expect(cut.0 == 9 && cut.1.contains("is damaged at byte"), "\(cut)")

    func restore(_ file: String, _ words: [String]) throws -> (Int32, String) {
      let folder = "\(servers.folder)/new"
      let result = try Self.kvd(
        ["--id", "1", "--data", folder, "--peers", "1=unix:\(servers.folder)/new1"]
          + ["--restore", file] + words
      )
      return (result.code, result.complaint)
    }
    let damaged = try restore(file + "-cut", ["--found", "--cluster", "e2e1"])
    #expect(damaged.0 == 65 && damaged.1.contains("is damaged at byte"), "\(damaged)")
    let noFile = try restore(file + "-none", ["--found", "--cluster", "e2e1"])
    #expect(noFile.0 == 65 && noFile.1.contains("No such file"), "\(noFile)")
    let same = try restore(file, ["--found", "--cluster", "e2e0"])
    #expect(same.0 == 78 && same.1.contains("another number"), "\(same)")
    let notFound = try restore(file, ["--cluster", "e2e1"])
    #expect(notFound.0 == 78 && notFound.1.contains("--bootstrap"), "\(notFound)")
    let missing = servers.folder + "/missing"
    let nothing = try Self.kvd(["--recover", "--cluster", "e2e1", "--data", missing])
    #expect(nothing.code == 65 && !FileManager.default.fileExists(atPath: missing))
  }
}
