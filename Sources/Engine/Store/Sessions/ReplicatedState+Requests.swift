import RoostBase
import RoostWire

/// Who asks, as the commands need it.
struct Caller {
  /// The session's slot, or nil for a request without a session.
  var slot: UInt32?
  var session: SessionID = .zero
  var sequence: SequenceNumber = .zero
  /// What the connection has shown that it came over.
  var credential = Credential.none
  var principal = Principal(userIndex: nil, isUnrestricted: true)
}

/// At most once: every request passes here, and none is executed twice.
extension ReplicatedState {
  /// Applies one request of a batch and ends its reply.
  mutating func apply(
    _ payload: [UInt8],
    _ request: Range<Int>,
    into output: inout AppliedOutput
  ) {
    // A deletion in steps has its reply when it is done.
    defer { if deletion == nil { output.endReply() } }
    var input = payload.span.extracting(request)
    let identity: RequestIdentity
    var credential = Credential.none
    do throws(WireError) {
      guard input.count <= Request.byteLimit + Request.credentialByteCount else {
        return output.fail(.tooLarge)
      }
      identity = try RequestIdentity(decoding: &input)
      if input.count > 0, input[0] == Request.credentialMark {
        input = input.extracting(droppingFirst: 1)
        credential = try Credential(decoding: &input)
      }
    } catch {
      return output.fail(.malformed)
    }
    switch identity {
    case .session(let session, let sequence, let firstIncomplete):
      guard let slot = liveSession(session) else { return output.fail(.sessionExpired) }
      var caller = Caller(slot: slot, session: session, sequence: sequence, credential: credential)
      caller.principal = users.principal(with: credential, at: time.rawValue)
      if let code = authorizationError(of: caller.principal, underSessionIn: slot) {
        return output.fail(code)
      }
      apply(input, by: caller, in: slot, firstIncomplete, into: &output)
    case .oneShot(let id, let expiry):
      apply(input, of: credential, once: id, expiry, into: &output)
    }
  }

  private mutating func apply(
    _ command: Span<UInt8>,
    by caller: Caller,
    in slot: UInt32,
    _ firstIncomplete: SequenceNumber,
    into output: inout AppliedOutput
  ) {
    let sequence = caller.sequence
    guard sequence > .zero else {
      return executeRepeatable(command, by: caller, into: &output)
    }
    let isCrowded = storedReplyBytes >= limits.allStoredReplyBytes
    let admission = updateReplies(of: slot) { [limits] session in
      session.admit(
        sequence.rawValue,
        firstIncomplete: firstIncomplete.rawValue,
        limits: limits,
        isCrowded: isCrowded
      )
    }
    switch admission {
    case .execute: break
    case .answered: return replayReply(to: caller, into: &output)
    case .rejected(.alreadyAcknowledged):
      guard let state = lockRequestState(of: caller) else {
        return output.fail(.alreadyAcknowledged)
      }
      return output.reply(.lock(state))
    case .rejected(let code): return output.fail(code)
    case nil: return output.fail(.sessionExpired)
    }
    let start = output.replyBytes.count
    execute(command, by: caller, into: &output)
    let memory = RangeDeletion.ReplyDestination.session(slot: slot, sequence: sequence.rawValue)
    if deletion != nil {
      deletion?.replyDestination = memory
      return
    }
    store(output.replyBytes.span.extracting(droppingFirst: start), for: sequence.rawValue, of: slot)
  }

  private mutating func store(
    _ reply: borrowing Span<UInt8>,
    for sequence: UInt64,
    of slot: UInt32
  ) {
    // A closed session has nobody left to repeat a reply to.
    _ = updateReplies(of: slot) { session in
      if !session.isEnding { session.store(reply, for: sequence) }
    }
  }

  /// Keeps the reply to a deletion in steps.
  mutating func cacheReply(
    _ reply: borrowing Span<UInt8>,
    in memory: RangeDeletion.ReplyDestination
  ) {
    switch memory {
    case .session(let slot, let sequence): store(reply, for: sequence, of: slot)
    case .once(let key): replyCache.insert(reply, for: key)
    }
  }

  /// Changes a session and keeps count of the replies that all sessions store.
  mutating func updateReplies<Result>(
    of slot: UInt32,
    _ body: (inout Session) -> Result
  ) -> Result? {
    sessions.update(slot) { session in
      let before = session.replies.byteCount
      let result = body(&session)
      storedReplyBytes += session.replies.byteCount - before
      return result
    }
  }

  private func replayReply(to caller: Caller, into output: inout AppliedOutput) {
    guard let slot = caller.slot else { return }
    sessions.withElement(slot) { session in
      let isFound = session.replies.append(
        replyTo: caller.sequence.rawValue,
        to: &output.replyBytes
      )
      precondition(isFound, "an answered request has a stored reply")
    }
  }

  /// Runs a request without a session, unless it ran before or its time is over.
  ///
  /// A reply is kept until cluster time is past the request's expiry, and from then on the request is
  /// refused: at no moment can a duplicate find neither.
  private mutating func apply(
    _ command: Span<UInt8>,
    of credential: Credential,
    once id: OneShotID,
    _ expiry: ClusterTime,
    into output: inout AppliedOutput
  ) {
    guard expiry >= time else { return output.fail(.oneShotExpired, detail: time.rawValue) }
    guard expiry.rawValue - time.rawValue <= limits.oneShotAhead else {
      return output.fail(.oneShotTooFarAhead, detail: time.rawValue)
    }
    var caller = Caller(credential: credential)
    caller.principal = users.principal(with: credential, at: time.rawValue)
    // No place is given away for answers to strangers.
    guard caller.principal.isUnrestricted || caller.principal.userIndex != nil else {
      return output.fail(.notAuthenticated)
    }
    let key = OneShotKey(id: id, expiry: expiry, user: userNumber(of: credential))
    if let earlier = replyCache.reply(for: key, at: time) {
      return earlier.withValue { reply in output.replyBytes.append(contentsOf: reply) }
    }
    if !users.isUnused, let earlier = replyCache.ambiguousReply(for: key, at: time) {
      // Executing could apply the request twice, and replying could leak another caller's data.
      // Report an unknown outcome, unless no user owns the reply and the caller may read anything.
      guard key.user != 0, authorizationError(of: .administer, by: credential) == nil else {
        return output.fail(.alreadyAcknowledged)
      }
      return earlier.withValue { reply in output.replyBytes.append(contentsOf: reply) }
    }
    guard replyCache.hasCapacity(within: limits) else { return output.fail(.overloaded) }
    let start = output.replyBytes.count
    execute(command, by: caller, into: &output)
    if deletion != nil {
      deletion?.replyDestination = .once(key)
      return
    }
    replyCache.insert(output.replyBytes.span.extracting(droppingFirst: start), for: key)
  }
}
