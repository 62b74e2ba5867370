import RoostBase
import RoostCodec
import RoostReplica
import RoostStore
import RoostWire

/// Who asks: what a connection has shown goes with all that comes over it; the state says whose it is, and what he may.
extension Server {
  /// What goes with a request: what it has shown by itself, or else its connection.
  func credential(of request: CodecRequest, on id: ConnectionID) -> Credential {
    request.credential ?? connections[id].credential
  }

  /// Why a request is not taken from a client that has shown something, if so.
  mutating func admissionError(
    of request: CodecRequest,
    _ body: borrowing Span<UInt8>,
    _ client: ClientTicket,
    on id: ConnectionID
  ) -> Failure? {
    // Others could read the token on its way, and be that user from then on.
    let hasToken = request.credential.map { $0 != .owner } ?? false || request.kind == .authenticate
    if hasToken || connections[id].sentTokenInPlaintext, !connections[id].isPrivate {
      connections[id].sentTokenInPlaintext = true
      let text =
        "a token is taken over TLS, a unix socket or loopback alone, and counts as stolen now"
      return Failure(.notAuthenticated, bytes: Array(text.utf8))
    }
    return exceedsRateLimit(body, request.kind, client) ? Failure(.rateLimited) : nil
  }

  /// Takes a token that a client shows for all that comes after it.
  mutating func authenticate(
    _ token: borrowing Span<UInt8>,
    on id: ConnectionID,
    _ client: ClientTicket
  ) throws(WireError) {
    guard (1...CommandLimits.labelByteCount).contains(token.count) else { throw .invalid("token") }
    connections[id].credential = Credential(token: token)
    sendReply(Reply.done.encoded().span, to: client)
  }

  /// Why a client may not do what no command of the log does, if so; it is told.
  mutating func rejectIfDenied(_ access: Access, to client: ClientTicket) -> Bool {
    guard let failure = replica.state.authorizationError(of: access, by: client.credential) else {
      return false
    }
    sendReply(failure.encoded().span, to: client)
    return true
  }

  /// Tells a client how this node is; one that may not look learns no more than by the greeting.
  mutating func sendStatus(to client: ClientTicket) {
    guard let failure = replica.state.authorizationError(of: .monitor, by: client.credential) else {
      return sendReply(status().encoded().span, to: client)
    }
    // Clients of Roost ask so for a sign of life, and have to get one.
    guard client.correlationID == 0 else { return sendReply(failure.encoded().span, to: client) }
    var sign = NodeStatus()
    sign.node = settings.id
    sign.cluster = settings.cluster
    sign.leader = replica.leader
    sign.clusterTime = context.clusterTime
    sign.nanosecondsSinceContact = replica.nanosecondsSinceLeaderContact(now: now)
    sendReply(sign.encoded().span, to: client)
  }
}
