package import RoostWire

/// Decides whether a connection's request may proceed past its header.
///
/// The server prepares the gate before each call to a codec. The codec calls
/// ``authenticate(_:)`` as soon as it knows a request's credential, before it buffers the body or
/// does any other work. Until a connection passes the gate, the server buffers only a few KB
/// for it and closes it after a timeout. The server also rejects every
/// unauthenticated native request that isn't public, whether or not the codec asked.
package struct AuthenticationGate: Sendable {
  package enum Decision: Equatable, Sendable {
    case accepted
    /// The codec must send the error and discard the rest of the request without buffering it.
    case rejected(Failure)
    /// The credential is unknown, but it may be a password, or this node's copy of the user table
    /// may be out of date. Or it is valid, but the server has yet to check the client against its
    /// user's connection quota.
    ///
    /// The codec must stop parsing, keep the request's header, and ask again when the server calls
    /// ``ConnectionCodec/resume(context:outbox:into:)``.
    case pending
  }

  /// A user name with a secret, which is either a token or the user's password.
  package final class Login: Sendable {
    package let name: [UInt8]
    package let secret: [UInt8]
    /// A fast hash of both, which must never leave the node's memory.
    package let fingerprint: Credential

    package init(name: [UInt8], secret: [UInt8]) {
      self.name = name
      self.secret = secret
      let joined = Array("\(name.count):".utf8) + name + secret
      fingerprint = Credential(token: joined.span)
    }
  }

  /// The gate's state for one connection.
  package struct ConnectionState: Sendable {
    /// The credential from the client's certificate, login frame, or local socket.
    package var credential = Credential.none
    /// Whether the connection is encrypted or local, so that it can carry a token.
    package var isPrivate = true
    /// Whether the client has sent a token over an unencrypted network connection.
    package var sentTokenInPlaintext = false
    /// The last token presented while auth was disabled, which keeps the client's streams open if
    /// auth is enabled later.
    package var uncheckedToken: Credential?
    /// The error for unknown credentials, or `nil` if input has arrived since the server last
    /// confirmed that its user table is current.
    package var rejection: Failure?
    /// Whether a decision is waiting for that confirmation.
    package var isPending = false
    /// The login whose secret the server must check as a password before it ends the wait.
    package fileprivate(set) var uncheckedLogin: Login?
    /// The last login that the server checked, with its token if the password was right.
    fileprivate var checkedLogin: (fingerprint: Credential, token: [UInt8]?)?

    package init() {}

    /// Ends the wait for a pending decision.
    ///
    /// `passwordToken` is the token derived from the password in ``uncheckedLogin``, or `nil` if
    /// the password is wrong or there was no login to check.
    package mutating func endWait(passwordToken: [UInt8]? = nil) {
      isPending = false
      if let login = uncheckedLogin.take() { checkedLogin = (login.fingerprint, passwordToken) }
    }
  }

  /// The size above which a request must pass the gate before the rest of it is buffered.
  package static let maxUnauthenticatedBytes = 8 << 10

  /// Returns whether a credential belongs to a user.
  ///
  /// This is `nil` if auth is disabled.
  package var isValid: (@Sendable (Credential) -> Bool)?
  package var connection = ConnectionState()
  /// Whether the node requires a client certificate and this TLS client didn't present one.
  ///
  /// Such a client may only probe the node's health, whatever token it has.
  package var isMissingCertificate = false
  /// Whether the client must pass its user's connection quota before a request may run.
  package var needsAdmission = false
  /// The credentials found valid during the current call, in order, without direct repeats.
  package var acceptedCredentials: [Credential] = []
  /// The credentials rejected during the current call, which the server records.
  package var rejectedCredentials: [Credential] = []
  /// Whether the codec served a health check, a version check, or a static file during the current
  /// call, which restarts an unauthenticated connection's timeout.
  package var didServePublicRequest = false

  package init() {}

  /// Checks a request's credential, or the connection's if `token` is `nil`.
  package mutating func authenticate(_ token: Credential?) -> Decision {
    if token != nil, !connection.isPrivate { connection.sentTokenInPlaintext = true }
    let credential = token ?? connection.credential
    guard !connection.sentTokenInPlaintext else { return reject(credential, .tokenExposed) }
    guard let isValid else {
      if token != nil { connection.uncheckedToken = token }
      return .accepted
    }
    if isValid(credential) {
      if acceptedCredentials.last != credential { acceptedCredentials.append(credential) }
      return needsAdmission ? .pending : .accepted
    }
    if let failure = connection.rejection { return reject(credential, failure) }
    connection.isPending = true
    return .pending
  }

  /// Checks a login, and returns the token with which the client continues if it is accepted.
  ///
  /// The caller must check that the token belongs to the named user.
  package mutating func authenticate(login: Login) -> (decision: Decision, token: [UInt8]) {
    let secret = login.secret
    let credential = Credential(token: secret.span)
    guard let isValid, connection.isPrivate, !isValid(credential),
      secret.count <= PasswordSalt.maxPasswordByteCount
    else { return (authenticate(credential), secret) }
    if let (fingerprint, token) = connection.checkedLogin, fingerprint == login.fingerprint {
      guard let token else {
        connection.checkedLogin = nil
        return (reject(credential, connection.rejection ?? Failure(.notAuthenticated)), [])
      }
      let derived = Credential(token: token.span)
      if isValid(derived) { return (authenticate(derived), token) }
    }
    connection.uncheckedLogin = connection.uncheckedLogin ?? login
    connection.isPending = true
    return (.pending, [])
  }

  private mutating func reject(_ credential: Credential, _ failure: Failure) -> Decision {
    if failure.code == .notAuthenticated { rejectedCredentials.append(credential) }
    return .rejected(failure)
  }
}

extension Failure {
  /// The error for a client that sent its token where an eavesdropper could read it.
  package static let tokenExposed = Failure(
    .notAuthenticated,
    bytes: Array(
      "tokens require TLS, a Unix socket, or loopback; revoke this token because it was exposed"
        .utf8
    )
  )
}
