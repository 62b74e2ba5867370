import RoostBase
import RoostWire

/// The session and identity of the client that sent a command.
struct Caller {
  /// The session's slot, or `nil` if the command runs without a session.
  ///
  /// A *one-shot* request has no session. It is deduplicated by its ID until its expiry instead.
  var slot: UInt32?
  var session: SessionID = .zero
  var sequence: SequenceNumber = .zero
  /// The credential of the connection that the request arrived on.
  var credential = Credential.none
  var principal = Principal(userIndex: nil, isUnrestricted: true)
  /// Whether the reply cache has room for only a small reply, so that an operation with a larger
  /// one must be rolled back.
  var needsSmallReply = false

  var withoutSession: Caller { Caller(credential: credential, principal: principal) }
}

/// Request deduplication, which ensures that each request executes at most once.
extension ReplicatedState {
  /// Applies one request from a batch and appends its reply.
  mutating func apply(
    _ payload: [UInt8],
    _ request: Range<Int>,
    into output: inout AppliedOutput
  ) {
    // A pending operation writes its reply when it completes.
    defer { if pendingOperation == nil { output.endReply() } }
    var input = payload.span.extracting(request)
    let identity: RequestIdentity
    var credential = Credential.none
    do throws(WireError) {
      guard input.count <= Request.byteLimit + RequestLayout.credentialByteCount else {
        return output.fail(.tooLarge)
      }
      identity = try RequestIdentity(decoding: &input)
      if input.count > 0, input[0] == RequestLayout.credentialTag {
        input = input.extracting(droppingFirst: 1)
        credential = try Credential(decoding: &input)
      }
    } catch {
      return output.fail(.malformed)
    }
    switch identity {
    case .session(let session, let sequence, let firstIncomplete):
      if session.isNodeOwned {
        let caller = Caller(session: session, sequence: sequence, credential: credential)
        return applyNodeRequest(input, by: caller, firstIncomplete, into: &output)
      }
      guard let slot = liveSession(session) else { return output.fail(.sessionExpired) }
      var caller = Caller(slot: slot, session: session, sequence: sequence, credential: credential)
      caller.principal = users.principal(with: credential, at: time)
      if let code = authorizationError(for: caller.principal, sessionSlot: slot) {
        return output.fail(code == .permissionDenied ? .sessionNotOwned : code)
      }
      apply(input, by: caller, in: slot, firstIncomplete, into: &output)
    case .oneShot(let id, let expiry):
      applyOneShot(input, credential: credential, id: id, expiry, into: &output)
    }
  }

  mutating func apply(
    _ command: Span<UInt8>,
    by caller: Caller,
    in slot: UInt32,
    _ firstIncomplete: SequenceNumber,
    into output: inout AppliedOutput
  ) {
    let sequence = caller.sequence
    guard sequence > .zero else {
      return executeIdempotent(command, by: caller, into: &output)
    }
    let disposition = updateReplies(of: slot) { [limits] session in
      session.classify(sequence.rawValue, firstIncomplete: firstIncomplete.rawValue, limits: limits)
    }
    var shortage: ReplyShortage?
    switch disposition {
    case .execute:
      // No quota can be exhausted while all users together are below the default quota.
      let quota = StateLimits.defaultQuota(of: capacity(of: .storedReplyBytes))
      if storedReplyBytes >= quota { shortage = replyShortage(for: caller, in: slot) }
    case .rejected(.storedReplyLimit): shortage = ReplyShortage(Failure(.storedReplyLimit))
    case .duplicate: return replayReply(to: caller, into: &output)
    case .rejected(.alreadyAcknowledged):
      guard let state = lockRequestState(of: caller) else {
        return output.fail(.alreadyAcknowledged)
      }
      return output.reply(.lock(state))
    case .rejected(let code): return output.fail(code)
    case nil: return output.fail(.sessionExpired)
    }
    let start = output.replyBytes.count
    let sender = caller.session.isNodeOwned ? caller.withoutSession : caller
    if let shortage {
      guard execute(command, by: sender, despite: shortage, into: &output) else { return }
    } else {
      execute(command, by: sender, into: &output)
    }
    let destination = PendingOperation.ReplyDestination.session(
      slot: slot,
      sequence: sequence.rawValue
    )
    if pendingOperation != nil {
      pendingOperation?.replyDestination = destination
      return
    }
    store(output.replyBytes.span.extracting(droppingFirst: start), for: sequence.rawValue, of: slot)
  }

