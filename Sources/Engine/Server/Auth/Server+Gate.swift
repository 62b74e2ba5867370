import RoostBase
import RoostCodec
import RoostReplica
import RoostStore
import RoostWire

/// The server's side of the ``AuthenticationGate``.
///
/// A credential that this node doesn't know may have been added a moment ago. The server therefore
/// pauses the connection and makes a linearizable read before it rejects a credential. The
/// connection also stays paused while the ``PasswordChecker`` has its login.
extension Server {
  /// The most that an unauthenticated connection may buffer, which is enough for an HTTP request
  /// head or an HTTP/2 frame.
  static let maxUnauthenticatedBufferBytes = 20 << 10
  /// The time for which a spare connection may stay open without logging in.
  private static let spareConnectionTimeout = Duration.seconds(3600)

  /// Gives the gate the current user table if it has changed or a token has expired.
  mutating func refreshGate() {
    guard userTableMonitor.checkForChange(in: replica.state) else { return }
    passwords.didChangeUsers()
    context.gate.isValid = replica.state.credentialValidator
  }

  /// Checks the credential of a native connection.
  mutating func passGate(on id: ConnectionID) -> AuthenticationGate.Decision {
    if context.gate.isValid == nil, !connections[id].gate.sentTokenInPlaintext { return .accepted }
    context.gate.connection = connections[id].gate
    // The caller handles the request only after `didUseGate` has admitted the client.
    context.gate.needsAdmission = false
    let decision = context.gate.authenticate(nil)
    didUseGate(on: id)
    return decision
  }

  /// Saves the gate's state for a connection and acts on its decisions.
  mutating func didUseGate(on id: ConnectionID) {
    let wasPending = connections[id].gate.isPending
    connections[id].gate = context.gate.connection
    if context.gate.didServePublicRequest {
      context.gate.didServePublicRequest = false
      didServePublicRequest(on: id)
    }
    while let credential = context.gate.rejectedCredentials.popLast() {
      let action = credential == .none ? "request.send" : "auth.login"
      recordRejection(action: action, code: .notAuthenticated, credential: credential, on: id)
    }
    while !context.gate.acceptedCredentials.isEmpty {
      let credential = context.gate.acceptedCredentials.removeFirst()
      switch connections[id].admission.credential {
      case credential?: break
      case nil:
        didAuthenticate(id, as: credential)
        if context.gate.needsAdmission, !connections[id].admission.isClosing {
          connections[id].flow.didWakeCodec()
        }
      // The client has switched credentials. Moving its charge is left to the next sweep of the
      // connections, because a client may switch with every request.
      default: handle(.didAdmit(connections[id].admission.account, credential), on: id)
      }
    }
    guard connections[id].gate.isPending, !wasPending else { return }
    let query = [ReadLevel.linearizable.rawValue] + Query.currentUser.encoded()
    let ticket = ClientTicket(
      connection: ConnectionID.authenticationCheck.token,
      correlationID: id.token
    )
    replica.handleQuery(query.span, from: ticket, now: now, into: &effects)
  }

  /// Lets a paused connection repeat its check, now that the user table is as current as possible.
  mutating func handleAuthenticationCheck(_ reply: borrowing Span<UInt8>, to ticket: ClientTicket) {
    let id = ConnectionID(token: ticket.correlationID)
    guard hasConnection(id) else { return }
    refreshGate()
    let failure = ErrorCode(in: reply) == nil ? nil : try? Failure(decodingAll: reply)
    connections[id].gate.rejection = failure ?? unknownCredentialError(on: id)
    guard let login = connections[id].gate.uncheckedLogin,
      let (salt, credential) = replica.state.password(of: login.name)
    else { return endGateWait(on: id, passwordToken: nil) }
    let attempt = PasswordChecker.Attempt(
      id: id,
      origin: ClientOrigin(connections[id].address),
      login: login,
      salt: salt,
      credential: credential
    )
    if let token = passwords.submit(attempt, now: now) {
      return endGateWait(on: id, passwordToken: token)
    }
    // The wait can exceed the handshake timeout.
    didServePublicRequest(on: id)
  }

  /// Returns the error for an unknown credential, which names the user of an unknown certificate.
  private func unknownCredentialError(on id: ConnectionID) -> Failure {
    // Only native and HTTP errors have details. Redis and etcd clients depend on exact messages.
    guard !connections[id].codec.isTranslated || connections[id].codec.servesProbes,
      let name = connections[id].certificate?.commonName, !name.isEmpty,
      context.gate.isValid?(Credential(commonName: Array(name.utf8).span)) == false
    else { return Failure(.notAuthenticated) }
    let detail = "the client certificate is for user '\(name)', which doesn't exist"
    return Failure(.notAuthenticated, bytes: Array(detail.utf8))
  }

