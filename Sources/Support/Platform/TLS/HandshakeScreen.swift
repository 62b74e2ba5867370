/// Limits what a peer's handshake messages cost, by checking them before OpenSSL parses them.
///
/// OpenSSL parses a message in one step, before it knows who sent it, and the cost doesn't follow
/// the size: a key of 300 bytes that defines its own curve takes 0.2 s. The checks reject what they
/// can't parse, so OpenSSL never finds a key or a list that they have overlooked.
struct HandshakeScreen {
  typealias Bytes = ArraySlice<UInt8>

  static let maxCertificateCount = 6
  /// The maximum size of a chain, which leaves room for the rest of the handshake.
  static let maxChainByteCount = 12 << 10
  static let maxModulusBitCount = 8192
  static let maxExponentBitCount = 32
  /// The maximum size of a list of algorithms, which OpenSSL compares in quadratic time.
  static let maxListByteCount = 512

  /// The contents of the DER encodings of object identifiers.
  private enum OID {
    static let rsa: Bytes = [0x2A, 0x86, 0x48, 0x86, 0xF7, 0x0D, 1, 1, 1]
    static let rsaPSS: Bytes = [0x2A, 0x86, 0x48, 0x86, 0xF7, 0x0D, 1, 1, 10]
    static let ellipticCurve: Bytes = [0x2A, 0x86, 0x48, 0xCE, 0x3D, 2, 1]
    /// P-256, P-384, and P-521, on which decompressing a point takes only one exponentiation.
    static let curves: [Bytes?] = [
      [0x2A, 0x86, 0x48, 0xCE, 0x3D, 3, 1, 7], [0x2B, 0x81, 4, 0, 34], [0x2B, 0x81, 4, 0, 35],
    ]
    static let ed25519: Bytes = [0x2B, 0x65, 0x70]
    static let ed448: Bytes = [0x2B, 0x65, 0x71]
    static let crlDistributionPoints: Bytes = [0x55, 0x1D, 0x1F]
  }

  /// The memory that OpenSSL 3.0 keeps for each byte and each ASN.1 element, as measured.
  private static let footprint = (byte: 4, element: 80)

  /// The memory that the accepted messages take once they are parsed, until the session ends.
  private(set) var heldByteCount = 0

  /// Checks the body of a handshake message (RFC 8446, section 4, and RFC 5246, section 7.4).
  mutating func check(_ body: Bytes, type: UInt8, isTLS13: Bool) throws(TLSError) {
    var body = body
    switch type {
    case 1:  // ClientHello: version, random, session ID, ciphers, compression, and extensions.
      _ = try (body.take(34), body.takeVector(1))
      try checkList(body.takeVector(2), named: "cipher list")
      _ = try body.takeVector(1)
      if !body.isEmpty { try checkExtensions(body.takeVector(2)) }
    case 11:  // Certificate: TLS 1.3 adds a context, and extensions after each certificate.
      if isTLS13 { _ = try body.takeVector(1) }
      var list = try body.takeVector(3)
      var chain = [Bytes]()
      while !list.isEmpty {
        chain.append(try list.takeVector(3))
        if isTLS13 { try checkExtensions(list.takeVector(2)) }
      }
      try check(chain: chain)
    case 13:  // CertificateRequest: context and extensions. The dialing side uses only TLS 1.3.
      _ = try body.takeVector(1)
      try checkExtensions(body.takeVector(2))
    // ServerHello, NewSessionTicket, EncryptedExtensions, CertificateVerify, ClientKeyExchange,
    // Finished, and KeyUpdate can use only the groups and keys that were accepted before.
    case 2, 4, 8, 15, 16, 20, 24: break
    default: throw TLSError("handshake message type \(type) is not supported")
    }
  }

