import RoostLibc

/// Who is at the other end of an encrypted connection.
package struct TLSPeer: Equatable, Sendable {
  /// nil: it has shown none.
  package let certificate: TLSCertificate?
  /// Whether its certificate comes from those who sign members', and may serve as a server's.
  package let mayBeMember: Bool
}

/// TLS on one connection: bytes in, bytes out, no socket.
///
/// Encrypted bytes go in by ``open(_:from:count:)`` and come out by ``drainOutput(into:)``.
package final class TLSSession {
  /// How much plain text may come out beyond the encrypted bytes that are put in: the rest of a record that came before.
  package static let slack = 32 << 10
  /// The longest piece that is handled at once, so that OpenSSL keeps no long buffers.
  private static let pieceByteCount = 16 << 10

  private enum Code {
    static let wantsToRead: Int32 = 2
    static let hasEnded: Int32 = 6
    static let serverName: Int32 = 55
    static let waitingByteCount: Int32 = 10
    /// `*` stands for a whole label, and the common name is no host's.
    static let hostRules: UInt32 = 0x4 | 0x20
    static let alert: UInt8 = 21
    static let handshake: UInt8 = 22
  }

  private let context: TLSContext
  private let session: TLSObject
  private let input: TLSObject
  private let output: TLSObject
  /// The host that was dialled.
  private let host: String?
  private var hasReceivedData = false
  /// Whether both sides have agreed.
  package private(set) var isOpen = false
  /// Whether the other side has said that nothing more comes.
  package private(set) var hasEnded = false

  private var library: TLSLibrary { context.library }

  /// Begins a session; who dials names the host, which the other side's certificate must be valid for.
  package init(_ context: TLSContext, to host: String? = nil) throws(SystemError) {
    precondition(
      (host != nil) == (context.side == .dialing),
      "who dials, and nobody else, names a host"
    )
    let library = context.library
    library.ERR_clear_error()
    self.context = context
    self.host = host
    session = library.SSL_new(context.context)
    input = library.BIO_new(library.BIO_s_mem())
    output = library.BIO_new(library.BIO_s_mem())
    guard session != 0, input != 0, output != 0 else { throw SystemError("TLS", errno: ENOMEM) }
    // From here on the session owns both buffers.
    library.SSL_set_bio(session, input, output)
    if let host { try expect(host) } else { accept() }
  }

  deinit { library.SSL_free(session) }

  /// Takes the other side for a server at `host` alone.
  private func expect(_ host: String) throws(SystemError) {
    library.SSL_set_connect_state(session)
    let rules = library.SSL_get0_param(session)
    // SAFETY: strings are copied by the calls.
    library.X509_VERIFY_PARAM_set_hostflags(rules, Code.hostRules)
    if unsafe library.X509_VERIFY_PARAM_set1_ip_asc(rules, host) == 1 { return }
    // Without a name any certificate would do.
    guard !host.isEmpty, unsafe library.X509_VERIFY_PARAM_set1_host(rules, host, 0) == 1 else {
      throw SystemError("TLS", because: "'\(host)' is no host that a certificate could name")
    }
    _ = unsafe host.withCString {
      unsafe library.SSL_ctrl(session, Code.serverName, 0, UnsafeMutableRawPointer(mutating: $0))
    }
  }

  private func accept() {
    // No session is resumed, since none has the number of another: who the other side is comes from its certificate each time.
    let number = SystemRandom.next()
    // SAFETY: the call copies eight bytes.
    unsafe withUnsafeBytes(of: number) { bytes in
      _ = unsafe library.SSL_set_session_id_context(
        session,
        bytes.assumingMemoryBound(to: UInt8.self).baseAddress,
        UInt32(bytes.count)
      )
    }
    library.SSL_set_accept_state(session)
  }

  // MARK: Bytes that come

  /// Takes encrypted bytes from the place `start` of a buffer on, and puts what they say at its front.
  ///
  /// Everything that is whole comes out at once, so nothing waits inside OpenSSL, where no poll could see it.
  ///
  /// - Returns: How many plain bytes there are, and why nothing can follow them.
  package func open(
    _ buffer: inout [UInt8],
    from start: Int,
    count: Int
  ) -> (count: Int, failure: SystemError?) {
    precondition(start >= Self.slack, "there is room for the rest of an earlier record")
    if !hasReceivedData, host != nil, buffer[start] != Code.handshake, buffer[start] != Code.alert {
      return (0, Self.noTLS("it does not speak TLS"))
    }
    hasReceivedData = true
    // SAFETY: all places lie in the buffer; plain text never reaches the encrypted bytes that were not put in.
    return unsafe buffer.withUnsafeMutableBytes { space in
      var (plainCount, place) = (0, start)
      do throws(SystemError) {
        while place < start + count, !hasEnded {
          let piece = min(Self.pieceByteCount, start + count - place)
          let bytes = unsafe UnsafeRawBufferPointer(rebasing: space[place..<(place + piece)])
          _ = unsafe library.BIO_write(input, bytes.baseAddress, Int32(piece))
          place += piece
          if !isOpen { try performHandshake() }
          if isOpen {
            try unsafe read(
              into: UnsafeMutableRawBufferPointer(rebasing: space[..<place]),
              &plainCount
            )
          }
        }
        return (plainCount, nil)
      } catch {
        return (plainCount, error)
      }
    }
  }

  /// Appends what is whole behind the first `count` bytes of `space`; they stay, also if what follows them fails.
  private func read(
    into space: UnsafeMutableRawBufferPointer,
    _ count: inout Int
  ) throws(SystemError) {
    while true {
      // What another connection of this thread has left there would be taken for this one's.
      library.ERR_clear_error()
      let rest = unsafe UnsafeMutableRawBufferPointer(rebasing: space[count...])
      let result = unsafe library.SSL_read(session, rest.baseAddress, Int32(rest.count))
      guard result <= 0 else {
        count += Int(result)
        continue
      }
      switch library.SSL_get_error(session, result) {
      case Code.wantsToRead: return
      case Code.hasEnded:
        hasEnded = true
        return
      default: throw failure()
      }
    }
  }

  /// Goes on with the handshake as far as the bytes permit that have come.
  package func performHandshake() throws(SystemError) {
    guard !isOpen else { return }
    library.ERR_clear_error()
    let result = library.SSL_do_handshake(session)
    if result == 1 {
      isOpen = true
    } else if library.SSL_get_error(session, result) != Code.wantsToRead {
      throw failure()
    }
  }

  /// Why a connection that has ended before both sides agreed came to nothing; nil: the other side has just gone.
  func failureAtEnd() -> SystemError? {
    guard !isOpen, host != nil else { return nil }
    guard hasReceivedData else {
      return Self.noTLS("it ended the connection instead of speaking TLS")
    }
    return SystemError("TLS", because: "it ended the connection before TLS was agreed on")
  }

  private static func noTLS(_ what: String) -> SystemError {
    SystemError(
      "TLS",
      because: "\(what): give it a certificate, or leave the --tls options out on this side",
      errno: EPROTONOSUPPORT
    )
  }

  // MARK: Bytes that go

  /// Encrypts so many bytes from `offset` on, and appends what is to be sent.
  package func seal(
    _ bytes: [UInt8],
    from offset: Int,
    count: Int,
    into output: inout [UInt8]
  ) throws(SystemError) {
    for start in stride(from: offset, to: offset + count, by: Self.pieceByteCount) {
      let piece = min(Self.pieceByteCount, offset + count - start)
      library.ERR_clear_error()
      // SAFETY: the range lies within the array.
      let result = unsafe bytes.withUnsafeBytes { space in
        let part = unsafe UnsafeRawBufferPointer(rebasing: space[start..<(start + piece)])
        return unsafe library.SSL_write(session, part.baseAddress, Int32(piece))
      }
      guard result == Int32(piece) else { throw failure() }
      drainOutput(into: &output)
    }
  }

  /// Appends everything that is to be sent.
  package func drainOutput(into output: inout [UInt8]) {
    // SAFETY: none of the calls keeps a pointer, and the last fills the space, which is copied.
    let count = library.BIO_ctrl(self.output, Code.waitingByteCount, 0, nil)
    guard count > 0 else { return }
    unsafe withUnsafeTemporaryAllocation(of: UInt8.self, capacity: count) { space in
      _ = unsafe library.BIO_read(self.output, space.baseAddress, Int32(count))
      unsafe output.append(contentsOf: UnsafeBufferPointer(space))
    }
  }

  /// Says that nothing more comes from this side.
  package func end() {
    guard isOpen else { return }
    library.ERR_clear_error()
    _ = library.SSL_shutdown(session)
  }

  // MARK: The other side

  /// Who the other side is; it has been checked.
  package func peer() -> TLSPeer {
    guard let certificate = peerCertificate else {
      return TLSPeer(certificate: nil, mayBeMember: false)
    }
    let mayBeMember =
      library.verify(
        certificate,
        library.SSL_get_peer_cert_chain(session),
        against: context.members,
        for: .server
      ) == 0
    return TLSPeer(
      certificate: TLSCertificate(certificate, library),
      mayBeMember: mayBeMember
    )
  }

  /// OpenSSL keeps what it has checked, also if it refuses it.
  private var peerCertificate: TLSObject? {
    let chain = library.SSL_get0_verified_chain(session)
    guard chain != 0, library.OPENSSL_sk_num(chain) > 0 else { return nil }
    return library.OPENSSL_sk_value(chain, 0)
  }

  private func failure() -> SystemError {
    let code = Int32(truncatingIfNeeded: library.ERR_peek_error() & 0x7F_FFFF)
    let reason = library.takeReason()
    let problem = Int32(library.SSL_get_verify_result(session))
    let errorMessage =
      if problem != 0 {
        library.errorMessage(
          for: problem,
          on: peerCertificate.map { TLSCertificate($0, library) },
          for: host == nil ? .client : .server,
          at: host
        )
      } else {
        Self.errorMessage(for: code) ?? "TLS fails: \(reason)"
      }
    return SystemError("TLS", because: errorMessage)
  }

  /// What the other side has objected to, or this one, where people can do something about it.
  private static func errorMessage(for code: Int32) -> String? {
    switch code {
    // 1000 and the number of an alert: what the other side says.
    case 1042, 1043, 1046: "it refuses this side's certificate, and its log says why"
    case 1045: "it says that this side's certificate has expired"
    case 1048: "it does not know who has signed this side's certificate"
    case 1116: "it wants a certificate: say --tls-certificate and --tls-key"
    case 1070, 258: "it does not speak TLS 1.3"
    case 199: "it has shown no certificate, and --tls-clients require asks for one"
    default: nil
    }
  }
}
