import RoostBase
import RoostClientCore
import RoostStore
import RoostWire

/// Checks that compare client responses with the committed log.
extension ClusterChecker {
  /// Returns a violation if the command's result contradicts the log.
  func check(_ call: RecordedCall) -> Finding? {
    if case .command(let command) = call.kind, let identity = call.identity,
      let session = Self.idempotentSender(identity, of: command)
    {
      return checkIdempotentCall(call, of: session)
    }
    let execution = call.identity.flatMap { self.execution(of: $0) }
    switch call.result {
    case .replied(let bytes): return check(call, bytes, execution)
    case .failed(let failure) where failure.reason == .rejected(Failure(.alreadyAcknowledged)):
      return check(call, Failure(.alreadyAcknowledged).encoded(), execution)
    case .failed(let failure) where !failure.mayHaveExecuted:
      guard let execution, !Self.isFailure(execution.reply), !isAcquireInEndedSession(call, failure)
      else {
        return nil
      }
      return Finding(kind: "rejected but executed", text: "\(call), but it was executed")
    default: return nil
    }
  }

  private func check(_ call: RecordedCall, _ bytes: [UInt8], _ execution: Execution?) -> Finding? {
    let failure = try? Failure(decodingAll: bytes)
    if failure?.code == .alreadyAcknowledged {
      return Finding(kind: "reply discarded", text: "\(call), but the client never acknowledged it")
    }
    let isRejection = Self.isNodeFailure(bytes) || Self.isRefusal(bytes)
    guard let execution else {
      // A request isn't sent if its client can't open a session.
      let lacksSession = failure?.code == .tooManySessions && call.identity == nil
      if isRejection || lacksSession && limits.sessions < StateLimits().sessions { return nil }
      return Finding(kind: "acknowledged write lost", text: "\(call) is not in the log")
    }
    if execution.reply == bytes || isRejection && Self.isFailure(execution.reply) { return nil }
    // The node adds the message of a permission error after the request has been applied.
    if failure?.code == .permissionDenied, execution.reply == Failure(.permissionDenied).encoded() {
      return nil
    }
    // An HTTP response doesn't include the details of a quota error.
    if failure?.code == .storageQuotaExceeded,
      (try? Failure(decodingAll: execution.reply))?.code == .storageQuotaExceeded
    {
      return nil
    }
    // The acquire timed out in the queue, so it holds no lock.
    if failure?.code == .lockTimedOut, Self.isWaiting(execution.reply) { return nil }
    let committedReply = Self.describe(execution.reply)
    return Finding(
      kind: "reply mismatch",
      text: "\(call), but the committed reply is \(committedReply)"
    )
  }

  /// Returns whether the call is a blocking acquire whose session has ended.
  ///
  /// Such a call holds no lock, even if it was executed.
  private func isAcquireInEndedSession(_ call: RecordedCall, _ failure: CallFailure) -> Bool {
    guard call.mayWait, failure.reason == .sessionEnded,
      case .session(let session, _, _)? = call.identity
    else { return false }
    return !locks.isActive(session.rawValue, at: oracle.time)
  }

  /// Checks that a matching lease renewal was applied while the call was in flight.
  ///
  /// Renewals are idempotent, so they have no sequence number to look up.
  private func checkIdempotentCall(_ call: RecordedCall, of session: SessionID) -> Finding? {
    guard case .command(.renewLeases(let leases)) = call.kind,
      case .replied(let bytes) = call.result,
      !Self.isFailure(bytes)
    else { return nil }
    let renewal = Renewal(session: session, leases: leases)
    let wasApplied = renewals[renewal, default: []].contains { execution in
      execution.reply == bytes && execution.appliedAt >= call.startedAt
        && execution.appliedAt <= call.endedAt ?? .max
    }
    guard !wasApplied else { return nil }
    return Finding(
      kind: "acknowledged write lost",
      text: "\(call), but the log has no matching renewal"
    )
  }

