import Foundation
import RoostBase
import RoostClient
import RoostNode
import RoostWire
import TestSupport
import Testing

/// Tests that neither nodes nor clients rely on a plaintext connection to a remote host for auth.
@Suite(.realTime, .hangTimeout) struct PlaintextTests {
  private let directory = "/tmp/roost-\(UUID().uuidString.prefix(8))"

  @Test func clientRefusesToSendTokenToRemoteHost() async throws {
    try "secret".write(toFile: directory, atomically: true, encoding: .utf8)
    defer { try? FileManager.default.removeItem(atPath: directory) }
    var configuration = ClientConfiguration(endpoints: ["192.0.2.1:7401"])
    configuration.tokenFile = directory
    configuration.failsFast = true
    let error = await #expect(throws: RoostError.self) {
      _ = try await ClusterClient.with(configuration) { try await $0.revision() }
    }
    #expect(error?.endpoints.first?.failure?.hasPrefix("refusing to send a token") == true)
  }

  @Test func remoteNodeStartsWithoutTLSAfterSalvageLostUsers() async throws {
    defer { try? FileManager.default.removeItem(atPath: directory) }
    var configuration = NodeConfiguration.singleNode(in: directory)
    configuration.peers = [1: "192.0.2.1:7401"]
    configuration.listen = "127.0.0.1:0"
    // The first recovery moves the log into a snapshot, which the second one lacks.
    for _ in 0..<2 {
      let node = try await ClusterNode(configuration)
      let admin = try WireClient(to: "unix:\(directory)/admin.socket")
      try await admin.waitForStatus { $0.role == .leader && $0.applied == $0.lastIndex }
      await node.stop()
      for name in try FileManager.default.contentsOfDirectory(atPath: directory)
      where name.hasSuffix(".snapshot") {
        try FileManager.default.removeItem(atPath: "\(directory)/\(name)")
      }
      _ = try QuorumRecovery(of: directory, salvages: true).perform()
    }
    try await ClusterNode(configuration).stop()
  }

  /// The node has no snapshot, so only its log shows that auth is enabled.
  @Test(.requires(.tls), arguments: [true, false])
  func remoteNodeStartsWithoutTLSOnlyIfAuthIsDisabled(isAuthEnabled: Bool) async throws {
    defer { try? FileManager.default.removeItem(atPath: directory) }
    let authority = try TestCertificateAuthority()
    let identity = try authority.issueCertificate("node", hosts: ["IP:192.0.2.1"])
    var configuration = NodeConfiguration.singleNode(in: directory)
    configuration.peers = [1: "192.0.2.1:7401"]
    configuration.listen = "127.0.0.1:0"
    configuration.tls = NodeTLS(
      certificate: identity.certificate,
      key: identity.key,
      authority: authority.certificate
    )
    let node = try await ClusterNode(configuration)
    let admin = try WireClient(to: "unix:\(directory)/admin.socket")
    try await admin.waitForStatus { $0.role == .leader && $0.applied > .zero }
    for isEnabled in [true, isAuthEnabled] {
      _ = try admin.runOneShot(
        .user(.setAuthEnabled(isEnabled, initialAdmin: Credential(token: "\(isEnabled)")))
      )
    }
    await node.stop()
    withExtendedLifetime(authority) {}
    configuration.tls = nil
    var message = ""
    do { try await ClusterNode(configuration).stop() } catch { message = "\(error)" }
    #expect(message.contains("members must use TLS") == isAuthEnabled, "\(message)")
  }

  @Test(.requires(.tls))
  func joiningNodeCatchesUpFromLeaderWithDifferentCertificate() async throws {
    let authority = try TestCertificateAuthority()
    func configure(_ configuration: inout NodeConfiguration, host: String) throws {
      let identity = try authority.issueCertificate(host, hosts: ["IP:\(host)"])
      configuration.limits.segmentBytes = 16 << 20
      configuration.tls = NodeTLS(
        certificate: identity.certificate,
        key: identity.key,
        authority: authority.certificate
      )
    }
    var first = NodeConfiguration.singleNode(in: authority.directory + "/1")
    first.peers = [1: "192.0.2.1:7401"]
    first.listen = "127.0.0.1:0"
    var second = NodeConfiguration(
      id: 2,
      cluster: first.cluster,
      peers: [:],
      dataDirectory: authority.directory + "/2"
    )
    second.startMode = .join
    second.listen = "127.0.0.1:0"
    try configure(&first, host: "192.0.2.1")
    try configure(&second, host: "127.0.0.1")
    let leader = try await ClusterNode(first)
    let joiner = try await ClusterNode(second)
    let report = try await joiner.client(.patient()).admin.status().first
    let update = MembershipUpdate(
      2,
      .learner,
      address: joiner.address,
      incarnation: try #require(report?.status?.incarnation)
    )
    try await leader.client(.patient()).put("greeting", "hello")
    try await leader.client(.patient()).admin.change([update])
    #expect(try await joiner.client(.patient()).get("greeting", as: String.self)?.value == "hello")
    await joiner.stop()
    await leader.stop()
  }
}
