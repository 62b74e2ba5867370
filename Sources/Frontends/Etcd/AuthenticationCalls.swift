import RoostBase
import RoostCodec
import RoostWire

/// Implements `Authenticate`, which exchanges a user name and password for an auth token.
///
/// The password is the user's password or one of its tokens. The response has the token that the
/// password derives, or that same token, and the client attaches it to later calls.
struct AuthenticateCall: EtcdCall {
  private var login = AuthenticationGate.Login(name: [], secret: [])
  /// The token that the gate accepted, or `nil` if it hasn't accepted one.
  private var token: [UInt8]?
  private var hasAwaitedLeader = false

  var retainedByteCount: Int { login.name.count + login.secret.count }

  mutating func handle(
    message: borrowing Span<UInt8>,
    _ scope: inout EtcdScope
  ) throws(EtcdError) {
    let fields = try ProtobufFields(message)
    login = AuthenticationGate.Login(name: fields.bytes[1], secret: fields.bytes[2])
    scope.context.budget.charge(bytes: 16 * message.count)
    try resume(&scope)
  }

  mutating func resume(_ scope: inout EtcdScope) throws(EtcdError) {
    // While auth seems to be off, only confirm that, without presenting the secret.
    scope.output.credential = nil
    guard scope.context.gate.isValid != nil else { return scope.submit(.currentUser) }
    let (decision, accepted) = scope.authenticate(login)
    switch decision {
    case .pending: break
    case .rejected(let failure) where failure.code != .notAuthenticated && !hasAwaitedLeader:
      // The gate couldn't confirm its user table. Unlike its read, this one outlasts an election.
      hasAwaitedLeader = true
      scope.submit(.currentUser)
    case .rejected(let failure):
      throw failure.code == .notAuthenticated ? .authenticationFailed : EtcdError(failure)
    case .accepted:
      token = accepted
      scope.output.credential = Credential(token: accepted.span)
      scope.submit(.currentUser)
    }
  }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ scope: inout EtcdScope
  ) throws(EtcdError) {
    guard case .inspection(.users(let isAuthEnabled, let users)) = try Reply(reply) else {
      throw .unexpectedReply
    }
    guard isAuthEnabled else { throw .authenticationNotEnabled }
    guard let token else { return try resume(&scope) }
    guard let user = users.first else { throw .authenticationFailed }
    guard login.name.isEmpty || login.name == user.name else {
      scope.context.gate.rejectedCredentials.append(Credential(token: token.span))
      throw .authenticationFailed
    }
    scope.respondWithHeader { $0.append(field: 2, token) }
  }
}

extension ClusterCalls {
  /// Implements `AuthStatus`, which reports whether authentication is enabled.
  static let authStatus = UnaryCall { (_, scope) throws(EtcdError) in
    scope.submit(.currentUser)
  } onReply: { (reply, scope) throws(EtcdError) in
    guard case .inspection(.users(let isAuthEnabled, _)) = try Reply(reply) else {
      throw .unexpectedReply
    }
    scope.respondWithHeader { $0.append(field: 2, isAuthEnabled) }
  }
}
