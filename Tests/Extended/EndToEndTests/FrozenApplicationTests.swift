import Foundation
import RoostBase
import RoostRecipes
import RoostStore
import TestSupport
import Testing

@testable import RoostNode

/// Checks that this build can use the state machine and the recipes' keys of every release.
///
/// `pytest --record-release` sets `ROOST_RECORD_APPLICATION` and `ROOST_RECORD_APPLICATION_DATA` to
/// save this build's backup and data directory as fixtures.
@Suite(.realTime, .hangTimeout) struct FrozenApplicationTests {
  /// The state machine in the fixtures, which must never change.
  struct Orders: StateMachine, Codable, Storable {
    static let name = "orders"
    static let version = 300
    var quantities: [String: Int] = [:]

    mutating func apply(_ item: String, at context: ApplyContext) -> Int {
      quantities[item, default: 0] += 1
      return quantities[item, default: 0]
    }
  }

  private struct Refusal: Error {}

  private struct Application {
    let node: ClusterNode
    let directory: String
    let cluster: ClusterClient
    var jobs: WorkQueue<String> { WorkQueue("mail/out", maxAttempts: 2, in: cluster) }
    var register: MajorityRegister<String> { .init("register", on: [cluster], timeout: patience) }

    /// Leaves a dead letter, a job that has failed once, and the state of the other recipes.
    func populate() async throws {
      try await Replicated<Orders>(on: cluster).apply("coffee")
      try await node.saveSnapshot()
      // The rest is only in the log.
      try await Replicated<Orders>(on: cluster).apply("coffee")
      for (job, failures) in [("dead", 2), ("queued", 1)] {
        try await Replicated<Orders>(on: cluster).apply("tea") { $0.enqueue(job, in: jobs) }
        for _ in 0..<failures {
          await #expect(throws: Refusal.self) { try await jobs.next { _ in throw Refusal() } }
        }
      }
      try await SharedQueue("queue", in: cluster).add(1)
      try await PriorityQueue("queue", in: cluster).add(2, priority: 7)
      try await DelayQueue("queue", in: cluster).add(3, after: .milliseconds(1))
      try await SharedCounter("counter", in: cluster).add(4)
      try await SharedMap("map", in: cluster).set("key", to: 5)
      _ = try await Once<Int>("once", in: cluster).value { _ in 6 }
      _ = try await CountDownLatch("latch", count: 9, in: cluster).countDown()
      _ = try await Claim("claim", in: cluster).make(for: "ann")
      _ = try await register.update { _ in "value" }
    }

    func check() async throws {
      #expect(try await Replicated<Orders>(on: cluster).apply("coffee") == 3)
      #expect(try await Replicated<Orders>(on: cluster).apply("tea") == 3)
      let letters = try await jobs.deadLetters.all()
      #expect(
        letters.map { "\($0.element ?? "") \($0.reason) \($0.attempts)" } == ["dead failed 2"]
      )
      try #require(await jobs.count() == 1)
      #expect(try await jobs.next { "\($0.job) \($0.attempt)" } == "queued 2")
      let numbers: [Int?] = try await [
        SharedQueue<Int>("queue", in: cluster).nextIfAny(),
        PriorityQueue<Int>("queue", in: cluster).nextIfAny(),
        DelayQueue<Int>("queue", in: cluster).next(),
        SharedCounter("counter", in: cluster).value(),
        SharedMap<Int>("map", in: cluster).get("key"),
        Once<Int>("once", in: cluster).value { _ in 0 },
        CountDownLatch("latch", count: 9, in: cluster).countDown(),
      ]
      #expect(numbers == [1, 2, 3, 4, 5, 6, 7])
      #expect(try await Claim("claim", in: cluster).owner() == "ann")
      #expect(try await register.get() == "value")
    }
  }

  /// The `commands` file in the fixtures, as if another executable had crashed in two commands.
  private let progress = CommandProgress(
    executable: 1,
    current: CommandPosition(index: LogIndex(7), offset: 2),
    suspect: CommandPosition(index: LogIndex(6), offset: 3)
  )

  private func tar(_ arguments: String...) throws {
    let result = try TestProcess.run("/usr/bin/tar", arguments)
    try #require(result.code == 0, "\(result.standardError)")
  }

  private func commandsFile(in directory: String) -> URL {
    URL(fileURLWithPath: "\(directory)/\(CommandRecorder.fileName)")
  }

  private func withApplication(
    _ mode: StartMode,
    from archive: String? = nil,
    _ body: (Application) async throws -> Void
  ) async throws {
    let directory = "/tmp/roost-\(UUID().uuidString.prefix(8))"
    defer { try? FileManager.default.removeItem(atPath: directory) }
    var configuration = NodeConfiguration(
      id: 1,
      cluster: 1,
      peers: [1: "127.0.0.1:0"],
      dataDirectory: directory
    )
    configuration.startMode = mode
    configuration.stateMachine = Orders.self
    if let archive {
      try FileManager.default.createDirectory(atPath: directory, withIntermediateDirectories: true)
      try tar("-xpzof", archive, "-C", directory)
      let bytes = [UInt8](try Data(contentsOf: commandsFile(in: directory)))
      #expect(try CommandProgress(decodingAll: bytes) == progress)
      configuration.allowsMovedData = true
    }
    let node = try await ClusterNode(configuration)
    var client = ClientConfiguration()
    client.timeout = patience
    client.sessionLifetime = patience
    try await body(Application(node: node, directory: directory, cluster: node.client(client)))
    await node.stop()
  }

  @Test func readsApplicationOfEveryRelease() async throws {
    try await withApplication(.bootstrap) { application in
      try await application.populate()
      if let path = ProcessInfo.processInfo.environment["ROOST_RECORD_APPLICATION"] {
        var backup = try await application.cluster.admin.beginBackup()
        var data = Data()
        while let chunk = try await backup.next() { data += chunk }
        try data.write(to: URL(fileURLWithPath: path))
      }
      if let path = ProcessInfo.processInfo.environment["ROOST_RECORD_APPLICATION_DATA"] {
        await application.node.stop()
        try Data(progress.encoded()).write(to: commandsFile(in: application.directory))
        return try tar("-czf", path, "--exclude=audit*", "-C", application.directory, ".")
      }
      try await application.check()
    }
    let releases = repositoryRoot.appendingPathComponent("Tests/Compatibility/Releases").path
    for release in try FileManager.default.contentsOfDirectory(atPath: releases) {
      try await withApplication(.restore(from: "\(releases)/\(release)/application.roost")) {
        try await $0.check()
      }
      try await withApplication(.join, from: "\(releases)/\(release)/application.tar.gz") {
        try await $0.check()
      }
    }
  }
}