  private mutating func store(
    _ reply: borrowing Span<UInt8>,
    for sequence: UInt64,
    of slot: UInt32
  ) {
    // A closed session can't retry, so don't cache its reply.
    _ = updateReplies(of: slot) { session in
      if !session.isTerminating { session.store(reply, for: sequence) }
    }
  }

  /// Caches the reply to a one-shot request or to a pending operation that has completed.
  mutating func cacheReply(
    _ reply: borrowing Span<UInt8>,
    in destination: PendingOperation.ReplyDestination
  ) {
    switch destination {
    case .session(let slot, let sequence): store(reply, for: sequence, of: slot)
    case .oneShot(let key):
      replyCache.insert(reply, for: key)
      quotas.chargeOneShot(1, byteCount: reply.count, to: key.user)
    }
  }

  /// Mutates a session and updates `storedReplyBytes` and the user's usage to match.
  mutating func updateReplies<Result>(
    of slot: UInt32,
    _ body: (inout Session) -> Result
  ) -> Result? {
    sessions.update(slot) { session in
      let oldByteCount = session.replies.byteCount
      let result = body(&session)
      let growth = session.replies.byteCount - oldByteCount
      storedReplyBytes += growth
      quotas.charge(growth, of: .storedReplyBytes, to: session.user)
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
      precondition(isFound, "duplicate request has no cached reply")
    }
  }

  /// Executes a one-shot request unless it is a duplicate or has expired.
  ///
  /// The reply is cached until cluster time passes the request's expiry, after which the request is
  /// rejected. There is no window in which a duplicate could execute. Renewals always execute,
  /// because they are safe to repeat and an old reply would overstate the remaining TTL.
  private mutating func applyOneShot(
    _ command: Span<UInt8>,
    credential: Credential,
    id: OneShotID,
    _ expiry: ClusterTime,
    into output: inout AppliedOutput
  ) {
    guard expiry >= time else { return output.fail(.oneShotExpired, detail: time.rawValue) }
    guard expiry.nanoseconds(since: time) <= limits.maxOneShotTTL else {
      return output.fail(.oneShotTooFarAhead, detail: time.rawValue)
    }
    var caller = Caller(credential: credential)
    caller.principal = users.principal(with: credential, at: time)
    // Don't let unauthenticated clients consume space in the reply cache.
    guard caller.principal.isUnrestricted || caller.principal.userIndex != nil else {
      return output.fail(.notAuthenticated)
    }
    let kind = kind(of: command)
    let isRenewal = kind?.traits.isRenewal == true
    let hasFingerprint = id.fingerprint != 0
    guard !isRenewal || hasFingerprint else { return execute(command, by: caller, into: &output) }
    var key = OneShotKey(id: id, expiry: expiry, user: userID(of: credential))
    // An attempt may expire early, because its key has no timestamp or its node has an outdated
    // cluster time. That must not shorten the period in which its client can retry.
    if hasFingerprint, id.isStandalone {
      key.expiry = time.adding(nanoseconds: limits.maxOneShotTTL)
    }
    if let cachedReply = replyCache.reply(for: key, at: time) {
      guard cachedReply.requestFingerprint == id.fingerprint else {
        return output.fail(.idempotencyKeyReused)
      }
      if isRenewal { return execute(command, by: caller, into: &output) }
      return cachedReply.withValue { reply in output.replyBytes.append(contentsOf: reply) }
    }
    if !users.isUnused, !isRenewal,
      let (cachedReply, user) = replyCache.ambiguousReply(for: key, at: time),
      cachedReply.requestFingerprint == id.fingerprint
    {
      // The cached reply may or may not belong to this caller. Executing could apply the request
      // twice, and returning the reply could leak another caller's data. Return the reply only if
      // no user owns it and the caller may read anything. Otherwise, report an unknown outcome.
      guard user == .zero, authorizationError(of: .administer, by: credential) == nil else {
        return output.fail(.alreadyAcknowledged)
      }
      return cachedReply.withValue { reply in output.replyBytes.append(contentsOf: reply) }
    }
    let start = output.replyBytes.count
    if let shortage = oneShotShortage(for: caller, user: key.user, kind: kind) {
      guard execute(command, by: caller, despite: shortage, into: &output) else { return }
    } else {
      execute(command, by: caller, into: &output)
    }
    if pendingOperation != nil {
      pendingOperation?.replyDestination = .oneShot(key)
      return
    }
    cacheReply(output.replyBytes.span.extracting(droppingFirst: start), in: .oneShot(key))
  }
}
