import RoostBase
import RoostCodec
import RoostWire

/// Users, as far as etcd's clients deal with them: they show a name and a password, and send what they get with each call.
///
/// The password is a token of Roost, and what they get is the same token.
struct AuthenticateCall: EtcdCall {
  private var name: [UInt8] = []
  private var token: [UInt8] = []

  mutating func handle(
    message: borrowing Span<UInt8>,
    _ turn: inout EtcdTurn
  ) throws(EtcdError) {
    (name, token) = try EtcdError.reading(message) { (input) throws(WireError) in
      var texts: (name: [UInt8], token: [UInt8]) = ([], [])
      while let (number, wire) = try input.readField() {
        switch number {
        case 1: texts.name = try input.readFieldBytes(wire)
        case 2: texts.token = try input.readFieldBytes(wire)
        default: try input.skip(wire)
        }
      }
      return texts
    }
    turn.output.credential = Credential(token: token.span)
    turn.submit(.me)
  }

  func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ turn: inout EtcdTurn
  ) throws(EtcdError) {
    guard case .inspection(.users(let areChecked, let users)) = try Reply(reply) else {
      throw .unexpectedReply
    }
    guard let user = users.first else {
      throw areChecked ? .authenticationFailed : .authenticationNotEnabled
    }
    guard name.isEmpty || name == user.name else { throw .authenticationFailed }
    let header = turn.header()
    turn.respond { output in
      header.encode(into: &output)
      output.append(field: 2, token)
    }
  }
}

extension ClusterCalls {
  /// Whether rights are checked.
  static let authentication = UnaryCall { (_, turn) throws(EtcdError) in
    turn.submit(.me)
  } answer: { (reply, turn) throws(EtcdError) in
    guard case .inspection(.users(let areChecked, _)) = try Reply(reply) else {
      throw .unexpectedReply
    }
    let header = turn.header()
    turn.respond { output in
      header.encode(into: &output)
      output.append(field: 2, areChecked)
    }
  }
}
