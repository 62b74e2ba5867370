import RoostBase
import RoostWire

/// Requests that nodes send on behalf of HTTP, etcd, and Redis clients.
///
/// Each node owns a few sessions per user, which only deduplicate that user's writes. Commands run
/// as if they had no session, so no lock or lease depends on one. Every request renews the session,
/// and a node abandons a session instead of closing it.
extension ReplicatedState {
  mutating func applyNodeRequest(
    _ command: Span<UInt8>,
    by sender: Caller,
    _ firstIncomplete: SequenceNumber,
    into output: inout AppliedOutput
  ) {
    var caller = sender
    let now = time
    caller.principal = users.principal(with: caller.credential, at: now)
    guard caller.principal.isUnrestricted || caller.principal.userIndex != nil else {
      return output.fail(.notAuthenticated)
    }
    guard caller.sequence > .zero else {
      guard case .openSession(let request)? = try? decodeCommand(command) else {
        return executeIdempotent(command, by: caller.withoutSession, into: &output)
      }
      return openNodeSession(request, by: caller, into: &output)
    }
    // The node may have chosen the session before it learned of a change to the users. Reporting
    // the session as expired makes the node open another one.
    guard let slot = sessions.liveSlot(of: caller.session.tableID, at: now, isNodeOwned: true),
      authorizationError(for: caller.principal, sessionSlot: slot) == nil
    else { return output.fail(.sessionExpired) }
    _ = sessions.update(slot) { $0.deadline = max($0.deadline, now.adding(nanoseconds: $0.ttl)) }
    caller.slot = slot
    apply(command, by: caller, in: slot, firstIncomplete, into: &output)
  }

  /// Opens a session without deduplication.
  ///
  /// A duplicate opens a second one, which expires unused.
  private mutating func openNodeSession(
    _ request: OpenSession,
    by caller: Caller,
    into output: inout AppliedOutput
  ) {
    do throws(Failure) {
      let ttl = try TimeToLive(milliseconds: request.ttl)
      let slot = try insertNodeSession(ttl: ttl, user: userID(of: caller.credential))
      let session = SessionID(sessions.id(ofSlot: slot) + 1)
      output.reply(.sessionOpened(OpenSessionReply(session: session, ttl: request.ttl, time: time)))
    } catch {
      error.encode(into: &output.replyBytes)
    }
  }
}