  /// Checks a chain of DER-encoded certificates (RFC 5280, section 4.1).
  mutating func check(chain: [Bytes]) throws(TLSError) {
    let byteCount = chain.reduce(0) { $0 + $1.count }
    guard chain.count <= Self.maxCertificateCount, byteCount <= Self.maxChainByteCount else {
      throw TLSError(
        """
        certificate chain is too long (\(chain.count) certificates, \(byteCount) bytes); use at \
        most \(Self.maxCertificateCount) certificates and \(Self.maxChainByteCount) bytes
        """
      )
    }
    for certificate in chain {
      var parts = try certificate.contents(of: .sequence)
      var fields = try parts.take(.sequence)
      if fields.starts(with: .field0) { _ = try fields.take(.field0) }
      // The version is followed by the serial number, algorithm, issuer, validity, and subject.
      _ = try fields.take(.integer)
      for _ in 0..<4 { _ = try fields.take(.sequence) }
      try Self.checkKey(fields.take(.sequence))
      for tag in [DERTag.issuerID, .subjectID] where fields.starts(with: tag) {
        _ = try fields.take(tag)
      }
      var extensions = fields.isEmpty ? [] : try fields.contents(of: .field3, .sequence)
      while !extensions.isEmpty { try Self.checkCertificateExtension(extensions.take(.sequence)) }
      heldByteCount += certificate.maxElementCount * Self.footprint.element
    }
    heldByteCount += byteCount * Self.footprint.byte
  }

  private mutating func checkExtensions(_ extensions: Bytes) throws(TLSError) {
    var extensions = extensions
    while !extensions.isEmpty {
      let type = try extensions.takeInteger(2)
      let value = try extensions.takeVector(2)
      switch type {
      // Padding, tickets, key shares, and the types that OpenSSL skips or treats as opaque.
      case 21, 35, 41, 51, 52...: heldByteCount += value.count
      // An OCSP request and a list of CAs contain ASN.1, whose smallest element has two bytes.
      case 5, 47: heldByteCount += value.count / 2 * Self.footprint.element
      default: try checkList(value, named: "TLS extension \(type)")
      }
    }
  }

  private mutating func checkList(_ list: Bytes, named name: String) throws(TLSError) {
    guard list.count <= Self.maxListByteCount else {
      throw TLSError("\(name) has \(list.count) bytes; the limit is \(Self.maxListByteCount)")
    }
    heldByteCount += list.count * Self.footprint.byte
  }

  private static func checkKey(_ keyInfo: Bytes) throws(TLSError) {
    var keyInfo = keyInfo
    var algorithm = try keyInfo.take(.sequence)
    switch try algorithm.take(.oid) {
    case OID.ed25519, OID.ed448: return
    case OID.ellipticCurve: if OID.curves.contains(try? algorithm.contents(of: .oid)) { return }
    case OID.rsa, OID.rsaPSS:
      var numbers = try keyInfo.contents(of: .bitString).dropFirst().contents(of: .sequence)
      let bitCounts = try [numbers.take(.integer), numbers.contents(of: .integer)]
        .map { 8 * $0.drop { $0 == 0 }.count }
      if bitCounts[0] <= maxModulusBitCount, bitCounts[1] <= maxExponentBitCount { return }
    default: break
    }
    throw TLSError(
      """
      certificate chain has an unsupported key; use ECDSA with the named curve P-256, P-384, or \
      P-521, EdDSA, or RSA with at most \(maxModulusBitCount) bits and a \
      \(maxExponentBitCount)-bit exponent
      """
    )
  }

  private static func checkCertificateExtension(_ fields: Bytes) throws(TLSError) {
    var fields = fields
    let id = try fields.take(.oid)
    if fields.starts(with: .boolean) { _ = try fields.take(.boolean) }
    let value = try fields.contents(of: .octetString)
    // OpenSSL copies the issuer's name for each distribution point that is named relative to it.
    var points = id == OID.crlDistributionPoints ? try value.contents(of: .sequence) : []
    while !points.isEmpty {
      var point = try points.take(.sequence)
      guard (try? point.take(.field0).contents(of: .field0)) != nil else {
        throw TLSError("certificate has a CRL distribution point without a full name; use a URI")
      }
    }
  }
}
