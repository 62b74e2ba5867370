import Foundation
import TestSupport
import Testing

@testable import RoostPlatform

extension Forged {
  private static let otherKeys: [Bytes] = [
    curveKey(der(0x30, der(2, [1]))), curveKey([5, 0]), curveKey([]),
    // P-224, a binary curve, and a supported curve that other parameters follow.
    curveKey(der(6, [43, 129, 4, 0, 33])), curveKey(der(6, [43, 129, 4, 0, 39])),
    curveKey(der(6, [43, 129, 4, 0, 34]) + der(0x30)),
    rsaKey(bits: 8200), rsaKey(bits: 8200, isPSS: true), rsaKey(bits: 3072, exponentBits: 40),
    rsaKey(bits: 3072, exponentBits: 3064, isPSS: true),
    // DSA, DH, SM2, and an unknown algorithm.
    key([42, 134, 72, 206, 56, 4, 1], bits: []), key([42, 134, 72, 206, 62, 2, 1], bits: []),
    key([42, 129, 28, 207, 85, 1, 130, 45], bits: []), key([42], bits: []),
  ]

  private static var otherEncodings: [Bytes] {
    let body = Array(edwardsKey[2...])
    let keys: [[Bytes]] = [
      [[0x30, 0x80], body, [0, 0]], [[0x30, 0x81], vector(1, body)],
      [[0x30, 0x82], vector(2, body)], [[0x3F, 0x10], vector(1, body)], [edwardsKey, edwardsKey],
    ]
    return keys.map { certificate(key: $0.flatMap { $0 }) } + [
      [], certificate() + [0], certificate().dropLast(),
      certificate(extension: der(6, [85, 29, 31]) + der(0x24, der(4))),
    ]
  }

  /// Handshakes, each with a part of the message that rejects it.
  fileprivate static var rejections: [(bytes: Bytes, reason: String)] {
    let relativePoint = der(6, [85, 29, 31]) + der(4, der(0x30, der(0x30, der(0xA0, der(0xA1)))))
    var chains: [([Bytes], String)] = [
      (Array(repeating: certificate(), count: 7), "too long (7 certificates"),
      ([certificate(subject: name(partCount: 1800))], "too long"),
      ([certificate(extension: relativePoint)], "CRL distribution point"),
      // These reach OpenSSL's verification.
      (Array(repeating: certificate(), count: 6), "unknown authority"),
      ([certificate(key: rsaKey(bits: 8192))], "unknown authority"),
    ]
    chains += otherKeys.map { ([certificate(), certificate(key: $0)], "unsupported key") }
    chains += otherEncodings.map { ([$0], "not DER") }
    var rows = chains.map { (handshake(presenting: $0), $1) }
    for isTLS13 in [false, true] {
      rows.append((hello(isTLS13: isTLS13, cipherCount: 258), "cipher list has 516 bytes"))
      for type: UInt8 in [10, 13, 50] {
        let list = vector(2, copies(256, of: [4, 3]))
        rows.append((hello(isTLS13: isTLS13, [type: list]), "extension \(type) has 514 bytes"))
      }
    }
    return rows
  }
}

