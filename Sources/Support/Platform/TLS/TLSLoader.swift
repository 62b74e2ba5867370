import RoostLibc

/// Turns PEM files into what OpenSSL works with.
struct TLSLoader {
  let library: TLSLibrary

  private enum Setting {
    static let chainCertificate: Int32 = 89
    /// Whom a file of authorities names is believed, also if somebody else has signed it in turn.
    static let partialChain: UInt = 0x80000
  }

  private func withBuffer<Result>(
    of file: TLSFiles.File,
    _ body: (TLSObject) throws(TLSError) -> Result
  ) throws(TLSError) -> Result {
    library.ERR_clear_error()
    let bytes = file.bytes
    // SAFETY: the buffer reads the bytes where they are, and is freed before they are.
    let result = unsafe bytes.withUnsafeBytes { space -> Swift.Result<Result, TLSError> in
      let buffer = unsafe library.BIO_new_mem_buf(space.baseAddress, Int32(space.count))
      defer { _ = library.BIO_free(buffer) }
      return Swift.Result { () throws(TLSError) in try body(buffer) }
    }
    library.ERR_clear_error()
    return try result.get()
  }

  /// All certificates in a file; who asks frees them.
  func certificates(in file: TLSFiles.File) throws(TLSError) -> [TLSObject] {
    try withBuffer(of: file) { (buffer) throws(TLSError) in
      var found: [TLSObject] = []
      while case let next = unsafe library.PEM_read_bio_X509(buffer, nil, noPassphrase, nil),
        next != 0
      { found.append(next) }
      guard !found.isEmpty else {
        throw TLSError(
          "\(file.path) holds no certificate; it has to begin with -----BEGIN CERTIFICATE-----"
        )
      }
      return found
    }
  }

  private func key(in file: TLSFiles.File) throws(TLSError) -> TLSObject {
    try withBuffer(of: file) { (buffer) throws(TLSError) in
      let key = unsafe library.PEM_read_bio_PrivateKey(buffer, nil, noPassphrase, nil)
      guard key == 0 else { return key }
      let text = String(decoding: file.bytes, as: UTF8.self)
      guard text.contains("ENCRYPTED") else {
        throw TLSError(
          "\(file.path) holds no key; it has to begin with -----BEGIN PRIVATE KEY-----"
        )
      }
      throw TLSError(
        """
        the key in \(file.path) has a passphrase, which nobody could type here; take it away \
        (openssl pkey -in \(file.path) -out FILE) and keep the file from others
        """
      )
    }
  }

  /// Those whose signatures are believed.
  func store(of authorities: [TLSObject]) -> TLSObject {
    let store = library.X509_STORE_new()
    precondition(store != 0, "there is memory for a list of certificates")
    _ = library.X509_STORE_set_flags(store, Setting.partialChain)
    for authority in authorities { _ = library.X509_STORE_add_cert(store, authority) }
    return store
  }

  /// Lets a context show the own certificate; answers it, and when it and those behind it end.
  func use(
    _ files: TLSFiles,
    in context: TLSObject
  ) throws(TLSError) -> (TLSCertificate?, ends: [Int64]) {
    guard let certificate = files.certificate, let keyFile = files.key else { return (nil, []) }
    let chain = try certificates(in: certificate)
    defer { for certificate in chain { library.X509_free(certificate) } }
    let key = try key(in: keyFile)
    defer { library.EVP_PKEY_free(key) }
    guard library.X509_check_private_key(chain[0], key) == 1 else {
      library.ERR_clear_error()
      throw TLSError(
        "the key in \(keyFile.path) belongs to another certificate than the one in \(certificate.path)"
      )
    }
    guard library.SSL_CTX_use_certificate(context, chain[0]) == 1,
      library.SSL_CTX_use_PrivateKey(context, key) == 1
    else {
      throw TLSError("\(certificate.path) can't be used: \(library.takeReason())")
    }
    for further in chain.dropFirst() {
      // SAFETY: the context takes a reference of its own.
      unsafe _ = library.SSL_CTX_ctrl(
        context,
        Setting.chainCertificate,
        1,
        UnsafeMutableRawPointer(bitPattern: further)
      )
    }
    let described = chain.map { TLSCertificate($0, library) }
    return (described.first, described.map(\.validity.upperBound))
  }