  /// Returns whether the log shows that a lowered session limit kept a call from executing.
  func exceededSessionLimit(_ call: RecordedCall) -> Bool {
    let defaults = StateLimits()
    guard let identity = call.identity, case .session = identity,
      limits.requestWindow < defaults.requestWindow
        || limits.storedReplyBytes < defaults.storedReplyBytes
        || limits.totalStoredReplyBytes < defaults.totalStoredReplyBytes
    else { return false }
    return execution(of: identity) == nil && requestsOverLimit.contains(RequestKey(identity))
  }

  /// Returns whether the log shows that an acquire timed out because it was queued for a lock.
  func timedOutInQueue(_ call: RecordedCall, _ failure: CallFailure) -> Bool {
    guard call.mayWait, failure.reason == .timedOut, let end = call.endedAt,
      let execution = call.identity.flatMap({ self.execution(of: $0) })
    else { return false }
    // The event that resolves the acquire may still have been in transit.
    return Self.isWaiting(execution.reply)
      || (execution.resolvedAt ?? execution.appliedAt) + Self.eventDeliveryTimeout > end
  }

  private static let eventDeliveryTimeout: UInt64 = 2_000_000_000

  /// Returns a violation if a client still considers an expired session or lease valid.
  func checkAssumedValidity(in id: UInt64, until: Instant?, at localTime: Instant) -> String? {
    guard let until, localTime < until, locks.hasExpired(id, at: oracle.time) else { return nil }
    let remainingMicroseconds = until.nanoseconds(since: localTime) / 1000
    return
      "\(id) has expired, but the client considers it valid for another \(remainingMicroseconds) us"
  }

  /// Returns a violation if `token` belongs to an expired session.
  ///
  /// `token` is the fencing token of a lock that a client still considers held.
  func checkOwnership(of token: UInt64) -> String? {
    guard let session = locks.holder(of: token), locks.hasExpired(session, at: oracle.time) else {
      return nil
    }
    return "assumes it holds token \(token), but session \(session) has expired"
  }

  // MARK: Error codes

  static func isFailure(_ bytes: [UInt8]) -> Bool { (try? Failure(decodingAll: bytes)) != nil }

  static func isNodeFailure(_ bytes: [UInt8]) -> Bool {
    (try? Failure(decodingAll: bytes)).map { $0.code.rawValue >= 100 } ?? false
  }

  /// Returns whether the request wasn't admitted or its cached reply is no longer available.
  static func isRefusal(_ bytes: [UInt8]) -> Bool {
    guard let failure = try? Failure(decodingAll: bytes) else { return false }
    switch failure.code {
    case .alreadyAcknowledged, .oneShotExpired, .sessionExpired, .windowExceeded, .storedReplyLimit,
      .overloaded:
      return true
    default: return false
    }
  }
}

extension ChangeRecord {
  /// Returns a violation if a read doesn't match the state at its revision.
  func check(_ call: RecordedCall) -> String? {
    switch (call.kind, call.reply) {
    case (.query(_, .get(let get)), .value(let currentRevision, let entry)):
      let revision = get.revision == .zero ? currentRevision : get.revision
      let expected = self.entry(of: get.key, at: revision)
      guard entry != expected else { return nil }
      return "\(call), but at that revision the value was \(expected.register)"
    case (.query(_, .range(let range)), .page(let page)):
      let revision = range.revision == .zero ? page.revision : range.revision
      let point = ReadPoint(revision: revision, changeCount: range.changeCount ?? 0)
      let expected = entries(in: range.range, at: point)
      if range.countOnly {
        guard page.next == nil, page.count != UInt64(expected.count) else { return nil }
        return "\(call), but at that revision there were \(expected.count) keys"
      }
      let expectedPage = page.next == nil ? expected : Array(expected.prefix(page.entries.count))
      guard page.entries != expectedPage else { return nil }
      return "\(call), but at that revision there were \(expected.count) keys"
    case (.query(_, .transaction(let transaction)), .transaction(let reply)),
      (.command(.operation(.transaction(let transaction))), .transaction(let reply)):
      return TransactionModel.check(reply, to: transaction, against: self).map { "\(call): \($0)" }
    default: return nil
    }
  }
}
