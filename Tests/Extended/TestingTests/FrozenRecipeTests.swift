import Foundation
import RoostBase
import RoostTesting
import TestSupport
import Testing

@testable import RoostRecipes

/// Checks that the recipes use the same keys, values, and locks as those of every release.
///
/// `pytest --record-release` sets `ROOST_RECORD_RECIPES` to save this build's listing as a fixture.
@Suite struct FrozenRecipeTests {
  private struct Refusal: Error {}

  /// The calls in the fixtures, which may be added to but must never change.
  private struct Script: Sendable {
    typealias Call = @Sendable () async throws -> Void

    let client: ClusterClient
    let period = Duration.seconds(30)

    private var window: SlidingWindow { SlidingWindow("a", limit: 1, per: period, in: client) }
    private var bucket: TokenBucket { TokenBucket("a", capacity: 1, interval: period, in: client) }
    private var jobs: WorkQueue<Int> { WorkQueue("busy", capacity: 1, in: client) }

    /// Makes the calls that return.
    func populate() async throws {
      try await SharedQueue<Int>("a/b%", in: client).add(1)
      try await PriorityQueue<Int>("a", in: client).add(2, priority: 17)
      try await DelayQueue<Int>("a", in: client).add(3, after: period)
      try await SharedCounter("a", in: client).add(4)
      try await SharedMap<Int>("a", in: client).set("key", to: 5)
      _ = try await Once<Int>("done", in: client).value { _ in 6 }
      _ = try await SingleFlight<Int>("done", in: client).value { 7 }
      _ = try await MajorityRegister<Int>("a", on: [client]).update { _ in 8 }
      _ = try await Claim("a", in: client).make(for: "ann")
      try await CountDownLatch("a", count: 9, in: client).countDown()
      try await Barrier("a", in: client).close()
      try await window.wait()
      try await bucket.wait()
      try await jobs.add(10)
      _ = try? await ErrorGroup("failed", in: client).run { try refuse() }
      try await CircuitBreaker("forced", in: client).forceOpen()
      for limit in [1, 2] {
        let name = Key("limit-" + String(limit))
        let queue = WorkQueue<Int>(name, maxAttempts: limit, in: client)
        try await queue.add(11)
        _ = try? await queue.next { _ in try refuse() }
        let breaker = try await CircuitBreaker(name, limit: limit, cooldown: period, in: client)
        _ = try? await breaker.run { try refuse() }
      }
    }

    /// Returns the calls that keep holding or waiting for something.
    func pendingCalls() -> [Call] {
      var calls: [Call] = []
      func add(_ call: @escaping Call) { calls.append(call) }
      add { _ = try await Election<Int>("a", in: client).lead(as: 12) { _ in try await hold() } }
      add {
        _ = try await MembershipGroup<Int>("a", in: client).join("ann", as: 13) { try await hold() }
      }
      add { _ = try await ErrorGroup("busy", in: client).run { try await hold() } }
      add { _ = try await WaitGroup("a", in: client).run { try await hold() } }
      add { try await CyclicBarrier("a", parties: 2, in: client).arrive() }
      add { _ = try await DoubleBarrier("open", parties: 1, in: client).run { try await hold() } }
      add { try await DoubleBarrier("closed", parties: 2, in: client).run {} }
      add { _ = try await Once<Int>("busy", in: client).value { _ in try await hold() } }
      add { _ = try await SingleFlight<Int>("busy", in: client).value { try await hold() } }
      add {
        _ = try await MajorityLock("a", on: [client], ttl: period).withLock { _ in try await hold()
        }
      }
      add { _ = try await FairMutex("mutex", in: client).withLock { _ in try await hold() } }
      add { _ = try await ReadWriteLock("read", in: client).read { _ in try await hold() } }
      add { _ = try await ReadWriteLock("write", in: client).write { _ in try await hold() } }
      let semaphore = DistributedSemaphore("semaphore", permits: 3, in: client)
      add { _ = try await semaphore.withPermits(2) { _ in try await hold() } }
      add { try await window.wait() }
      add { try await bucket.wait() }
      add { try await jobs.add(14) }
      add { _ = try await jobs.next { _ in try await hold() } }
      add {
        let breaker = try await CircuitBreaker("trial", limit: 1, cooldown: .seconds(1), in: client)
        _ = try? await breaker.run { try refuse() }
        try await client.clock.sleep(for: .seconds(2))
        _ = try await breaker.run { try await hold() }
      }
      return calls
    }

