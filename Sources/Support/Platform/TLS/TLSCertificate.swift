import RoostLibc

/// The identity and validity period of an X.509 certificate.
package struct TLSCertificate: Equatable, Sendable {
  /// The subject's common name, or an empty string unless the subject has exactly one.
  package let commonName: String
  /// The subject alternative names, as canonical IP addresses and lowercase DNS names.
  package let hosts: [String]
  /// The validity period, in seconds since the Unix epoch.
  package let validity: ClosedRange<Int64>
  let issuer: String

  init(_ certificate: TLSObject, _ library: TLSLibrary) {
    commonName = Self.commonName(of: library.X509_get_subject_name(certificate), library)
    issuer = Self.commonName(of: library.X509_get_issuer_name(certificate), library)
    hosts = Self.hosts(of: certificate, library)
    let start = Self.seconds(library.X509_get0_notBefore(certificate), library)
    let end = Self.seconds(library.X509_get0_notAfter(certificate), library)
    validity = min(start, end)...end
  }

  /// Returns the subject's common name, or an empty string if it's missing, ambiguous, or invalid.
  ///
  /// This uses the explicit ASN.1 length so that an embedded null byte can't be used to spoof a
  /// shorter name.
  private static func commonName(of subject: TLSObject, _ library: TLSLibrary) -> String {
    let index = library.X509_NAME_get_index_by_NID(subject, NID_commonName, -1)
    guard index >= 0, library.X509_NAME_get_index_by_NID(subject, NID_commonName, index) < 0 else {
      return ""
    }
    let value = library.X509_NAME_ENTRY_get_data(library.X509_NAME_get_entry(subject, index))
    var text: UnsafeMutablePointer<UInt8>?
    let count = unsafe library.ASN1_STRING_to_UTF8(&text, value)
    guard count >= 0, let start = unsafe text else { return "" }
    // SAFETY: OpenSSL allocated `count` bytes, which are copied before being freed.
    defer { unsafe library.CRYPTO_free(start, nil, 0) }
    let bytes = unsafe Array(UnsafeBufferPointer(start: start, count: Int(count)))
    return String(validating: bytes, as: UTF8.self) ?? ""
  }

  private static func hosts(of certificate: TLSObject, _ library: TLSLibrary) -> [String] {
    // SAFETY: both output parameters may be null.
    let names = library.X509_get_ext_d2i(certificate, NID_subject_alt_name, nil, nil)
    guard names != 0 else { return [] }
    defer { library.GENERAL_NAMES_free(names) }
    var hosts: [String] = []
    for index in 0..<max(0, library.OPENSSL_sk_num(names)) {
      var kind: Int32 = -1
      // SAFETY: the call writes only to `kind`.
      let value = unsafe library.GENERAL_NAME_get0_value(
        library.OPENSSL_sk_value(names, index),
        &kind
      )
      guard kind == GEN_DNS || kind == GEN_IPADD else { continue }
      let bytes = bytes(of: value, library)
      let host =
        kind == GEN_IPADD
        ? SocketAddress.host(of: bytes)
        : String(validating: bytes, as: UTF8.self).map { $0.lowercased() }
      // A DNS name that looks like an IP address must not count as that address.
      guard let host,
        kind == GEN_IPADD || !host.contains(":") && host.contains(where: \.isLetter)
      else { continue }
      hosts.append(host)
    }
    return hosts
  }

  private static func bytes(of text: TLSObject, _ library: TLSLibrary) -> [UInt8] {
    guard text != 0, let start = unsafe library.ASN1_STRING_get0_data(text) else { return [] }
    // SAFETY: OpenSSL reports the string's length, and the bytes are copied.
    return unsafe Array(
      UnsafeBufferPointer(start: start, count: Int(library.ASN1_STRING_length(text)))
    )
  }

  private static func seconds(_ time: TLSObject, _ library: TLSLibrary) -> Int64 {
    var parts = unsafe tm()
    // SAFETY: neither call retains the pointer to `parts`.
    guard unsafe library.ASN1_TIME_to_tm(time, &parts) == 1 else { return 0 }
    return Int64(unsafe timegm(&parts))
  }

  /// Formats a Unix timestamp as `YYYY-MM-DD`.
  static func formatDate(_ seconds: Int64) -> String {
    String(CalendarTime(second: UInt64(clamping: seconds)).description.prefix { $0 != "T" })
  }

  /// A comma-separated list of the hosts, for use in messages.
  package var hostsDescription: String {
    hosts.isEmpty ? "no address" : hosts.joined(separator: ", ")
  }
}
