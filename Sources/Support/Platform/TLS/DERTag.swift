/// The first byte of an ASN.1 element in DER.
enum DERTag: UInt8 {
  case boolean = 1, integer, bitString, octetString, null, oid
  case sequence = 0x30
  /// The context-specific tags that certificates use.
  case issuerID = 0x81, subjectID = 0x82, field0 = 0xA0, field3 = 0xA3
}

/// Strict readers for DER and for the length-prefixed vectors of TLS.
extension ArraySlice<UInt8> {
  private static let malformed = TLSError("malformed handshake, or a certificate that is not DER")

  mutating func take(_ byteCount: Int) throws(TLSError) -> Self {
    guard byteCount <= count else { throw Self.malformed }
    defer { self = dropFirst(byteCount) }
    return prefix(byteCount)
  }

  mutating func takeInteger(_ byteCount: Int) throws(TLSError) -> Int {
    try take(byteCount).reduce(0) { $0 << 8 | Int($1) }
  }

  mutating func takeVector(_ lengthByteCount: Int) throws(TLSError) -> Self {
    try take(takeInteger(lengthByteCount))
  }

  func starts(with tag: DERTag) -> Bool { first == tag.rawValue }

  /// Removes an element, which must have `tag` unless that is `nil`, and returns its contents.
  mutating func take(_ tag: DERTag?) throws(TLSError) -> Self {
    guard tag.map(starts) ?? true, try takeInteger(1) & 0x1F != 0x1F else { throw Self.malformed }
    switch try takeInteger(1) {
    case let length where length < 0x80: return try take(length)
    case 0x81 where first ?? 0 >= 0x80: return try takeVector(1)
    case 0x82 where first != 0: return try takeVector(2)
    default: throw Self.malformed
    }
  }

  /// Returns the contents of nested elements, each of which must fill its parent.
  func contents(of tags: DERTag...) throws(TLSError) -> Self {
    var contents = self
    for tag in tags {
      var rest = contents
      contents = try rest.take(tag)
      guard rest.isEmpty else { throw Self.malformed }
    }
    return contents
  }

  /// The most elements that a lenient parser can find, which is one per two bytes that aren't DER.
  var maxElementCount: Int {
    var total = 0
    var pending = [self]
    while var bytes = pending.popLast() {
      guard case (let tag?, let byteCount) = (bytes.first, bytes.count) else { continue }
      let contents = try? bytes.take(nil)
      total += contents == nil ? byteCount / 2 : 1
      // Octet strings hold extensions, and OpenSSL ignores the constructed bit in a list's tag.
      let canNest = tag >= 0x20 || tag == 0x04 || tag == 0x10 || tag == 0x11
      if let contents { pending += [bytes, canNest ? contents : []] }
    }
    return total
  }
}
