import RoostClient
import ClusterSupport
import Foundation
import Synchronization
import TestSupport
import Testing

/// Tests failover, certificate rotation, and migration on clusters that use TLS.
@Suite(
  .realTime,
  .hangTimeout,
  Security.skipInSecureMode,
  .requires(.tls)
)
struct TLSTests {
  /// A background task that writes increasing values to a key and fails if any write fails.
  private final class BackgroundWriter: Sendable {
    private let shouldStop = Atomic(false)
    private let task = Mutex<Task<Int, any Error>?>(nil)

    init(on cluster: ClusterClient, _ key: Key) {
      let task = Task {
        var lastValue = 0
        while !shouldStop.load(ordering: .relaxed) || lastValue <= 10 {
          lastValue += 1
          try await cluster.put(key, lastValue)
          try await Task.sleep(for: loadPacing)
        }
        return lastValue
      }
      self.task.withLock { $0 = task }
    }

    /// Stops the task and returns the last value written.
    func stop() async throws -> Int {
      shouldStop.store(true, ordering: .relaxed)
      return try await task.withLock { $0 }?.value ?? 0
    }
  }

  @Test func tlsClusterFailsOverAndRejectsPlaintext() async throws {
    let authority = try TestCertificateAuthority()
    let servers = try Servers(3, authority: authority)
    defer { servers.shutDown() }
    let cluster = try servers.encryptedClient()
    _ = try await servers.leader(using: cluster)
    try await cluster.put("greeting", "hello")
    let leader = try await servers.leader(using: cluster)
    servers.crash(leader)
    try await cluster.put("greeting", "still here")
    let caArguments = ["--tls-ca", authority.certificate]
    let result = try Kvctl(["get", "greeting"] + caArguments, endpoints: servers.endpoints)
    #expect(result.code == 0 && result.output.contains("still here"), "\(result.standardError)")
    try await eventually {
      try Kvctl(
        ["get", "greeting"],
        endpoints: servers.endpoints,
        environment: Kvctl.defaultTimeout
      )
    } satisfies: {
      $0.code == 5 && $0.standardError.contains("server requires TLS")
    }
    await cluster.close()
  }

  // Invariants: I13.
  @Test(.slow) func rotatesCertificatesUnderLoad() async throws {
    let servers = try Servers(3, authority: try TestCertificateAuthority())
    defer { servers.shutDown() }
    let cluster = try servers.encryptedClient()
    _ = try await servers.leader(using: cluster)
    let writer = BackgroundWriter(on: cluster, "count")
    for round in 1...scaled(1, full: 3) {
      for node in 1...3 {
        try servers.issueCertificate(node)
        servers.reloadCertificates(node)
        // New connections must succeed during the rotation.
        let newClient = try servers.encryptedClient()
        try await newClient.put("round", round)
        await newClient.close()
      }
    }
    let lastValue = try await writer.stop()
    let entry = try await cluster.get("count", as: Int.self)
    #expect(lastValue > 10 && entry?.value == lastValue)
    for node in 1...3 {
      try await servers.waitForLog(of: node, toContain: "reloaded TLS certificates")
      let membershipErrors = [
        "failed to authenticate member", "rejected the certificate", "doesn't recognize member",
        "not a cluster member", "was removed",
      ]
      for message in membershipErrors {
        #expect(!servers.log(node).contains(message), "\(servers.log(node))")
      }
    }
    await cluster.close()
  }

  /// Migrates from plaintext to optional TLS and then to required TLS, one node at a time.
  @Test(.slow) func enablesTLSWithRollingRestart() async throws {
    let servers = try Servers(3, authority: try TestCertificateAuthority(), tlsMode: nil)
    defer { servers.shutDown() }
    let plaintextClient = try servers.client()
    _ = try await servers.leader(using: plaintextClient)
    var writer = BackgroundWriter(on: plaintextClient, "plain")
    try await rollingRestart(servers, "accept", using: plaintextClient)
    var lastValue = try await writer.stop()
    #expect(lastValue > 0)
    await plaintextClient.close()
    let tlsClient = try servers.encryptedClient()
    writer = BackgroundWriter(on: tlsClient, "encrypted")
    try await rollingRestart(servers, "require", using: tlsClient)
    lastValue = try await writer.stop()
    #expect(lastValue > 0)
    await tlsClient.close()
  }

  private func rollingRestart(
    _ servers: Servers,
    _ tlsMode: String,
    using cluster: ClusterClient
  ) async throws {
    servers.tlsMode = tlsMode
    for node in 1...servers.count {
      #expect(servers.stop(node) == 0)
      try servers.start(node)
      _ = try await servers.leader(using: cluster)
    }
  }
}