@Suite(.requires(.tls)) struct HandshakeScreenTests {
  @Test func rejectsCostlyHandshakesBeforeOpenSSLParsesThem() throws {
    let fixture = try HandshakeFixture()
    let context = try fixture.context(.accepting, fixture.node)
    for (index, row) in Forged.rejections.enumerated() {
      let server = try TLSSession(context)
      let failure = server.receive(row.bytes)
      #expect(failure?.contains(row.reason) == true, "row \(index): \(failure ?? "accepted")")
      // OpenSSL's last output is the alert `unknown_ca` if it saw the chain, or `decode_error`.
      #expect(server.takeOutput().last == (row.reason == "unknown authority" ? 48 : 50), "\(index)")
    }
    let server = try TLSSession(context)
    let hello = Forged.hello(isTLS13: false)
    let message = Forged.handshake(presenting: [Forged.certificate(key: Forged.curveKey([]))])
    let fragments: [UInt8] = message.dropFirst(hello.count + 5).flatMap { [22, 3, 3, 0, 1, $0] }
    #expect(server.receive(hello + fragments)?.contains("unsupported key") == true)
  }

  @Test func survivesEveryTruncationAndBitFlip() {
    let certificate = Forged.certificate(key: Forged.rsaKey(bits: 8), extension: [6, 1, 42, 4, 0])
    var screen = HandshakeScreen()
    for index in certificate.indices {
      #expect(throws: TLSError.self) { try screen.check(chain: [certificate[..<index]]) }
      for bit in 0..<8 {
        var bytes = certificate[...]
        bytes[index] ^= 1 << bit
        try? screen.check(chain: [bytes])
      }
    }
  }

  @Test func rejectsUnsupportedChainOnBothSidesAndWhenLoading() throws {
    let fixture = try HandshakeFixture()
    let bad = try fixture.padded(with: [Forged.certificate(key: Forged.rsaKey(bits: 16_384))])
    for isTLS13 in [false, true] {
      let failures = try TLSSession.client(fixture.context(.dialing, bad), isTLS13: isTLS13)
        .connect(to: TLSSession(fixture.context(.accepting, fixture.node)))
      #expect(failures.server?.contains("unsupported key; use ECDSA") == true)
      #expect(failures.client?.hasSuffix("see the peer's log") == true)
    }
    let failures = try TLSSession.client(fixture.context(.dialing, nil))
      .connect(to: TLSSession(fixture.context(.accepting, bad)))
    #expect(failures.client?.contains("unsupported key") == true)
    var error = #expect(throws: TLSError.self) { try TLSCertificates(fixture.paths(bad)) }
    #expect(error?.description.hasPrefix("peers would reject \(bad.certificate): ") == true)

    // The file has only a supported leaf, but OpenSSL also sends the CA's certificate.
    var certificates = try TLSCertificates(fixture.paths(fixture.node), accepting: .accepting)
    let key = "-newkey ec -pkeyopt ec_paramgen_curve:secp256k1 -nodes -keyout ca.key"
    try run("req -x509 \(key) -subj /CN=ca -out ca.pem", in: fixture)
    _ = try fixture.authority.issueCertificate("node")
    error = #expect(throws: TLSError.self) { try certificates.refresh() }
    #expect(error?.description.contains("unsupported key") == true)
  }

  private func run(_ command: String, in fixture: HandshakeFixture) throws {
    try fixture.authority.run(command.split(separator: " ").map(String.init))
  }

  /// A leaf directly under the root is what `kvctl setup` (P-256) and kubeadm (RSA) create.
  @Test(
    .slow,
    arguments: [
      "rsa:2048", "rsa:3072", "rsa:4096", "rsa-pss", "ed25519",
      "ec -pkeyopt group:P-256", "ec -pkeyopt group:P-384", "ec -pkeyopt group:P-521",
    ]
  )
  func acceptsOrdinaryChains(key: String) throws {
    let fixture = try HandshakeFixture()
    let directory = fixture.authority.directory
    // All certificates share a key, because generating RSA keys is slow.
    try run(
      "req -x509 -newkey \(key) -nodes -keyout node.key -subj /CN=ca -out ca.pem",
      in: fixture
    )
    let hosts = (0..<20).map { ",DNS:etcd-\($0).kube-system.svc.cluster.local" }.joined()
    for (name, issuer) in [("one", "ca"), ("two", "one"), ("leaf", "two"), ("direct", "ca")] {
      let command = """
        req -x509 -key node.key -CA \(issuer).pem -CAkey node.key -out \(name).pem \
        -subj /O=system:masters/CN=\(name) -addext subjectAltName=IP:127.0.0.1\(hosts) \
        -addext extendedKeyUsage=serverAuth,clientAuth -addext certificatePolicies=2.23.140.1.2.1 \
        -addext crlDistributionPoints=URI:http://example.org/ca.crl -addext 1.2.3.4=DER:ffffff
        """
      try run(command, in: fixture)
    }
    for names in [["direct"], ["leaf", "two", "one"], ["leaf", "two", "one", "ca"]] {
      try names.map { try String(contentsOfFile: "\(directory)/\($0).pem", encoding: .utf8) }
        .joined().write(toFile: fixture.node.certificate, atomically: false, encoding: .utf8)
      let contexts = try TLSCertificates(fixture.paths(fixture.node), accepting: .accepting)
      for isTLS13 in [false, true] {
        let server = try TLSSession(#require(contexts.serverContext))
        let client = try TLSSession.client(contexts.clientContext, isTLS13: isTLS13)
        let failures = try client.connect(to: server)
        #expect(client.isEstablished && server.isEstablished, "\(names): \(failures)")
        #expect(server.peer().certificate?.commonName == names[0])
        #expect(server.peer().hasMemberCertificate == isTLS13)
      }
    }
  }
}
