import RoostBase
import RoostCodec
import RoostReplica
import RoostStore
import RoostWire

/// Client authentication and authorization.
///
/// The server attaches a credential to each request. The replicated state maps that credential to a
/// user and a set of permissions.
extension Server {
  static let missingCertificateMessage = """
    peer sent no certificate, which is required with --tls-clients require and \
    while authentication is off
    """

  /// Whether TLS clients currently need a certificate for everything but health probes.
  var requiresClientCertificate: Bool {
    settings.requiresClientCertificate
      || settings.rejectsAnonymousClients && !replica.state.isAuthEnabled
  }

  /// Returns whether a TLS client currently needs a certificate and didn't present one.
  func isMissingCertificate(_ id: ConnectionID) -> Bool {
    connections[id].isEncrypted && requiresClientCertificate && connections[id].certificate == nil
  }

  /// Returns the request's own credential, falling back to the connection's.
  func credential(of request: CodecRequest, on id: ConnectionID) -> Credential {
    request.credential ?? connections[id].gate.credential
  }

  /// Returns an error if the client exposed a token, isn't authenticated, or exceeded its rate
  /// limit, or `nil` otherwise.
  mutating func accessError(
    of request: CodecRequest,
    _ body: borrowing Span<UInt8>,
    _ client: ClientTicket,
    on id: ConnectionID
  ) -> Failure? {
    // Health probes run as the owner. The codec should have rejected every other request.
    if isMissingCertificate(id), request.credential != .owner {
      return Failure(.notAuthenticated)
    }
    // An eavesdropper could use a plaintext token to impersonate the user.
    let hasToken = request.credential.map { $0 != .owner } ?? false
    if hasToken, !connections[id].isPrivate { connections[id].gate.sentTokenInPlaintext = true }
    guard !connections[id].gate.sentTokenInPlaintext else { return .tokenExposed }
    // A codec should have used the gate already. This keeps one that didn't away from the replica.
    if request.isTranslated, context.gate.isValid?(client.credential) == false,
      !Self.isPublic(request, body)
    {
      recordRejection(
        action: "request.send",
        code: .notAuthenticated,
        credential: client.credential,
        on: id
      )
      return Failure(.notAuthenticated)
    }
    return exceedsRateLimit(request, body, client) ? Failure(.rateLimited) : nil
  }

  /// Sets the token used for subsequent requests on the connection.
  mutating func setToken(_ token: borrowing Span<UInt8>, on id: ConnectionID) throws(WireError) {
    guard (1...CommandLimits.labelByteCount).contains(token.count) else { throw .invalid("token") }
    connections[id].gate.credential = Credential(token: token)
    if !connections[id].isPrivate { connections[id].gate.sentTokenInPlaintext = true }
  }

  /// Replies with an error and returns `true` if the client lacks the given permission.
  ///
  /// Use this for operations that bypass the log.
  mutating func rejectIfDenied(_ access: Access, to client: ClientTicket) -> Bool {
    guard let failure = authorizationError(of: access, by: client.credential) else { return false }
    sendReply(failure.encoded().span, to: client)
    return true
  }

  private func authorizationError(of access: Access, by credential: Credential) -> Failure? {
    if let failure = replica.state.authorizationError(of: access, by: credential) { return failure }
    // The replica authorizes a backup again when it copies the state, which may be more recent.
    if case .backup = access { return nil }
    return replica.stalePermissionsError(for: credential, isStatus: true)
  }
}
