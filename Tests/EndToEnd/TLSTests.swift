import RoostClient
import Foundation
import Synchronization
import TestSupport
import Testing

/// Clusters whose connections are encrypted, as their operators run them.
@Suite(
  .inTurn,
  Security.ownClusters,
  .enabled(if: Authority.absence == nil, "\(Authority.absence ?? "")")
)
struct TLSTests {
  /// Counts upwards in a cluster until it is told to stop; each request must succeed.
  private final class Counting: Sendable {
    private let isOver = Atomic(false)
    private let task = Mutex<Task<Int, any Error>?>(nil)

    init(on cluster: Cluster, _ key: Key) {
      let task = Task {
        var number = 0
        while !isOver.load(ordering: .relaxed) || number <= 10 {
          number += 1
          try await cluster.put(key, number)
          try await Task.sleep(for: loadPacing)
        }
        return number
      }
      self.task.withLock { $0 = task }
    }

    /// Stops, and answers how far it came.
    func end() async throws -> Int {
      isOver.store(true, ordering: .relaxed)
      return try await task.withLock { $0 }?.value ?? 0
    }
  }

  @Test(.timeLimit(.minutes(5)))
  func aClusterSurvivesItsLeaderAndKvctlSpeaksToIt() async throws {
    let authority = try Authority()
    let servers = try Servers(3, authority: authority)
    defer { servers.end() }
    let cluster = try servers.encryptedClient()
    _ = try await servers.leader(using: cluster)
    try await cluster.put("greeting", "hello")
    let leader = try await servers.leader(using: cluster)
    servers.crash(leader)
    try await cluster.put("greeting", "still here")
    let trust = ["--tls-authority", authority.certificate]
    let said = try Kvctl(["get", "greeting"] + trust, endpoints: servers.endpoints)
    #expect(said.code == 0 && said.output.contains("still here"), "\(said.complaint)")
    let plain = try Kvctl(["get", "greeting"], endpoints: servers.endpoints)
    #expect(plain.code == 5)
    #expect(plain.complaint.contains("it takes TLS alone"), "\(plain.complaint)")
    await cluster.close()
  }

  // Invariants: I13.
  @Test(.timeLimit(.minutes(5)))
  func certificatesAreExchangedUnderLoad() async throws {
    let servers = try Servers(3, authority: try Authority())
    defer { servers.end() }
    let cluster = try servers.encryptedClient()
    _ = try await servers.leader(using: cluster)
    let counting = Counting(on: cluster, "count")
    for round in 1...scaled(1, full: 3) {
      for node in 1...3 {
        try servers.certify(node)
        servers.hangUp(node)
        // Who connects anew is served meanwhile.
        let another = try servers.encryptedClient()
        try await another.put("round", round)
        await another.close()
      }
    }
    let number = try await counting.end()
    let found = try await cluster.get("count", as: Int.self)
    #expect(number > 10 && found?.value == number)
    for node in 1...3 {
      try await servers.waitForLog(of: node, toContain: "new certificates are in use")
      #expect(!servers.log(node).contains("no member"), "\(servers.log(node))")
    }
    await cluster.close()
  }

  /// Without TLS, then with both, then with TLS alone: one node after the other.
  @Test(.timeLimit(.minutes(5)))
  func aRunningClusterChangesOver() async throws {
    let servers = try Servers(3, authority: try Authority(), encryption: nil)
    defer { servers.end() }
    let plain = try servers.client()
    _ = try await servers.leader(using: plain)
    var counting = Counting(on: plain, "plain")
    try await restartAll(servers, "accept", watchedBy: plain)
    var number = try await counting.end()
    #expect(number > 0)
    await plain.close()
    let encrypted = try servers.encryptedClient()
    counting = Counting(on: encrypted, "encrypted")
    try await restartAll(servers, "require", watchedBy: encrypted)
    number = try await counting.end()
    #expect(number > 0)
    await encrypted.close()
  }

  private func restartAll(
    _ servers: Servers,
    _ encryption: String,
    watchedBy cluster: Cluster
  ) async throws {
    servers.encryption = encryption
    for node in 1...servers.count {
      #expect(servers.stop(node) == 0)
      try servers.start(node)
      _ = try await servers.leader(using: cluster)
    }
  }
}
