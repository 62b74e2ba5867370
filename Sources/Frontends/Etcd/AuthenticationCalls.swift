import RoostBase
import RoostCodec
import RoostWire

/// Users, as far as etcd's clients deal with them: they show a name and a password, and send what they get with each call.
///
/// The password is a token of Roost, and what they get is the same token.
struct AuthenticateCall: EtcdCall {
  private var name: [UInt8] = []
  private var token: [UInt8] = []

  mutating func take(
    message: borrowing Span<UInt8>,
    _ turn: inout EtcdTurn
  ) throws(EtcdFailure) {
    (name, token) = try EtcdFailure.reading(message) { (input) throws(WireError) in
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
    turn.ask(.me)
  }

  func take(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ turn: inout EtcdTurn
  ) throws(EtcdFailure) {
    guard case .inspection(.users(let areChecked, let users)) = try Reply(reply) else {
      throw .unexpectedReply
    }
    guard let user = users.first else { throw areChecked ? .wrongToken : .noAuthentication }
    guard name.isEmpty || name == user.name else { throw .wrongToken }
    let header = turn.header()
    turn.answer { output in
      header.encode(into: &output)
      output.append(field: 2, token)
    }
  }
}

extension ClusterCalls {
  /// Whether rights are checked.
  static let authentication = OneQuestion { (_, turn) throws(EtcdFailure) in
    turn.ask(.me)
  } answer: { (reply, turn) throws(EtcdFailure) in
    guard case .inspection(.users(let areChecked, _)) = try Reply(reply) else {
      throw .unexpectedReply
    }
    let header = turn.header()
    turn.answer { output in
      header.encode(into: &output)
      output.append(field: 2, areChecked)
    }
  }
}
