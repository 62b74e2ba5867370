import RoostLibc

/// Certificates, ready to be used by connections: who this side is, and whom it believes.
package final class TLSContext: @unchecked Sendable {
  /// Which side of connections it is for.
  package enum Side: Equatable, Sendable {
    /// It makes connections, and believes members alone.
    case dialing
    /// It accepts connections of members and clients; whether those must show a certificate too.
    case accepting(clientsNeedCertificate: Bool)
  }

  let library: TLSLibrary
  let context: TLSObject
  let side: Side
  /// Those who sign members' certificates.
  let members: TLSObject
  /// The own certificate.
  package let localCertificate: TLSCertificate?
  /// When the first of the own certificate and those behind it ends, in seconds since 1970.
  package let end: Int64?

  /// Makes what files say usable.
  package init(_ files: TLSFiles, for side: Side) throws(TLSError) {
    let library = try TLSLibrary.shared.get()
    self.library = library
    self.side = side
    let loader = TLSLoader(library: library)
    let authorities = try loader.certificates(in: files.authority)
    defer { for certificate in authorities { library.X509_free(certificate) } }
    let memberAuthorities = try files.memberAuthority.map { (file) throws(TLSError) in
      try loader.certificates(in: file)
    }
    defer { for certificate in memberAuthorities ?? [] { library.X509_free(certificate) } }
    context = library.SSL_CTX_new(library.TLS_method())
    guard context != 0 else {
      throw TLSError("OpenSSL can't begin: \(library.takeReason())")
    }
    members = loader.store(of: memberAuthorities ?? authorities)
    var certificate: TLSCertificate?
    var ends: [Int64] = []
    do throws(TLSError) {
      (certificate, ends) = try loader.use(files, in: context)
      if side != .dialing { try loader.verifyLocalCertificate(files, against: members) }
    } catch {
      library.X509_STORE_free(members)
      library.SSL_CTX_free(context)
      throw error
    }
    localCertificate = certificate
    end = ends.min()
    let trusted = loader.store(
      of: side == .dialing
        ? memberAuthorities ?? authorities : authorities + (memberAuthorities ?? [])
    )
    library.SSL_CTX_set1_cert_store(context, trusted)
    library.X509_STORE_free(trusted)
    configure()
  }

  deinit {
    library.X509_STORE_free(members)
    library.SSL_CTX_free(context)
  }

  private enum Setting {
    static let mode: Int32 = 33
    /// A write may be repeated from another place; memory of idle connections is given back.
    static let modes = 0x2 | 0x10
    static let sessionCache: Int32 = 44
    static let oldestVersion: Int32 = 123
    static let version3 = 0x0304
    static let groups: Int32 = 92
    static let noCompression: UInt64 = 1 << 17
    static let verifyPeer: Int32 = 1
    static let failWithoutCertificate: Int32 = 2
  }

  private func configure() {
    // SAFETY: none of these reads the pointer.
    _ = library.SSL_CTX_ctrl(context, Setting.oldestVersion, Setting.version3, nil)
    _ = library.SSL_CTX_ctrl(context, Setting.mode, Setting.modes, nil)
    _ = library.SSL_CTX_ctrl(context, Setting.sessionCache, 0, nil)
    // Every client has one of these. To be ready for all that OpenSSL 3.0 knows makes a handshake three times as dear.
    // SAFETY: the call reads the text.
    _ = unsafe "X25519:P-256".withCString {
      unsafe library.SSL_CTX_ctrl(context, Setting.groups, 0, UnsafeMutableRawPointer(mutating: $0))
    }
    _ = library.SSL_CTX_set_options(context, Setting.noCompression)
    // A client that left Nagle's algorithm on waits 40 ms for its first answer if there is no ticket at all.
    _ = library.SSL_CTX_set_num_tickets(context, 1)
    var verification = Setting.verifyPeer
    if side == .accepting(clientsNeedCertificate: true) {
      verification |= Setting.failWithoutCertificate
    }
    library.SSL_CTX_set_verify(context, verification, nil)
    guard side != .dialing else { return }
    unsafe library.SSL_CTX_set_alpn_select_cb(
      context,
      { _, chosen, chosenCount, offered, count, _ in
        // SAFETY: OpenSSL hands over so many bytes, and takes an answer that lies in them.
        unsafe TLSContext.choose(from: offered, count: Int(count), chosen, chosenCount)
      },
      nil
    )
  }

  /// Browsers offer both protocols of HTTP, and the page is served over the older one; clients of gRPC offer the newer one alone.
  private static let protocols = [Array("http/1.1".utf8), Array("h2".utf8)]

  private static func choose(
    from offered: UnsafePointer<UInt8>?,
    count: Int,
    _ chosen: UnsafeMutablePointer<UnsafePointer<UInt8>?>?,
    _ chosenCount: UnsafeMutablePointer<UInt8>?
  ) -> Int32 {
    let (found, none): (Int32, Int32) = (0, 3)
    guard let offered = unsafe offered else { return none }
    // SAFETY: each offer is a length and that many bytes, and `count` is that of all of them.
    let bytes = unsafe UnsafeBufferPointer(start: offered, count: count)
    for wanted in protocols {
      var place = 0
      while place < count {
        let length = Int(unsafe bytes[place])
        guard place + 1 + length <= count else { break }
        if unsafe bytes[(place + 1)..<(place + 1 + length)].elementsEqual(wanted) {
          unsafe chosen?.pointee = offered + place + 1
          unsafe chosenCount?.pointee = UInt8(length)
          return found
        }
        place += 1 + length
      }
    }
    return none
  }
}