    private func refuse() throws -> Int { throw Refusal() }

    private func hold() async throws -> Int {
      try await client.clock.sleep(for: .seconds(3600))
      return 0
    }
  }

  @Test func storesSameKeysAndLocksAsEveryRelease() async throws {
    var lines = try await TestCluster.with(members: 1) { test in
      try await test.withFastForward { try await listing(of: test) }
    }
    // The listing masks ballots, and lacks the reasons whose messages may be reworded.
    lines.append("ballot \(Ballot(counter: 1, proposer: 2).encoded())")
    for reason in [DeadLetterReason.unreadable, .failed, .workerLost] {
      let name = ElementName(base: [], attempts: 26, skips: 27, reason: reason, message: "text")
      lines.append("suffix \(reason) \(name.key)")
    }
    for kind in try kindsInSources() {
      #expect(lines.contains { $0.contains("_roost/\(kind)/") }, "the script must use \(kind)")
    }
    if let path = ProcessInfo.processInfo.environment["ROOST_RECORD_RECIPES"] {
      try lines.map { $0 + "\n" }.joined().write(toFile: path, atomically: true, encoding: .utf8)
    }
    let releases = repositoryRoot.appendingPathComponent("Tests/Compatibility/Releases").path
    for release in try FileManager.default.contentsOfDirectory(atPath: releases) {
      let text = try String(contentsOfFile: "\(releases)/\(release)/recipes.txt", encoding: .utf8)
      let missing = text.split(separator: "\n").filter { !lines.contains(String($0)) }
      #expect(missing.isEmpty, "this build doesn't store what \(release) does")
    }
  }

  /// Runs the script, and lists its locks, its keys, and whether each key outlives the client.
  private func listing(of test: TestCluster) async throws -> [String] {
    let script = Script(client: try test.client())
    try await script.populate()
    let tasks = script.pendingCalls().map { call in Task { try await call() } }
    defer { for task in tasks { task.cancel() } }
    try await test.sleep(4)
    var entries: [Entry<[UInt8]>] = []
    for try await entry in test.cluster.entries(as: [UInt8].self) { entries.append(entry) }
    var lines: [String] = []
    for lock in try await test.cluster.admin.locks() {
      let grant = try? await test.cluster.acquire(.shared(lock.name), timeout: .zero)
      lines.append("lock \(lock.name) \(grant == nil ? "unshared" : "shared")")
    }
    await test.inject(.kill, into: script.client)
    try await test.sleep(60)
    for entry in entries {
      let survivor = try await test.cluster.get(entry.key, as: [UInt8].self)
      let lifetime = survivor == nil ? "ephemeral" : "persistent"
      lines.append("key \(entry.key) \(lifetime) v\(entry.version) '\(value(of: entry))'")
    }
    return lines.map { line in
      line.replacing(/@[0-9a-f]{16}-[0-9a-f]{16}-[0-9a-f]{4}/, with: "<stamp>")
        .replacing(/[0-9a-z]{18,25}/, with: "<unique>")
    }.sorted()
  }

  /// Formats a value without the parts that are random or depend on time.
  private func value(of entry: Entry<[UInt8]>) -> String {
    let key = String(decoding: entry.key.bytes, as: UTF8.self)
    let text = String(decoding: entry.value, as: UTF8.self)
    if key.hasPrefix("_roost/token-bucket/") { return text.replacing(/[0-9]+/, with: "<time>") }
    guard key.hasPrefix("_roost/majority-") else { return text }
    // A value starts with a ballot, and has the ID of the lock's holder or of the last proposal.
    let id: Range<Int> = key.hasPrefix("_roost/majority-lock/") ? 28..<36 : 31..<39
    return entry.value.enumerated().map { offset, byte -> String in
      offset < 16 || id.contains(offset) ? "?" : String(hexadecimal: byte)
    }.joined(separator: " ")
  }

  private func kindsInSources() throws -> [String] {
    let directory = repositoryRoot.appendingPathComponent("Sources/Clients/Recipes").path
    var kinds: [String] = []
    for file in try FileManager.default.subpathsOfDirectory(atPath: directory)
    where file.hasSuffix(".swift") {
      let text = try String(contentsOfFile: "\(directory)/\(file)", encoding: .utf8)
      kinds += text.matches(of: #/(?:\.recipe|QueueStore)\(\s*"([^"]+)"/#).map { String($0.1) }
    }
    try #require(!kinds.isEmpty)
    return kinds
  }
}
