import RoostLibc

/// What a certificate says of whom it was made for.
package struct TLSCertificate: Equatable, Sendable {
  /// Empty if it has none, or several: then none of them is *the* name.
  package let commonName: String
  /// What it is valid for: numeric addresses as the system writes them, and names in lower case.
  package let hosts: [String]
  /// From when to when, in seconds since 1970.
  package let validity: ClosedRange<Int64>
  let issuer: String

  private enum Name {
    static let common: Int32 = 13
    static let alternative: Int32 = 85
    /// Kinds of alternative names.
    static let host: Int32 = 2
    static let address: Int32 = 7
  }

  init(_ certificate: TLSObject, _ library: TLSLibrary) {
    commonName = Self.commonName(of: library.X509_get_subject_name(certificate), library)
    issuer = Self.commonName(of: library.X509_get_issuer_name(certificate), library)
    hosts = Self.hosts(of: certificate, library)
    let start = Self.seconds(library.X509_get0_notBefore(certificate), library)
    let end = Self.seconds(library.X509_get0_notAfter(certificate), library)
    validity = min(start, end)...end
  }

  /// Takes the length that the certificate tells, since a name may hold a zero byte to look like a shorter one.
  private static func commonName(of subject: TLSObject, _ library: TLSLibrary) -> String {
    let place = library.X509_NAME_get_index_by_NID(subject, Name.common, -1)
    guard place >= 0, library.X509_NAME_get_index_by_NID(subject, Name.common, place) < 0 else {
      return ""
    }
    let value = library.X509_NAME_ENTRY_get_data(library.X509_NAME_get_entry(subject, place))
    var text: UnsafeMutablePointer<UInt8>?
    let count = unsafe library.ASN1_STRING_to_UTF8(&text, value)
    guard count >= 0, let start = unsafe text else { return "" }
    // SAFETY: the call has made so many bytes, which are copied before they are freed.
    defer { unsafe library.CRYPTO_free(start, nil, 0) }
    let bytes = unsafe Array(UnsafeBufferPointer(start: start, count: Int(count)))
    return String(validating: bytes, as: UTF8.self) ?? ""
  }

  private static func hosts(of certificate: TLSObject, _ library: TLSLibrary) -> [String] {
    // SAFETY: both places may be left out.
    let names = library.X509_get_ext_d2i(certificate, Name.alternative, nil, nil)
    guard names != 0 else { return [] }
    defer { library.GENERAL_NAMES_free(names) }
    var hosts: [String] = []
    for place in 0..<max(0, library.OPENSSL_sk_num(names)) {
      var kind: Int32 = -1
      // SAFETY: the call fills one number.
      let value = unsafe library.GENERAL_NAME_get0_value(
        library.OPENSSL_sk_value(names, place),
        &kind
      )
      guard kind == Name.host || kind == Name.address else { continue }
      let bytes = bytes(of: value, library)
      let host =
        kind == Name.address
        ? SocketAddress.host(of: bytes)
        : String(validating: bytes, as: UTF8.self).map { $0.lowercased() }
      if let host { hosts.append(host) }
    }
    return hosts
  }

  private static func bytes(of text: TLSObject, _ library: TLSLibrary) -> [UInt8] {
    guard text != 0, let start = unsafe library.ASN1_STRING_get0_data(text) else { return [] }
    // SAFETY: the text has that many bytes, and they are copied.
    return unsafe Array(
      UnsafeBufferPointer(start: start, count: Int(library.ASN1_STRING_length(text)))
    )
  }

  private static func seconds(_ time: TLSObject, _ library: TLSLibrary) -> Int64 {
    var parts = unsafe tm()
    // SAFETY: the calls fill and read the struct.
    guard unsafe library.ASN1_TIME_to_tm(time, &parts) == 1 else { return 0 }
    return Int64(unsafe timegm(&parts))
  }

  /// A day as people write it, from seconds since 1970.
  static func day(_ seconds: Int64) -> String {
    var (time, parts) = (time_t(seconds), unsafe tm())
    // SAFETY: the call reads a number and fills the struct.
    unsafe gmtime_r(&time, &parts)
    func padded(_ number: Int32) -> String { number < 10 ? "0\(number)" : "\(number)" }
    return unsafe "\(parts.tm_year + 1900)-\(padded(parts.tm_mon + 1))-\(padded(parts.tm_mday))"
  }

  /// The hosts for a sentence.
  package var hostsDescription: String {
    hosts.isEmpty ? "no address" : hosts.joined(separator: ", ")
  }
}
