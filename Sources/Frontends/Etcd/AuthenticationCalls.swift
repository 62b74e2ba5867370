import RoostBase
import RoostCodec
import RoostWire

/// Implements `Authenticate`, which exchanges a user name and password for an auth token.
///
/// The password is a Roost token. The response returns that same token, and the client attaches it
/// to later calls.
struct AuthenticateCall: EtcdCall {
  private var name: [UInt8] = []
  private var token: [UInt8] = []

  mutating func handle(
    message: borrowing Span<UInt8>,
    _ turn: inout EtcdTurn
  ) throws(EtcdError) {
    (name, token) = try EtcdError.decoding(message) { (input) throws(WireError) in
      var fields: (name: [UInt8], token: [UInt8]) = ([], [])
      while let (fieldNumber, wireType) = try input.readTag() {
        switch fieldNumber {
        case 1: fields.name = try input.readFieldBytes(wireType)
        case 2: fields.token = try input.readFieldBytes(wireType)
        default: try input.skip(wireType)
        }
      }
      return fields
    }
    let credential = Credential(token: token.span)
    switch turn.authenticate(credential) {
    case .pending: break
    case .rejected(let failure):
      throw failure.code == .notAuthenticated ? .authenticationFailed : EtcdError(failure)
    case .accepted:
      turn.output.credential = credential
      turn.submit(.currentUser)
    }
  }

  func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ turn: inout EtcdTurn
  ) throws(EtcdError) {
    guard case .inspection(.users(let isAuthEnabled, let users)) = try Reply(reply) else {
      throw .unexpectedReply
    }
    guard let user = users.first else {
      throw isAuthEnabled ? .authenticationFailed : .authenticationNotEnabled
    }
    guard name.isEmpty || name == user.name else {
      turn.context.gate.rejectedCredentials.append(Credential(token: token.span))
      throw .authenticationFailed
    }
    let header = turn.header()
    turn.respond { output in
      header.encode(into: &output)
      output.append(field: 2, token)
    }
  }
}

extension ClusterCalls {
  /// Implements `AuthStatus`, which reports whether authentication is enabled.
  static let authStatus = UnaryCall { (_, turn) throws(EtcdError) in
    turn.submit(.currentUser)
  } onReply: { (reply, turn) throws(EtcdError) in
    guard case .inspection(.users(let isAuthEnabled, _)) = try Reply(reply) else {
      throw .unexpectedReply
    }
    let header = turn.header()
    turn.respond { output in
      header.encode(into: &output)
      output.append(field: 2, isAuthEnabled)
    }
  }
}
