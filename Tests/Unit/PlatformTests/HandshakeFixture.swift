import Foundation
import TestSupport
import Testing

@testable import RoostPlatform

/// Builders for unsigned certificates and for plaintext handshake messages.
enum Forged {
  typealias Bytes = [UInt8]

  static func vector(_ width: Int, _ bytes: Bytes) -> Bytes {
    (0..<width).reversed().map { UInt8(truncatingIfNeeded: bytes.count >> (8 * $0)) } + bytes
  }

  static func der(_ tag: UInt8, _ parts: Bytes...) -> Bytes {
    let body = parts.reduce([], +)
    if body.count < 128 { return [tag] + vector(1, body) }
    return body.count < 256 ? [tag, 0x81] + vector(1, body) : [tag, 0x82] + vector(2, body)
  }

  static func copies(_ count: Int, of bytes: Bytes) -> Bytes {
    Array(repeatElement(bytes, count: count).joined())
  }

  static func key(_ algorithm: Bytes, _ parameters: Bytes = [], bits: Bytes) -> Bytes {
    der(0x30, der(0x30, der(6, algorithm), parameters), der(3, [0], bits))
  }

  static let edwardsKey = key([43, 101, 112], bits: copies(32, of: [0]))

  static func curveKey(_ parameters: Bytes) -> Bytes {
    key([42, 134, 72, 206, 61, 2, 1], parameters, bits: [2] + copies(32, of: [0]))
  }

  static func rsaKey(bits: Int, exponentBits: Int = 32, isPSS: Bool = false) -> Bytes {
    let numbers = [bits, exponentBits].flatMap { der(2, [0], copies($0 / 8, of: [255])) }
    return key([42, 134, 72, 134, 247, 13, 1, 1, isPSS ? 10 : 1], bits: der(0x30, numbers))
  }

  static func name(partCount: Int, tag: UInt8 = 0x31) -> Bytes {
    der(0x30, der(tag, copies(partCount, of: der(0x30, der(6, [42]), der(12)))))
  }

  static func certificate(
    key: Bytes = edwardsKey,
    subject: Bytes = name(partCount: 1),
    extension field: Bytes = []
  ) -> Bytes {
    let algorithm = der(0x30, der(6, [43, 101, 112]))
    let validity = der(0x30, copies(2, of: der(0x17, Array("260101000000Z".utf8))))
    let start = [der(0xA0, der(2, [2])), der(2, [1]), algorithm, der(0x30)].flatMap { $0 }
    let extensions = field.isEmpty ? [] : der(0xA3, der(0x30, der(0x30, field)))
    return der(0x30, der(0x30, start, validity, subject, key, extensions), algorithm, der(3, [0]))
  }

  static func record(type: UInt8, _ body: Bytes) -> Bytes {
    [22, 3, 3] + vector(2, [type] + vector(3, body))
  }

  /// Returns a valid ClientHello, to which `changes` adds extensions or replaces them.
  static func hello(isTLS13: Bool, cipherCount: Int = 2, _ changes: [UInt8: Bytes] = [:]) -> Bytes {
    let defaults: [UInt8: Bytes] = [
      10: vector(2, [0, 29, 0, 23]), 13: vector(2, [4, 3]), 43: [2, 3, isTLS13 ? 4 : 3],
      51: vector(2, [0, 29] + vector(2, copies(32, of: [9]))),
    ]
    let extensions = defaults.merging(changes) { $1 }.sorted { $0.key < $1.key }
    let parts: [Bytes] = [
      [3, 3], copies(33, of: [0]), vector(2, copies(cipherCount / 2, of: [0x13, 1, 0xC0, 0x2B])),
      [1, 0], vector(2, extensions.flatMap { [0, $0.key] + vector(2, $0.value) }),
    ]
    return record(type: 1, parts.flatMap { $0 })
  }

  /// Returns the start of a TLS 1.2 handshake, in which certificates aren't encrypted.
  static func handshake(presenting chain: [Bytes]) -> Bytes {
    hello(isTLS13: false) + record(type: 11, vector(3, chain.flatMap { vector(3, $0) }))
  }
}

/// A CA and a node, with clients that can do what Roost's own can't.
struct HandshakeFixture {
  typealias Identity = TestCertificateAuthority.Identity

  let authority: TestCertificateAuthority
  let node: Identity

  init() throws {
    authority = try TestCertificateAuthority()
    node = try authority.issueCertificate("node")
  }

  func paths(_ identity: Identity?) -> TLSFiles.Paths {
    .init(authority: authority.certificate, identity: identity.map { ($0.certificate, $0.key) })
  }

  func context(_ side: TLSContext.Side, _ identity: Identity?) throws -> TLSContext {
    try TLSContext(TLSFiles(paths(identity)), for: side)
  }

  /// Returns the node's identity, followed by certificates that its chain doesn't need.
  func padded(with certificates: [[UInt8]]) throws -> Identity {
    var text = try String(contentsOfFile: node.certificate, encoding: .utf8)
    for bytes in certificates {
      let lines = Data(bytes).base64EncodedString(options: .lineLength64Characters)
      text += "-----BEGIN CERTIFICATE-----\n\(lines)\n-----END CERTIFICATE-----\n"
    }
    let path = "\(authority.directory)/\(UUID()).pem"
    try text.write(toFile: path, atomically: false, encoding: .utf8)
    return Identity(certificate: path, key: node.key)
  }
}

extension TLSSession {
  static func client(_ context: TLSContext, isTLS13: Bool = true) throws -> TLSSession {
    let client = try TLSSession(context, to: "127.0.0.1")
    guard !isTLS13 else { return client }
    // Set both version limits, allow every curve, and don't screen the server's TLS 1.2 messages.
    let library = context.library
    let SSL_CTRL_SET_MAX_PROTO_VERSION: Int32 = 124
    for command in [SSL_CTRL_SET_MIN_PROTO_VERSION, SSL_CTRL_SET_MAX_PROTO_VERSION] {
      _ = library.SSL_ctrl(client.session, command, TLS1_2_VERSION, nil)
    }
    var groups = Array("X25519:P-256:P-384:P-521".utf8CString)
    // SAFETY: OpenSSL doesn't retain the string.
    _ = unsafe library.SSL_ctrl(client.session, SSL_CTRL_SET_GROUPS_LIST, 0, &groups)
    _ = library.SSL_ctrl(client.session, SSL_CTRL_SET_MSG_CALLBACK_ARG, 0, nil)
    return client
  }

  /// Processes ciphertext, and returns the reason for any failure.
  @discardableResult
  func receive(_ bytes: some Collection<UInt8>) -> String? {
    guard !bytes.isEmpty else { return nil }
    var buffer = [UInt8](repeating: 0, count: Self.headroom) + bytes
    return decrypt(&buffer, from: Self.headroom, count: bytes.count).failure?.reason
  }

  func takeOutput() -> [UInt8] {
    var output: [UInt8] = []
    drainOutput(into: &output)
    return output
  }

  /// Runs a handshake as the client, and returns each side's first failure.
  func connect(to server: TLSSession) throws -> (client: String?, server: String?) {
    try performHandshake()
    var failures: (client: String?, server: String?)
    for _ in 0..<2 {
      failures.server = failures.server ?? server.receive(takeOutput())
      failures.client = failures.client ?? receive(server.takeOutput())
    }
    return failures
  }
}