  /// Checks passwords for a fraction of the turn, and resumes the connections that have an answer.
  mutating func checkPasswords() {
    var budget = WorkBudget(limit: max(scheduler.heavyThreshold, scheduler.spent / 4))
    while let (id, token) = passwords.advance(now: now, &budget) {
      if hasConnection(id) { endGateWait(on: id, passwordToken: token) }
    }
    scheduler.charge(budget.spent)
  }

  private mutating func endGateWait(on id: ConnectionID, passwordToken: [UInt8]?) {
    connections[id].gate.endWait(passwordToken: passwordToken)
    connections[id].flow.didUnblockParser()
    if connections[id].codec.isTranslated { connections[id].flow.didWakeCodec() }
    reschedule(id)
  }

  /// Lifts the limits on a connection and charges it to its user, unless that user has no room.
  private mutating func didAuthenticate(_ id: ConnectionID, as credential: Credential) {
    guard !connections[id].admission.isClosing, !admit(id, as: credential) else { return }
    metrics.increment(\.rejectedAtConnectionLimit)
    logThrottled(.info, "closing connection: its user has reached the connection quota")
    reject(id, .tooManyConnections)
  }

  mutating func didServePublicRequest(on id: ConnectionID) {
    handle(.didServePublicRequest(until: now.advanced(by: settings.frameTimeout)), on: id)
  }

  /// Restarts a stranger's time to log in if its connection is spare and has nothing buffered.
  ///
  /// A gRPC client may open a connection long before its first call, and logs in only with a call.
  /// That call then gets about as long as one on a new connection.
  mutating func extendLoginDeadline(of id: ConnectionID) {
    guard connections[id].admission.isStranger, connections[id].codec.isSpare,
      !connections[id].flow.isReadable, !connections[id].flow.hasBufferedInput,
      connections[id].outbox.pendingByteCount == 0,
      now < connections[id].accountChangedAt.advanced(by: Self.spareConnectionTimeout)
    else { return }
    handle(.didIdle(until: now.advanced(by: settings.handshakeTimeout)), on: id)
  }

  /// Returns how many more bytes the connection may buffer before it authenticates.
  ///
  /// This must not depend on the auth setting, because changing that reschedules no connection.
  func unauthenticatedReadLimit(of id: ConnectionID) -> Int {
    guard connections[id].admission.isStranger else { return .max }
    return Self.maxUnauthenticatedBufferBytes - connections[id].flow.bufferedByteCount
  }

  /// Closes an unauthenticated connection whose incomplete request has outgrown the limit.
  mutating func enforceUnauthenticatedLimit(on id: ConnectionID) {
    guard connections[id].admission.isStranger, context.gate.isValid != nil,
      !connections[id].gate.isPending,
      // A paused codec holds a response, such as the dashboard, instead of a request.
      !connections[id].codecStatus.isPaused,
      connections[id].flow.needsInput && unauthenticatedReadLimit(of: id) <= 0
        || connections[id].codecStatus.heldByteCount > 2 * Self.maxUnauthenticatedBufferBytes
    else { return }
    metrics.increment(\.oversizedFrames)
    close(id, because: "request is too large for an unauthenticated client")
  }

  /// Restricts a client whose credential is gone.
  ///
  /// Any other client is charged to the user of its latest credential from now on.
  mutating func checkAuthentication(of id: ConnectionID) {
    guard let isValid = context.gate.isValid else { return didAuthenticate(id, as: .none) }
    let credential =
      connections[id].admission.credential ?? connections[id].gate.uncheckedToken.take()
      ?? connections[id].gate.credential
    guard !isValid(credential) else { return didAuthenticate(id, as: credential) }
    handle(.didRevoke(until: now.advanced(by: settings.frameTimeout)), on: id)
  }

  /// Returns whether a request is served without authentication.
  ///
  /// Only logins and liveness checks are. Every other kind of request needs a user.
  static func isPublic(_ request: CodecRequest, _ body: borrowing Span<UInt8>) -> Bool {
    switch request.kind {
    case .authenticate: true
    case .status: request.isLivenessProbe
    case .query: body.count == 2 && (try? Query(decodingAll: body.extracting(1...))) == .currentUser
    default: false
    }
  }
}
