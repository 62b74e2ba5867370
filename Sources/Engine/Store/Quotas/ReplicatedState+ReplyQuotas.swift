import RoostWire

/// The restrictions on a request when the quota for cached replies is used up.
///
/// The request fails with ``failure`` unless its reply is small or its command is *essential*,
/// which means that clients need it to free resources or to recover from a full cache.
struct ReplyShortage {
  let failure: Failure
  /// Whether there is still room for a reply of up to ``StateLimits/smallReplyBytes``.
  var allowsSmallReply = false
  /// Whether there is still room for the reply to a successful essential command.
  var allowsEssentialCommand = true

  init(_ failure: Failure) { self.failure = failure }
}

/// Request execution while a reply cache is full.
///
/// Replies are never dropped, because a retry would execute again. Instead, a request whose reply
/// doesn't fit is rejected without having any effect.
extension ReplicatedState {
  /// Returns the restrictions on a session's next reply, or `nil` if there are none.
  func replyShortage(for caller: Caller, in slot: UInt32) -> ReplyShortage? {
    let (user, byteCount) = sessions.withElement(slot) { ($0.user, $0.replies.byteCount) }
    guard let failure = shortage(of: .storedReplyBytes, for: caller.principal, user: user) else {
      return nil
    }
    var result = ReplyShortage(failure)
    result.allowsSmallReply = byteCount < StateLimits.guaranteedSessionBytes
    result.allowsEssentialCommand = mayStoreEssentialReply(in: slot)
    return result
  }

  /// Returns whether a session may store an essential reply or an abort, whatever its quota.
  func mayStoreEssentialReply(in slot: UInt32) -> Bool {
    let (user, byteCount) = sessions.withElement(slot) { ($0.user, $0.replies.byteCount) }
    return byteCount < StateLimits.guaranteedSessionBytes
      || quotas.usage(of: .storedReplyBytes, by: user) / 2 < capacity(of: .storedReplyBytes)
  }

  /// Returns the restrictions on the reply to a one-shot request, or `nil` if there are none.
  func oneShotShortage(for caller: Caller, user: UserID, kind: CommandKind?) -> ReplyShortage? {
    let principal = caller.principal
    if let failure = shortage(of: .oneShots, for: principal, user: user) {
      let essentialReserve = StateLimits.adminReserve(of: capacity(of: .oneShots))
      var result = ReplyShortage(failure)
      result.allowsEssentialCommand =
        kind?.traits.isEssential == true
        && shortage(of: .oneShots, for: principal, user: user, margin: essentialReserve) == nil
      return result
    }
    guard let failure = shortage(of: .oneShotBytes, for: principal, user: user) else { return nil }
    var result = ReplyShortage(failure)
    result.allowsSmallReply = true
    return result
  }

  /// Executes a command while the reply cache is full, and returns whether to cache the reply.
  ///
  /// A renewal always executes, because it is safe to repeat and needs no cached reply. Any other
  /// command gets the shortage's error, which isn't cached, unless `shortage` has room for it.
  mutating func execute(
    _ command: Span<UInt8>,
    by caller: Caller,
    despite shortage: ReplyShortage,
    into output: inout AppliedOutput
  ) -> Bool {
    let kind = kind(of: command)
    if kind?.traits.isRenewal == true {
      execute(command, by: caller, into: &output)
      return false
    }
    // Closing a session stores no reply.
    let isEssential =
      kind == .closeSession || shortage.allowsEssentialCommand && kind?.traits.isEssential == true
    // The application's state machine can't be rolled back if its reply turns out to be large.
    if isEssential || shortage.allowsSmallReply && kind?.runsMachine != true {
      var caller = caller
      caller.needsSmallReply = true
      let start = output.replyBytes.count
      execute(command, by: caller, into: &output)
      pendingOperation?.shortageFailure = shortage.failure
      guard pendingOperation == nil else { return true }
      let code = output.replyBytes.load(at: start, as: UInt16.self)
      let isSmall = output.replyBytes.count - start <= StateLimits.smallReplyBytes
      if shortage.allowsSmallReply, isSmall, code != ErrorCode.overloaded.rawValue { return true }
      // Any other successful command has taken effect, so its reply must be cached. A failure has
      // no effect, and neither does an `outcome` that returns a stored reply, so their replies can
      // be replaced with the shortage's error.
      if code == 0, kind != .outcome { return true }
      output.replyBytes.removeSubrange(start...)
    }
    output.reply(.failure(shortage.failure))
    return false
  }
}