  /// Refuses a certificate that other members would refuse.
  func verifyLocalCertificate(_ files: TLSFiles, against members: TLSObject) throws(TLSError) {
    guard let file = files.certificate else {
      throw TLSError("a node needs a certificate and its key")
    }
    let chain = try certificates(in: file)
    defer { for certificate in chain { library.X509_free(certificate) } }
    let further = library.OPENSSL_sk_new_null()
    defer { library.OPENSSL_sk_free(further) }
    for certificate in chain.dropFirst() { _ = library.OPENSSL_sk_push(further, certificate) }
    for purpose in [TLSPurpose.server, .client] {
      let code = library.verify(chain[0], further, against: members, for: purpose)
      guard code != 0 else { continue }
      let authority = (files.memberAuthority ?? files.authority).path
      let problem = library.errorMessage(
        for: code,
        on: TLSCertificate(chain[0], library),
        for: purpose
      )
      throw TLSError(
        "other members would refuse \(file.path): \(problem) (authority: \(authority))"
      )
    }
  }
}

/// Answers that there is no passphrase; else OpenSSL asks for one on the terminal, and the node hangs.
private let noPassphrase: TLSLibrary.Passphrase = { _, _, _, _ in -1 }

/// What the owner of a certificate does with it.
enum TLSPurpose: String {
  case server = "ssl_server"
  case client = "ssl_client"
}

extension TLSLibrary {
  /// Checks a certificate; answers 0 or the number of what is wrong.
  func verify(
    _ certificate: TLSObject,
    _ further: TLSObject,
    against authorities: TLSObject,
    for purpose: TLSPurpose
  ) -> Int32 {
    defer { ERR_clear_error() }
    let check = X509_STORE_CTX_new()
    defer { X509_STORE_CTX_free(check) }
    let unspecified: Int32 = 1
    guard X509_STORE_CTX_init(check, authorities, certificate, further) == 1,
      unsafe X509_STORE_CTX_set_default(check, purpose.rawValue) == 1
    else { return unspecified }
    if X509_verify_cert(check) == 1 { return 0 }
    let code = X509_STORE_CTX_get_error(check)
    return code == 0 ? unspecified : code
  }

  /// What is wrong with a certificate, as it follows its owner's name and a colon.
  func errorMessage(
    for code: Int32,
    on certificate: TLSCertificate?,
    for purpose: TLSPurpose,
    at host: String? = nil
  ) -> String {
    switch (code, certificate) {
    case (9, let it?):
      return """
        its certificate is valid only from \(TLSCertificate.day(it.validity.lowerBound)) on; is one of the clocks wrong?
        """
    case (10, let it?):
      // An authority may have ended instead.
      guard it.validity.upperBound < Int64(SystemClock.wallClock().seconds) else {
        return "the authority of its certificate has expired"
      }
      return "its certificate has expired on \(TLSCertificate.day(it.validity.upperBound))"
    case (2, let it?), (18, let it?), (19, let it?), (20, let it?), (21, let it?):
      let issuer = it.issuer.isEmpty ? "" : " ('\(it.issuer)')"
      return "its certificate is signed by somebody whom this side does not know\(issuer)"
    case (26, _):
      return purpose == .server
        ? "its certificate may not serve as a server's (extended key usage)"
        : "its certificate may not serve as a client's (extended key usage)"
    case (62, let it?), (64, let it?):
      return
        "its certificate is valid for \(it.hostsDescription), not for \(host ?? "this address")"
    default:
      // SAFETY: the call answers a terminated string that nobody changes.
      let text = unsafe X509_verify_cert_error_string(Int(code)).map { unsafe String(cString: $0) }
      return "its certificate is refused: \(text ?? "error \(code)")"
    }
  }

  /// Takes away what has gone wrong, and answers the first of it.
  func takeReason() -> String {
    defer { ERR_clear_error() }
    // SAFETY: the call answers a terminated string that nobody changes.
    let text = unsafe ERR_reason_error_string(ERR_peek_error()).map { unsafe String(cString: $0) }
    return text ?? "no reason is told"
  }
}
