import RoostBase
import RoostServer
import RoostWire
import Testing

/// What a node concludes from certificates that its driver has checked.
@Suite struct CertificateTests {
  private static func certificate(
    _ hosts: [String],
    mayBeMember: Bool = true
  ) -> PeerCertificate {
    PeerCertificate(commonName: "it", canBeMember: mayBeMember, hosts: hosts)
  }

  /// The verdict on a hello that comes on a connection with that certificate, and the last line of the log.
  private static func verdict(
    on hello: Hello,
    _ encryption: Encryption = .required,
    from source: ConnectionSource = .network,
    isEncrypted: Bool = true,
    with certificate: PeerCertificate? = nil
  ) throws -> (HelloVerdict, [String]) {
    var one = LoneServer(voters: [1, 2, 3]) { $0.encryption = encryption }
    one.turn()
    let accepted = one.server.didAccept(from: source)
    let id = try #require(accepted)
    if isEncrypted { one.server.didSecure(id, certificate) }
    one.receive(hello.encoded(), on: id)
    one.turn()
    let answer = try HelloReply(decodingAll: try #require(one.sent[id]))
    return (answer.verdict, one.lines)
  }

  private static let member = Hello(
    role: .member,
    cluster: ClusterID(7),
    sender: NodeID(2),
    receiver: NodeID(1)
  )
  private static let client = Hello(role: .client, cluster: .zero)

  // Invariants: I12.
  @Test func onlyTheCertificateOfItsAddressSpeaksAsAMember() throws {
    #expect(try Self.verdict(on: Self.member, with: Self.certificate(["m9", "m2"])).0 == .accepted)
    let (other, lines) = try Self.verdict(on: Self.member, with: Self.certificate(["m3", "m4"]))
    #expect(other == .wrongCertificate)
    #expect(
      lines.last
        == "member 2 was refused: its certificate is valid for m3, m4, and not for that member's address, m2"
    )
  }

  @Test func aClientsCertificateOrNoneNeverSpeaksAsAMember() throws {
    for encryption in [Encryption.accepted, .required] {
      let client = Self.certificate(["m2"], mayBeMember: false)
      #expect(try Self.verdict(on: Self.member, encryption, with: client).0 == .wrongCertificate)
      #expect(try Self.verdict(on: Self.member, encryption).0 == .wrongCertificate)
      #expect(try Self.verdict(on: Self.client, encryption, with: client).0 == .accepted)
      #expect(try Self.verdict(on: Self.client, encryption).0 == .accepted)
    }
  }

  @Test func withoutEncryptionAMemberIsBelievedOnlyWhileTheClusterChangesOver() throws {
    func verdict(_ encryption: Encryption, _ source: ConnectionSource) throws -> HelloVerdict {
      try Self.verdict(on: Self.member, encryption, from: source, isEncrypted: false).0
    }
    #expect(try verdict(.off, .network) == .accepted)
    #expect(try verdict(.accepted, .network) == .accepted)
    #expect(try verdict(.required, .network) == .notEncrypted)
    #expect(try verdict(.required, .loopback) == .notEncrypted)
    #expect(try verdict(.required, .unixSocket) == .wrongCertificate)
    #expect(try verdict(.required, .thisProcess) == .wrongCertificate)
  }

  @Test func aClientNeedsEncryptionWhereOthersCouldRead() throws {
    func verdict(_ source: ConnectionSource) throws -> HelloVerdict {
      try Self.verdict(on: Self.client, from: source, isEncrypted: false).0
    }
    #expect(try verdict(.network) == .notEncrypted)
    #expect(try verdict(.loopback) == .notEncrypted)
    #expect(try verdict(.unixSocket) == .accepted)
    #expect(try verdict(.thisProcess) == .accepted)
  }

  @Test func aClientOfHTTPIsToldToUseTLS() throws {
    var one = LoneServer { $0.encryption = .required }
    let accepted = one.server.didAccept()
    let id = try #require(accepted)
    one.receive(Array("GET /health HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n".utf8), on: id)
    one.turn()
    let answer = String(decoding: one.sent[id] ?? [], as: UTF8.self)
    #expect(answer.hasPrefix("HTTP/1.1 400 Bad Request\r\n"))
    #expect(answer.hasSuffix("\r\n\r\nthis node takes TLS alone: use https://\n"))
    #expect(one.closed == [id])
  }

  @Test func aNodeWithoutACertificateSaysSoWhenTLSComes() throws {
    var one = LoneServer()
    let accepted = one.server.didAccept()
    let id = try #require(accepted)
    one.receive([22, 3, 1, 2, 0, 1], on: id)
    one.turn()
    #expect(one.closed == [id])
    #expect(one.lines.last?.contains("it speaks TLS, and this node has no certificate") == true)
  }

  @Test func namesAndNumbersAreComparedAsTheyShould() {
    let it = Self.certificate(["10.0.4.12", "::1", "kv.example.org", "*.kv.local", "*.4.13"])
    for host in ["10.0.4.12", "::1", "kv.example.org", "KV.Example.ORG", "a.kv.local"] {
      #expect(it.isValid(for: host), "\(host)")
    }
    for host in [
      "10.0.4.1", "kv.local", "a.b.kv.local", ".kv.local", "xkv.example.org", "example.org",
      "0.4.13", "10.4.13", "", ".",
    ] {
      #expect(!it.isValid(for: host), "\(host)")
    }
  }
}
