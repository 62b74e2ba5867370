import RoostBase
import RoostServer
import RoostWire
import Testing

/// Tests how the server authorizes peers after the driver has verified their certificates.
@Suite struct CertificateTests {
  private static func certificate(
    _ hosts: [String],
    canBeMember: Bool = true
  ) -> PeerCertificate {
    PeerCertificate(commonName: "it", canBeMember: canBeMember, hosts: hosts)
  }

  /// Performs a handshake on a new connection and returns the verdict and the server's log lines.
  private static func verdict(
    on hello: Hello,
    _ encryption: Encryption = .required,
    from source: ConnectionSource = .network,
    isEncrypted: Bool = true,
    with certificate: PeerCertificate? = nil
  ) throws -> (HandshakeResult, [String]) {
    var node = ServerDriver(voters: [1, 2, 3]) { $0.encryption = encryption }
    node.turn()
    let accepted = node.server.didAccept(from: source)
    let id = try #require(accepted)
    if isEncrypted { node.server.didCompleteTLSHandshake(id, certificate) }
    node.receive(hello.encoded(), on: id)
    node.turn()
    let response = try HelloReply(decodingAll: try #require(node.sent[id]))
    return (response.result, node.logLines)
  }

  private static let memberHello = Hello(
    role: .member,
    cluster: ClusterID(7),
    sender: NodeID(2),
    receiver: NodeID(1)
  )
  private static let clientHello = Hello(role: .client, cluster: .zero)

  // Invariants: I12.
  @Test func memberCertificateMustMatchMemberAddress() throws {
    #expect(
      try Self.verdict(on: Self.memberHello, with: Self.certificate(["m9", "m2"])).0 == .accepted
    )
    let (mismatchVerdict, lines) = try Self.verdict(
      on: Self.memberHello,
      with: Self.certificate(["m3", "m4"])
    )
    #expect(mismatchVerdict == .wrongCertificate)
    #expect(
      lines.last
        == "rejected member 2: certificate is valid for m3, m4, not for the member's address m2"
    )
  }

  @Test func rejectsPeerWithoutMemberCertificate() throws {
    for encryption in [Encryption.accepted, .required] {
      let clientCertificate = Self.certificate(["m2"], canBeMember: false)
      #expect(
        try Self.verdict(on: Self.memberHello, encryption, with: clientCertificate).0
          == .wrongCertificate
      )
      #expect(try Self.verdict(on: Self.memberHello, encryption).0 == .wrongCertificate)
      #expect(
        try Self.verdict(on: Self.clientHello, encryption, with: clientCertificate).0 == .accepted
      )
      #expect(try Self.verdict(on: Self.clientHello, encryption).0 == .accepted)
    }
  }

  @Test func acceptsPlaintextMemberUnlessTLSIsRequired() throws {
    func verdict(_ encryption: Encryption, _ source: ConnectionSource) throws -> HandshakeResult {
      try Self.verdict(on: Self.memberHello, encryption, from: source, isEncrypted: false).0
    }
    #expect(try verdict(.off, .network) == .accepted)
    #expect(try verdict(.accepted, .network) == .accepted)
    #expect(try verdict(.required, .network) == .notEncrypted)
    #expect(try verdict(.required, .loopback) == .notEncrypted)
    #expect(try verdict(.required, .unixSocket) == .wrongCertificate)
    #expect(try verdict(.required, .thisProcess) == .wrongCertificate)
  }

  @Test func requiresTLSOnlyForTCPClients() throws {
    func verdict(_ source: ConnectionSource) throws -> HandshakeResult {
      try Self.verdict(on: Self.clientHello, from: source, isEncrypted: false).0
    }
    #expect(try verdict(.network) == .notEncrypted)
    #expect(try verdict(.loopback) == .notEncrypted)
    #expect(try verdict(.unixSocket) == .accepted)
    #expect(try verdict(.thisProcess) == .accepted)
  }

  @Test func rejectsPlaintextHTTPWhenTLSIsRequired() throws {
    var node = ServerDriver { $0.encryption = .required }
    let accepted = node.server.didAccept()
    let id = try #require(accepted)
    node.receive(Array("GET /health HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n".utf8), on: id)
    node.turn()
    let response = String(decoding: node.sent[id] ?? [], as: UTF8.self)
    #expect(response.hasPrefix("HTTP/1.1 400 Bad Request\r\n"))
    #expect(response.contains(#""this node requires TLS: use https://","code":"tlsRequired""#))
    #expect(node.closed == [id])
  }

  @Test func logsAndClosesTLSConnectionWhenNodeHasNoCertificate() throws {
    var node = ServerDriver()
    let accepted = node.server.didAccept()
    let id = try #require(accepted)
    node.receive([22, 3, 1, 2, 0, 1], on: id)
    node.turn()
    #expect(node.closed == [id])
    #expect(
      node.logLines.last?.contains("the peer uses TLS, but this node has no certificate") == true
    )
  }

  @Test func matchesHostnamesWildcardsAndIPAddresses() {
    let peerCertificate = Self.certificate([
      "10.0.4.12", "::1", "kv.example.org", "*.kv.local", "*.4.13",
    ])
    for host in ["10.0.4.12", "::1", "kv.example.org", "KV.Example.ORG", "a.kv.local"] {
      #expect(peerCertificate.isValid(for: host), "\(host)")
    }
    for host in [
      "10.0.4.1", "kv.local", "a.b.kv.local", ".kv.local", "xkv.example.org", "example.org",
      "0.4.13", "10.4.13", "", ".",
    ] {
      #expect(!peerCertificate.isValid(for: host), "\(host)")
    }
  }
}
