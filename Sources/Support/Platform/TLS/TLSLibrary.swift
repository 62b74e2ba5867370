import RoostLibc

/// An object of OpenSSL by its address, which nobody looks into; 0: none.
typealias TLSObject = UInt

/// The functions of the system's libcrypto: buffers, files, certificates, and whom to trust.
///
/// They keep the names that OpenSSL's own pages describe them under.
@safe package class CryptoLibrary: @unchecked Sendable {
  typealias Free = @convention(c) (TLSObject) -> Void
  typealias Make = @convention(c) () -> TLSObject
  typealias Get = @convention(c) (TLSObject) -> TLSObject
  typealias Ask = @convention(c) (TLSObject) -> Int32
  typealias Use = @convention(c) (TLSObject, TLSObject) -> Int32
  typealias Control = @convention(c) (TLSObject, Int32, Int, UnsafeMutableRawPointer?) -> Int
  typealias Passphrase =
    @convention(c) (UnsafeMutablePointer<CChar>?, Int32, Int32, UnsafeMutableRawPointer?) -> Int32
  typealias ReadPEM =
    @convention(c) (TLSObject, UnsafeMutableRawPointer?, Passphrase?, UnsafeMutableRawPointer?) ->
    TLSObject
  typealias ChooseProtocol =
    @convention(c) (
      TLSObject, UnsafeMutablePointer<UnsafePointer<UInt8>?>?, UnsafeMutablePointer<UInt8>?,
      UnsafePointer<UInt8>?, UInt32, UnsafeMutableRawPointer?
    ) -> Int32

  // Errors.
  let ERR_clear_error: @convention(c) () -> Void
  let ERR_peek_error: @convention(c) () -> UInt
  let ERR_reason_error_string: @convention(c) (UInt) -> UnsafePointer<CChar>?

  // Buffers.
  let BIO_s_mem: Make
  let BIO_new: Get
  let BIO_new_mem_buf: @convention(c) (UnsafeRawPointer?, Int32) -> TLSObject
  let BIO_free: Ask
  let BIO_read: @convention(c) (TLSObject, UnsafeMutableRawPointer?, Int32) -> Int32
  let BIO_write: @convention(c) (TLSObject, UnsafeRawPointer?, Int32) -> Int32
  let BIO_ctrl: Control

  // Files.
  let PEM_read_bio_X509: ReadPEM
  let PEM_read_bio_PrivateKey: ReadPEM
  let EVP_PKEY_free: Free

  // Certificates.
  let X509_free: Free
  let X509_check_private_key: Use
  let X509_get_subject_name: Get
  let X509_get_issuer_name: Get
  let X509_get0_notBefore: Get
  let X509_get0_notAfter: Get
  let X509_get_ext_d2i:
    @convention(c) (TLSObject, Int32, UnsafeMutablePointer<Int32>?, UnsafeMutablePointer<Int32>?)
      -> TLSObject
  let X509_NAME_get_index_by_NID: @convention(c) (TLSObject, Int32, Int32) -> Int32
  let X509_NAME_get_entry: @convention(c) (TLSObject, Int32) -> TLSObject
  let X509_NAME_ENTRY_get_data: Get
  let ASN1_STRING_to_UTF8:
    @convention(c) (UnsafeMutablePointer<UnsafeMutablePointer<UInt8>?>?, TLSObject) -> Int32
  let ASN1_STRING_get0_data: @convention(c) (TLSObject) -> UnsafePointer<UInt8>?
  let ASN1_STRING_length: Ask
  let ASN1_TIME_to_tm: @convention(c) (TLSObject, UnsafeMutablePointer<tm>?) -> Int32
  let GENERAL_NAME_get0_value: @convention(c) (TLSObject, UnsafeMutablePointer<Int32>?) -> TLSObject
  let GENERAL_NAMES_free: Free
  let OPENSSL_sk_new_null: Make
  let OPENSSL_sk_push: Use
  let OPENSSL_sk_free: Free
  let OPENSSL_sk_num: Ask
  let OPENSSL_sk_value: @convention(c) (TLSObject, Int32) -> TLSObject
  let CRYPTO_free: @convention(c) (UnsafeMutableRawPointer?, UnsafePointer<CChar>?, Int32) -> Void

  // Whom to trust.
  let X509_STORE_new: Make
  let X509_STORE_free: Free
  let X509_STORE_add_cert: Use
  let X509_STORE_set_flags: @convention(c) (TLSObject, UInt) -> Int32
  let X509_STORE_CTX_new: Make
  let X509_STORE_CTX_free: Free
  let X509_STORE_CTX_init: @convention(c) (TLSObject, TLSObject, TLSObject, TLSObject) -> Int32
  let X509_STORE_CTX_set_default: @convention(c) (TLSObject, UnsafePointer<CChar>?) -> Int32
  let X509_STORE_CTX_get_error: Ask
  let X509_verify_cert: Ask
  let X509_verify_cert_error_string: @convention(c) (Int) -> UnsafePointer<CChar>?
  let X509_VERIFY_PARAM_set1_host: @convention(c) (TLSObject, UnsafePointer<CChar>?, Int) -> Int32
  let X509_VERIFY_PARAM_set1_ip_asc: @convention(c) (TLSObject, UnsafePointer<CChar>?) -> Int32
  let X509_VERIFY_PARAM_set_hostflags: @convention(c) (TLSObject, UInt32) -> Void

  fileprivate init(_ functions: LibraryFunctions) throws(TLSError) {
    ERR_clear_error = try functions("ERR_clear_error")
    ERR_peek_error = try functions("ERR_peek_error")
    unsafe ERR_reason_error_string = try functions("ERR_reason_error_string")
    BIO_s_mem = try functions("BIO_s_mem")
    BIO_new = try functions("BIO_new")
    unsafe BIO_new_mem_buf = try functions("BIO_new_mem_buf")
    BIO_free = try functions("BIO_free")
    unsafe BIO_read = try functions("BIO_read")
    unsafe BIO_write = try functions("BIO_write")
    unsafe BIO_ctrl = try functions("BIO_ctrl")
    unsafe PEM_read_bio_X509 = try functions("PEM_read_bio_X509")
    unsafe PEM_read_bio_PrivateKey = try functions("PEM_read_bio_PrivateKey")
    EVP_PKEY_free = try functions("EVP_PKEY_free")
    X509_free = try functions("X509_free")
    X509_check_private_key = try functions("X509_check_private_key")
    X509_get_subject_name = try functions("X509_get_subject_name")
    X509_get_issuer_name = try functions("X509_get_issuer_name")
    X509_get0_notBefore = try functions("X509_get0_notBefore")
    X509_get0_notAfter = try functions("X509_get0_notAfter")
    unsafe X509_get_ext_d2i = try functions("X509_get_ext_d2i")
    X509_NAME_get_index_by_NID = try functions("X509_NAME_get_index_by_NID")
    X509_NAME_get_entry = try functions("X509_NAME_get_entry")
    X509_NAME_ENTRY_get_data = try functions("X509_NAME_ENTRY_get_data")
    unsafe ASN1_STRING_to_UTF8 = try functions("ASN1_STRING_to_UTF8")
    unsafe ASN1_STRING_get0_data = try functions("ASN1_STRING_get0_data")
    ASN1_STRING_length = try functions("ASN1_STRING_length")
    unsafe ASN1_TIME_to_tm = try functions("ASN1_TIME_to_tm")
    unsafe GENERAL_NAME_get0_value = try functions("GENERAL_NAME_get0_value")
    GENERAL_NAMES_free = try functions("GENERAL_NAMES_free")
    OPENSSL_sk_new_null = try functions("OPENSSL_sk_new_null")
    OPENSSL_sk_push = try functions("OPENSSL_sk_push")
    OPENSSL_sk_free = try functions("OPENSSL_sk_free")
    OPENSSL_sk_num = try functions("OPENSSL_sk_num")
    OPENSSL_sk_value = try functions("OPENSSL_sk_value")
    unsafe CRYPTO_free = try functions("CRYPTO_free")
    X509_STORE_new = try functions("X509_STORE_new")
    X509_STORE_free = try functions("X509_STORE_free")
    X509_STORE_add_cert = try functions("X509_STORE_add_cert")
    X509_STORE_set_flags = try functions("X509_STORE_set_flags")
    X509_STORE_CTX_new = try functions("X509_STORE_CTX_new")
    X509_STORE_CTX_free = try functions("X509_STORE_CTX_free")
    X509_STORE_CTX_init = try functions("X509_STORE_CTX_init")
    unsafe X509_STORE_CTX_set_default = try functions("X509_STORE_CTX_set_default")
    X509_STORE_CTX_get_error = try functions("X509_STORE_CTX_get_error")
    X509_verify_cert = try functions("X509_verify_cert")
    unsafe X509_verify_cert_error_string = try functions("X509_verify_cert_error_string")
    unsafe X509_VERIFY_PARAM_set1_host = try functions("X509_VERIFY_PARAM_set1_host")
    unsafe X509_VERIFY_PARAM_set1_ip_asc = try functions("X509_VERIFY_PARAM_set1_ip_asc")
    X509_VERIFY_PARAM_set_hostflags = try functions("X509_VERIFY_PARAM_set_hostflags")
  }
}

