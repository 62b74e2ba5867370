import RoostBase
package import RoostWire

/// The messages of permission errors.
///
/// Replies to commands are hashed and cached, so their wording would have to be the same in every
/// release. The state machine therefore replies with only the error code, and the node that sends
/// the reply adds the message. A message repeats only what the request contained, never stored
/// keys or the names of other users.
extension ReplicatedState {
  /// Returns the error to send for a request that was applied and failed with `permissionDenied`.
  ///
  /// The error has no message if a later request in the same entry changed the user's permissions.
  package func denial(of request: borrowing Span<UInt8>) -> Failure {
    var input = request.extracting(...)
    guard let identity = try? RequestIdentity(decoding: &input),
      let offset = RequestLayout.commandOffset(in: request),
      let command = try? decodeCommand(request.extracting(droppingFirst: offset))
    else { return Failure(.permissionDenied) }
    let credential = Request.credential(in: request) ?? .none
    let principal = users.principal(with: credential, at: time)
    if let userIndex = principal.userIndex, !isAdmin(principal) {
      let access = deniedAccess(of: userIndex) { check in
        if case .session(let session, _, _) = identity, !session.isNodeOwned,
          case .closeSession = command
        {
          check(.deleteAttachedKeys(session.asLease))
        }
        if case .renewLeases(let ids) = command { for id in ids { check(.lease(LeaseNumber(id))) } }
        Access.forEach(in: command, check)
      }
      if let access { return denial(of: access, to: userIndex, action: Self.action(of: command)) }
    }
    return switch command {
    case .keepAlive, .keepAliveWithGrants:
      .permissionDenied("the session belongs to a user that was removed")
    case .configure(let setting, _): .permissionDenied("only the cluster sets \(setting.name)")
    default: Failure(.permissionDenied)
    }
  }

  /// Returns an error that names the user, the missing permission, and the resource.
  ///
  /// - Parameters:
  ///   - access: The access that was denied.
  ///   - userIndex: The caller's index in the user table.
  ///   - action: What the request does, for an access that doesn't name a resource.
  /// - Returns: A `permissionDenied` error.
  func denial(of access: Access, to userIndex: Int, action: String? = nil) -> Failure {
    let (permission, resource): (String, String) =
      switch access {
      case .read(let range): ("read", "for \(range.displayName)")
      case .write(let range): ("write", "for \(range.displayName)")
      case .attach(let id), .lease(let id):
        ("admin", "to use lease or session \(id), which it doesn't own")
      case .inspectLease(let id): ("read", "for a key of lease or session \(id)")
      case .listAttachedKeys(let id): ("read", "for some keys of lease or session \(id)")
      case .deleteAttachedKeys(let id): ("write", "for some keys of lease or session \(id)")
      case .lock(let name), .inspectLock(let name): ("lock", "for lock \(Failure.quoted(name))")
      case .fence(let fence):
        ("admin", "to use another user's fencing token for lock \(Failure.quoted(fence.lock))")
      case .user(let name): ("admin", "to read the permissions of user \(Failure.quoted(name))")
      case .machine: ("machine", "to use the application's state machine")
      case .monitor: ("\(UserRule.monitor)", "to \(action ?? "view the cluster's status")")
      case .backup: ("backup", "to create a backup")
      case .administer, .anyone, .authenticated: ("admin", "to \(action ?? "manage the cluster")")
      }
    let user = Failure.quoted(users[userIndex].name)
    return .permissionDenied("user \(user) lacks the '\(permission)' permission \(resource)")
  }

  static func action(of query: Query) -> String? {
    switch query {
    case .sessions: "list sessions"
    case .leases: "list leases"
    case .locks: "list locks"
    case .users: "list users"
    default: nil
    }
  }

  private static func action(of command: Command) -> String? {
    switch command {
    case .forceRelease(let name, _): "force-release lock \(Failure.quoted(name))"
    case .bindPrefix(let bind): "bind prefix \(Failure.quoted(bind.prefix))"
    case .unbindPrefix(let prefix): "unbind prefix \(Failure.quoted(prefix))"
    case .user(.setAuthEnabled): "enable or disable access control"
    case .user(.set(let name, _)), .user(.remove(let name)), .user(.addToken(let name, _, _, _)),
      .user(.removeToken(let name, _)), .user(.setPassword(let name, _, _)),
      .user(.changeRules(let name, _, _)):
      "manage user \(Failure.quoted(name))"
    case .configure(let setting, _): "change \(setting.name)"
    case .setAlarm: "change alarms"
    default: nil
    }
  }
}
