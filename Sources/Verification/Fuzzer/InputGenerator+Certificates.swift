extension InputGenerator {
  /// Returns unsigned DER certificates with unusual keys, names, and extensions.
  func certificates() -> [[UInt8]] {
    let algorithm = der(0x30, der(6, [43, 101, 112]))
    let name = der(0x30, der(0x31, copies(of: der(0x30, der(6, [42]), der(12)))))
    let time = der(0x17, Array("260101000000Z".utf8))
    // Alternative names, or CRL distribution points that are named in full or by the issuer.
    let (id, element) = pick([
      (17, der(0x82)), (31, der(0x30, der(0xA0, der(pick([0xA0, 0xA1]))))),
    ])
    let field = der(0x30, der(6, [85, 29, UInt8(id)]), der(4, der(0x30, copies(of: element))))
    let start = [der(0xA0, der(2, [2])), der(2, [1]), algorithm, name, der(0x30, time, time), name]
    let fields = der(0x30, start.flatMap { $0 }, publicKey(), der(0xA3, der(0x30, field)))
    let certificate = der(0x30, fields, algorithm, der(3, [0]))
    let count = min(pick([1, 1, 2, 5, 100]), 1 + 15_000 / certificate.count)
    return (0..<count).map { _ in oneIn(4 * count) ? mutated(certificate) : certificate }
  }

  /// Returns a TLS 1.2 ClientHello and a Certificate message, which that version doesn't encrypt.
  func handshake() -> [UInt8] {
    // The extensions list groups and signature algorithms.
    let lists: [(UInt8, [UInt8])] = [(10, [0, 23]), (13, [4, 3])]
    let extensions: [UInt8] = lists.flatMap { [0, $0] + vector(2, vector(2, copies(of: $1))) }
    let start: [UInt8] = [3, 3] + repeatElement(0, count: 33) + [0, 2, 0xC0, 0x2B, 1, 0]
    let chain = vector(3, certificates().flatMap { vector(3, $0) })
    let messages = [[1] + vector(3, start + vector(2, extensions)), [11] + vector(3, chain)]
    let records = messages.flatMap { $0.chunks(of: pick([100, 1 << 14])) }
    return records.flatMap { [22, 3, 3] + vector(2, $0) }
  }

  private func publicKey() -> [UInt8] {
    func number(_ size: Int) -> [UInt8] { (0..<size).map { _ in UInt8(1 + below(127)) } }
    let ansi: [UInt8] = [42, 134, 72, 206, 61]
    let one = der(2, [1])
    // Square roots, which decompress a point, are slow modulo the prime 141 * 2^640 + 1.
    let prime: [UInt8] = [0, 141] + repeatElement(0, count: 79) + [1]
    let field = der(0x30, der(6, ansi, [1, 1]), der(2, prime))
    let point = [2] + number(81)
    let curve = der(
      0x30,
      one,
      field,
      der(0x30, [4, 1, 1, 4, 1, 1]),
      der(4, point),
      [2, 1, 3],
      one
    )
    // P-224, P-384, P-521, and a binary curve.
    let (name, size): (UInt8, Int) = pick([(33, 28), (34, 48), (35, 66), (39, 72)])
    let rsa = der(0x30, der(2, number(pick([256, 1024, 2048]))), der(2, number(pick([3, 256]))))
    let keys: [(id: [UInt8], parameters: [UInt8], bits: [UInt8])] = [
      (ansi + [2, 1], curve, point),
      (ansi + [2, 1], der(6, [43, 129, 4, 0, name]), [2, 1] + number(size - 1)),
      ([42, 134, 72, 134, 247, 13, 1, 1, pick([1, 10])], [], rsa),
      ([42, 134, 72, 206, 56, 4, 1], der(0x30, der(2, number(1250)), one, one), one),  // DSA
      ([43, 101, pick([110, 112, 112, 127])], [], number(32)),  // X25519, Ed25519, or unknown
    ]
    let key = pick(keys)
    return der(0x30, der(0x30, der(6, key.id), key.parameters), der(3, [0], key.bits))
  }

  private func copies(of bytes: [UInt8]) -> [UInt8] {
    Array(repeatElement(bytes, count: pick([1, 1, 1, 1, 200, 700])).joined())
  }

  private func vector(_ lengthByteCount: Int, _ bytes: [UInt8]) -> [UInt8] {
    [UInt8](bigEndian: bytes.count, byteCount: lengthByteCount) + bytes
  }

  private func der(_ tag: UInt8, _ parts: [UInt8]...) -> [UInt8] {
    let body = parts.flatMap { $0 }
    if body.count < 128 { return [tag] + vector(1, body) }
    return body.count < 256 ? [tag, 0x81] + vector(1, body) : [tag, 0x82] + vector(2, body)
  }
}