/// The system's OpenSSL 3, opened while the program runs.
///
/// So nothing is needed to build a program that can speak TLS, nor to start one that does not, and security fixes come with the
/// system.
@safe package final class TLSLibrary: CryptoLibrary, @unchecked Sendable {
  // Settings of one side.
  let TLS_method: Make
  let SSL_CTX_new: Get
  let SSL_CTX_free: Free
  let SSL_CTX_ctrl: Control
  let SSL_CTX_set_options: @convention(c) (TLSObject, UInt64) -> UInt64
  let SSL_CTX_set_num_tickets: @convention(c) (TLSObject, Int) -> Int32
  let SSL_CTX_set_verify: @convention(c) (TLSObject, Int32, UnsafeRawPointer?) -> Void
  let SSL_CTX_set1_cert_store: @convention(c) (TLSObject, TLSObject) -> Void
  let SSL_CTX_set_alpn_select_cb:
    @convention(c) (TLSObject, ChooseProtocol?, UnsafeMutableRawPointer?) -> Void
  let SSL_CTX_use_certificate: Use
  let SSL_CTX_use_PrivateKey: Use

  // One connection.
  let SSL_new: Get
  let SSL_free: Free
  let SSL_ctrl: Control
  let SSL_get0_param: Get
  let SSL_set_bio: @convention(c) (TLSObject, TLSObject, TLSObject) -> Void
  let SSL_set_session_id_context: @convention(c) (TLSObject, UnsafePointer<UInt8>?, UInt32) -> Int32
  let SSL_set_accept_state: Free
  let SSL_set_connect_state: Free
  let SSL_do_handshake: Ask
  let SSL_read: @convention(c) (TLSObject, UnsafeMutableRawPointer?, Int32) -> Int32
  let SSL_write: @convention(c) (TLSObject, UnsafeRawPointer?, Int32) -> Int32
  let SSL_shutdown: Ask
  let SSL_get_error: @convention(c) (TLSObject, Int32) -> Int32
  let SSL_get_verify_result: @convention(c) (TLSObject) -> Int
  let SSL_get_peer_cert_chain: Get
  let SSL_get0_verified_chain: Get

  /// The library, once opened, or why it can't be.
  package static let shared = Result { () throws(TLSError) in try TLSLibrary() }

  #if !canImport(Darwin)
  private static let usualName = "libssl.so.3"
  #elseif arch(arm64)
  private static let usualName = "/opt/homebrew/opt/openssl@3/lib/libssl.3.dylib"
  #else
  private static let usualName = "/usr/local/opt/openssl@3/lib/libssl.3.dylib"
  #endif

  /// Opens a library by its name, or the system's.
  package init(_ name: String? = nil) throws(TLSError) {
    let functions = try LibraryFunctions(of: name ?? Self.usualName)
    TLS_method = try functions("TLS_method")
    SSL_CTX_new = try functions("SSL_CTX_new")
    SSL_CTX_free = try functions("SSL_CTX_free")
    unsafe SSL_CTX_ctrl = try functions("SSL_CTX_ctrl")
    SSL_CTX_set_options = try functions("SSL_CTX_set_options")
    SSL_CTX_set_num_tickets = try functions("SSL_CTX_set_num_tickets")
    unsafe SSL_CTX_set_verify = try functions("SSL_CTX_set_verify")
    SSL_CTX_set1_cert_store = try functions("SSL_CTX_set1_cert_store")
    unsafe SSL_CTX_set_alpn_select_cb = try functions("SSL_CTX_set_alpn_select_cb")
    SSL_CTX_use_certificate = try functions("SSL_CTX_use_certificate")
    SSL_CTX_use_PrivateKey = try functions("SSL_CTX_use_PrivateKey")
    SSL_new = try functions("SSL_new")
    SSL_free = try functions("SSL_free")
    unsafe SSL_ctrl = try functions("SSL_ctrl")
    SSL_get0_param = try functions("SSL_get0_param")
    SSL_set_bio = try functions("SSL_set_bio")
    unsafe SSL_set_session_id_context = try functions("SSL_set_session_id_context")
    SSL_set_accept_state = try functions("SSL_set_accept_state")
    SSL_set_connect_state = try functions("SSL_set_connect_state")
    SSL_do_handshake = try functions("SSL_do_handshake")
    unsafe SSL_read = try functions("SSL_read")
    unsafe SSL_write = try functions("SSL_write")
    SSL_shutdown = try functions("SSL_shutdown")
    SSL_get_error = try functions("SSL_get_error")
    SSL_get_verify_result = try functions("SSL_get_verify_result")
    SSL_get_peer_cert_chain = try functions("SSL_get_peer_cert_chain")
    SSL_get0_verified_chain = try functions("SSL_get0_verified_chain")
    try super.init(functions)
  }
}

