import RoostLibc

/// The identity of the peer on a TLS connection.
package struct TLSPeer: Equatable, Sendable {
  /// The peer's certificate, or `nil` if it didn't present one.
  package let certificate: TLSCertificate?
  /// Whether the certificate was issued by a member CA and is valid for server authentication.
  ///
  /// This is always `false` unless the connection uses TLS 1.3, which members must use.
  package let hasMemberCertificate: Bool
}

/// The TLS state of one connection, which operates on buffers and performs no I/O.
///
/// Pass received ciphertext to ``decrypt(_:from:count:)``, and collect outgoing ciphertext with
/// ``drainOutput(into:)``.
package final class TLSSession {
  /// The extra buffer space needed for plaintext from a record that began in an earlier read.
  package static let headroom = 32 << 10
  /// The maximum number of bytes passed to OpenSSL at a time, which keeps its buffers small.
  private static let maxChunkSize = 16 << 10
  /// The most that a peer may send before its handshake is complete.
  package static let maxHandshakeByteCount = 16 << 10
  /// The maximum number of records without application data, such as key updates, in one read.
  private static let maxControlRecords = 32
  /// The size of a write to a BIO above which the BIO is replaced, because it never shrinks.
  private static let maxIdleBufferSize = 1 << 10

  /// The memory that OpenSSL 3.0 allocates for a session, as measured.
  private enum Footprint {
    static let established = 15 << 10
    /// The buffers for a record and a handshake message, and the handshake's keys.
    static let buffers = 56 << 10
    /// The buffer for the longest ClientHello, which is allocated as soon as it is announced.
    static let hello = 176 << 10
  }

  private let context: TLSContext
  let session: TLSObject
  private var input: TLSObject = 0
  private var output: TLSObject = 0
  /// The expected server name, or `nil` for an inbound connection.
  private let host: String?
  private var receivedByteCount = 0
  private var screen = HandshakeScreen()
  /// The reason why `screen` rejected a message, if it did.
  private var rejection: TLSError?
  /// Whether the input ended with a handshake or with a complete record of application data.
  private var isBetweenRecords = false
  /// The size of the largest write to either of the current BIOs.
  private var bufferSize = 0
  /// Whether the handshake has completed.
  package private(set) var isEstablished = false
  /// Whether the peer has sent `close_notify`.
  package private(set) var receivedCloseNotify = false

  private var library: TLSLibrary { context.library }

  /// Creates a session.
  ///
  /// Clients must pass the `host` to verify the server's certificate against. Servers must pass
  /// `nil`.
  package init(_ context: TLSContext, to host: String? = nil) throws(SystemError) {
    precondition(
      (host != nil) == (context.side == .dialing),
      "host must be set for client sessions and nil for server sessions"
    )
    let library = context.library
    library.ERR_clear_error()
    self.context = context
    self.host = host
    session = library.SSL_new(context.context)
    guard session != 0, replaceBuffers() else { throw SystemError("TLS", errno: ENOMEM) }
    installScreen()
    if let host { try configureClient(host) } else { configureServer() }
  }

  deinit { library.SSL_free(session) }

  /// An estimate of the memory that the session takes, including the result of ``peer()``.
  package var heldByteCount: Int {
    let largeBuffers = bufferSize > Self.maxIdleBufferSize ? 2 * bufferSize : 0
    let byteCount = Footprint.established + screen.heldByteCount + largeBuffers
    guard !isBetweenRecords else { return byteCount }
    // SAFETY: the result is a static string.
    let isReadingHello = unsafe String(cString: library.SSL_state_string(session)) == "TRCH"
    return byteCount + Footprint.buffers + (isReadingHello ? Footprint.hello : 0)
  }

  /// Frees the buffers that a large read or write left behind, if they are empty.
  package func releaseLargeBuffers() {
    guard bufferSize > Self.maxIdleBufferSize, isEstablished else { return }
    if !hasPendingBytes(input), !hasPendingBytes(output), replaceBuffers() { bufferSize = 0 }
  }

  /// Has OpenSSL pass each handshake message to `screen`, decrypted and whole but not yet parsed.
  private func installScreen() {
    // SAFETY: the callback runs only within this object's methods. `start` points to `count` bytes
    // in OpenSSL's writable message buffer, which begin with a header of four bytes.
    let owner = unsafe Unmanaged.passUnretained(self).toOpaque()
    _ = unsafe library.SSL_ctrl(session, SSL_CTRL_SET_MSG_CALLBACK_ARG, 0, owner)
    unsafe library.SSL_set_msg_callback(session) { isSent, version, kind, start, count, _, owner in
      guard isSent == 0, kind == Int32(SSL3_RT_HANDSHAKE), let owner = unsafe owner else { return }
      let session = unsafe Unmanaged<TLSSession>.fromOpaque(owner).takeUnretainedValue()
      let buffer = unsafe UnsafeMutableRawBufferPointer(start: start, count: count)
      let message = unsafe [UInt8](buffer)
      let isTLS13 = version == TLS1_3_VERSION
      do throws(TLSError) {
        try session.screen.check(message[4...], type: message[0], isTLS13: isTLS13)
      } catch {
        // The callback can't return an error, but OpenSSL fails to decode a body of zeros.
        session.rejection = error
        _ = unsafe buffer[4...].initializeMemory(as: UInt8.self, repeating: 0)
      }
    }
  }

  /// Gives the session new BIOs, which it owns, or returns `false` if there is no memory for them.
  private func replaceBuffers() -> Bool {
    let buffers = (library.BIO_new(library.BIO_s_mem()), library.BIO_new(library.BIO_s_mem()))
    guard buffers.0 != 0, buffers.1 != 0 else { return false }
    (input, output) = buffers
    library.SSL_set_bio(session, input, output)
    return true
  }

  private func hasPendingBytes(_ buffer: TLSObject) -> Bool {
    // SAFETY: this command ignores the pointer argument.
    library.BIO_ctrl(buffer, BIO_CTRL_PENDING, 0, nil) > 0
  }

  /// Offers an ALPN protocol of at most 255 bytes, which a server that doesn't know it ignores.
  package func offerProtocol(_ name: [UInt8]) {
    // SAFETY: OpenSSL copies the list.
    _ = unsafe library.SSL_set_alpn_protos(
      session,
      [UInt8(name.count)] + name,
      UInt32(name.count + 1)
    )
  }

  /// Configures the session as a client that requires a certificate valid for `host`.
  private func configureClient(_ host: String) throws(SystemError) {
    library.SSL_set_connect_state(session)
    let verifyParameters = library.SSL_get0_param(session)
    let hostFlags = X509_CHECK_FLAG_NO_PARTIAL_WILDCARDS | X509_CHECK_FLAG_NEVER_CHECK_SUBJECT
    library.X509_VERIFY_PARAM_set_hostflags(verifyParameters, hostFlags)
    // SAFETY: OpenSSL copies the strings.
    if unsafe library.X509_VERIFY_PARAM_set1_ip_asc(verifyParameters, host) == 1 { return }
    // An empty name would disable host name verification.
    guard !host.isEmpty, unsafe library.X509_VERIFY_PARAM_set1_host(verifyParameters, host, 0) == 1
    else {
      throw SystemError("TLS", message: "invalid server name '\(host)'")
    }
    _ = unsafe host.withCString {
      unsafe library.SSL_ctrl(
        session,
        SSL_CTRL_SET_TLSEXT_HOSTNAME,
        TLSEXT_NAMETYPE_host_name,
        UnsafeMutableRawPointer(mutating: $0)
      )
    }
  }

  private func configureServer() {
    // A unique session ID context prevents resumption, so the peer's certificate is verified on
    // every connection.
    let contextID = SystemRandom.next()
    // SAFETY: the call copies eight bytes.
    unsafe withUnsafeBytes(of: contextID) { bytes in
      _ = unsafe library.SSL_set_session_id_context(
        session,
        bytes.assumingMemoryBound(to: UInt8.self).baseAddress,
        UInt32(bytes.count)
      )
    }
    library.SSL_set_accept_state(session)
  }

  // MARK: Receiving

  /// Decrypts received data in place, writing the plaintext to the start of the buffer.
  ///
  /// This decrypts every complete record, because data left inside OpenSSL wouldn't trigger a
  /// readiness event.
  ///
  /// - Parameters:
  ///   - buffer: The buffer that contains the ciphertext and receives the plaintext.
  ///   - start: The offset of the ciphertext, which must be at least `headroom`.
  ///   - count: The length of the ciphertext.
  /// - Returns: The length of the plaintext, and any error that occurred after decrypting it.
  package func decrypt(
    _ buffer: inout [UInt8],
    from start: Int,
    count: Int
  ) -> (count: Int, failure: SystemError?) {
    precondition(start >= Self.headroom, "not enough headroom before the ciphertext")
    if receivedByteCount == 0, host != nil, buffer[start] != SSL3_RT_HANDSHAKE,
      buffer[start] != SSL3_RT_ALERT
    {
      return (0, Self.plaintextPeerError("peer is not using TLS"))
    }
    bufferSize = max(bufferSize, min(count, Self.maxChunkSize))
    // SAFETY: all ranges are in bounds, and plaintext never overwrites unconsumed ciphertext.
    return unsafe buffer.withUnsafeMutableBytes { rawBuffer in
      var plaintextCount = 0
      var offset = start
      var controlRecordCount = 0
      do throws(SystemError) {
        while offset < start + count, !receivedCloseNotify {
          let limit =
            isEstablished ? Self.maxChunkSize : Self.maxHandshakeByteCount - receivedByteCount
          let chunkSize = min(limit, start + count - offset)
          let bytes = unsafe UnsafeRawBufferPointer(
            rebasing: rawBuffer[offset..<(offset + chunkSize)]
          )
          _ = unsafe library.BIO_write(input, bytes.baseAddress, Int32(chunkSize))
          offset += chunkSize
          receivedByteCount += chunkSize
          isBetweenRecords = false
          if !isEstablished { try performHandshake() }
          if isEstablished {
            try unsafe read(
              into: UnsafeMutableRawBufferPointer(rebasing: rawBuffer[..<offset]),
              &plaintextCount,
              &controlRecordCount
            )
          }
        }
        return (plaintextCount, nil)
      } catch {
        return (plaintextCount, error)
      }
    }
  }

  /// Reads all available plaintext into the buffer at offset `count`, advancing `count`.
  ///
  /// Bytes read before an error remain valid.
  private func read(
    into rawBuffer: UnsafeMutableRawBufferPointer,
    _ count: inout Int,
    _ controlRecordCount: inout Int
  ) throws(SystemError) {
    while true {
      // The error queue is per thread, so clear any errors left by other connections.
      library.ERR_clear_error()
      let remaining = unsafe UnsafeMutableRawBufferPointer(rebasing: rawBuffer[count...])
      let result = unsafe library.SSL_read(session, remaining.baseAddress, Int32(remaining.count))
      guard result <= 0 else {
        count += Int(result)
        isBetweenRecords = !hasPendingBytes(input)
        continue
      }
      switch library.SSL_get_error(session, result) {
      case SSL_ERROR_WANT_READ:
        guard !isBetweenRecords, hasPendingBytes(input) else { return }
        controlRecordCount += 1
        guard controlRecordCount > Self.maxControlRecords else { continue }
        throw SystemError("TLS", message: "peer sent too many records without data")
      case SSL_ERROR_ZERO_RETURN:
        receivedCloseNotify = true
        return
      default: throw failure()
      }
    }
  }

  /// Advances the handshake as far as the received data allows.
  package func performHandshake() throws(SystemError) {
    guard !isEstablished else { return }
    library.ERR_clear_error()
    let result = library.SSL_do_handshake(session)
    guard rejection == nil else { throw failure() }
    if result == 1 {
      isEstablished = true
      isBetweenRecords = !hasPendingBytes(input)
    } else if library.SSL_get_error(session, result) != SSL_ERROR_WANT_READ {
      throw failure()
    } else if receivedByteCount >= Self.maxHandshakeByteCount {
      throw SystemError("TLS", message: "handshake exceeds \(Self.maxHandshakeByteCount) bytes")
    }
  }

  /// Returns an error if the server disconnected during the handshake, or `nil` for a normal close.
  func endOfStreamError() -> SystemError? {
    guard !isEstablished, host != nil else { return nil }
    guard receivedByteCount > 0 else {
      return Self.plaintextPeerError("peer closed the connection and may not be using TLS")
    }
    return SystemError("TLS", message: "peer closed the connection during the handshake")
  }

  private static func plaintextPeerError(_ reason: String) -> SystemError {
    SystemError(
      "TLS",
      message: "\(reason); enable TLS on the peer, or remove the local --tls options",
      errno: EPROTONOSUPPORT
    )
  }

  // MARK: Sending

  /// Encrypts `count` bytes starting at `offset` and appends the ciphertext to `output`.
  package func encrypt(
    _ bytes: [UInt8],
    from offset: Int,
    count: Int,
    into output: inout [UInt8]
  ) throws(SystemError) {
    for start in stride(from: offset, to: offset + count, by: Self.maxChunkSize) {
      let chunkSize = min(Self.maxChunkSize, offset + count - start)
      library.ERR_clear_error()
      // SAFETY: the range is within the array's bounds.
      let result = unsafe bytes.withUnsafeBytes { rawBuffer in
        let chunk = unsafe UnsafeRawBufferPointer(rebasing: rawBuffer[start..<(start + chunkSize)])
        return unsafe library.SSL_write(session, chunk.baseAddress, Int32(chunkSize))
      }
      guard result == Int32(chunkSize) else { throw failure() }
      drainOutput(into: &output)
    }
  }

  /// Moves all pending ciphertext to the end of `output`.
  package func drainOutput(into output: inout [UInt8]) {
    // SAFETY: no pointer escapes, and `BIO_read` initializes the buffer before it's copied.
    let count = library.BIO_ctrl(self.output, BIO_CTRL_PENDING, 0, nil)
    guard count > 0 else { return }
    bufferSize = max(bufferSize, count)
    unsafe withUnsafeTemporaryAllocation(of: UInt8.self, capacity: count) { rawBuffer in
      _ = unsafe library.BIO_read(self.output, rawBuffer.baseAddress, Int32(count))
      unsafe output.append(contentsOf: UnsafeBufferPointer(rawBuffer))
    }
  }

  /// Queues a `close_notify` alert.
  package func shutDown() {
    guard isEstablished else { return }
    library.ERR_clear_error()
    _ = library.SSL_shutdown(session)
  }

  // MARK: Peer identity

  /// Returns the peer's verified identity.
  package func peer() -> TLSPeer {
    guard let certificate = peerCertificate else {
      return TLSPeer(certificate: nil, hasMemberCertificate: false)
    }
    let hasMemberCertificate =
      Int(library.SSL_version(session)) >= TLS1_3_VERSION
      && library.verify(
        certificate,
        library.SSL_get_peer_cert_chain(session),
        against: context.memberTrustStore,
        for: .server
      ) == 0
    return TLSPeer(
      certificate: TLSCertificate(certificate, library),
      hasMemberCertificate: hasMemberCertificate
    )
  }

  /// The peer's leaf certificate, which is available even if verification failed.
  private var peerCertificate: TLSObject? {
    let chain = library.SSL_get0_verified_chain(session)
    guard chain != 0, library.OPENSSL_sk_num(chain) > 0 else { return nil }
    return library.OPENSSL_sk_value(chain, 0)
  }

  private func failure() -> SystemError {
    let code = Int32(truncatingIfNeeded: library.ERR_peek_error() & ERR_REASON_MASK)
    let reason = library.takeErrorReason()
    let verifyResult = Int32(library.SSL_get_verify_result(session))
    let errorMessage =
      if let rejection {
        rejection.description
      } else if verifyResult != 0 {
        library.errorMessage(
          for: verifyResult,
          on: peerCertificate.map { TLSCertificate($0, library) },
          for: host == nil ? .client : .server,
          at: host
        )
      } else {
        message(for: code) ?? "protocol error: \(reason)"
      }
    return SystemError("TLS", message: errorMessage)
  }

  /// Returns an actionable message for a common OpenSSL reason code, or `nil` for other codes.
  private func message(for code: Int32) -> String? {
    switch code {
    case SSL_R_SSLV3_ALERT_BAD_CERTIFICATE, SSL_R_SSLV3_ALERT_UNSUPPORTED_CERTIFICATE,
      SSL_R_SSLV3_ALERT_CERTIFICATE_UNKNOWN:
      "peer rejected the local certificate; see the peer's log for details"
    case SSL_R_SSLV3_ALERT_CERTIFICATE_EXPIRED: "peer rejected the local certificate as expired"
    case SSL_R_TLSV1_ALERT_UNKNOWN_CA:
      "peer does not trust the CA that signed the local certificate"
    case SSL_R_TLSV1_ALERT_DECODE_ERROR:
      "peer rejected the handshake or the local certificate; see the peer's log"
    case SSL_R_TLSV13_ALERT_CERTIFICATE_REQUIRED:
      "peer requires a client certificate; pass --tls-certificate and --tls-key"
    case SSL_R_TLSV1_ALERT_PROTOCOL_VERSION, SSL_R_UNSUPPORTED_PROTOCOL:
      "peer does not support TLS \(host == nil ? "1.2 or " : "")1.3"
    case SSL_R_NO_SHARED_CIPHER:
      "no shared cipher; TLS 1.2 requires ECDHE with AES-GCM or ChaCha20-Poly1305"
    default: nil
    }
  }
}