/// Finds the functions of a library.
private struct LibraryFunctions {
  private let name: String
  /// What `dlopen` has answered.
  private let handle: UInt

  #if canImport(Darwin)
  /// Here libraries never get each other's functions.
  private static let ownFunctions: Int32 = 0
  #else
  /// Prevents the library from binding to symbols of another TLS library in the embedding app.
  ///
  /// Sanitizer runtimes abort on `RTLD_DEEPBIND`, so it's omitted when one is loaded.
  private static var ownFunctions: Int32 {
    // SAFETY: the result is only compared with `nil`. A `nil` handle is `RTLD_DEFAULT`.
    let hasSanitizer = unsafe dlsym(nil, "__sanitizer_print_stack_trace") != nil
    return hasSanitizer ? 0 : RTLD_DEEPBIND
  }
  #endif

  init(of name: String) throws(TLSError) {
    self.name = name
    // SAFETY: the library stays open until the process ends.
    handle = UInt(bitPattern: unsafe dlopen(name, RTLD_NOW | RTLD_LOCAL | Self.ownFunctions))
    guard handle != 0 else {
      let reason = unsafe dlerror().map { unsafe String(cString: $0) } ?? name
      throw TLSError(
        """
        TLS is asked for, and this system has no OpenSSL 3 (\(reason)); install it (Debian, Ubuntu: apt-get install \
        libssl3; Fedora: dnf install openssl-libs; Alpine: apk add libssl3; macOS: brew install openssl@3), or leave the \
        --tls options out
        """
      )
    }
  }

  /// The function of that name; whoever asks knows its type from OpenSSL's pages.
  func callAsFunction<Function>(_ function: String) throws(TLSError) -> Function {
    guard let address = unsafe dlsym(UnsafeMutableRawPointer(bitPattern: handle), function) else {
      throw TLSError("\(name) has no function \(function): it is no OpenSSL 3")
    }
    // SAFETY: a C function's pointer is an address; types are declared as OpenSSL's headers have them.
    return unsafe unsafeBitCast(address, to: Function.self)
  }
}

/// What is wrong with certificates, keys or the library; the sentence says what to do.
package struct TLSError: Error, Equatable, CustomStringConvertible {
  package let description: String

  package init(_ description: String) { self.description = description }
}
