import RoostBase
import RoostCodec
import RoostWire

/// Retries frontend requests after transient failures, such as a leader election.
///
/// Call ``removeAll(on:)`` when a connection closes, before its slot is reused.
struct RetryQueue: Sendable {
  /// The action to take for a reply.
  enum Disposition {
    case deliver
    /// Drop the reply. ``RetryQueue/popDue(now:)`` will return the request.
    case retryScheduled
    /// This attempt was rejected, but an earlier one may have committed.
    case outcomeUnknown
  }

  private struct Slot: Sendable {
    var owner: ConnectionID?
    /// Unanswered requests by correlation ID.
    var requests: [UInt64: RetryableRequest] = [:]
    var byteCount = 0
  }

  /// How long after a failure a request is sent again.
  private static let retryDelay = Duration.milliseconds(50)

  /// Indexed by connection slot, to avoid a second hash lookup per request.
  private var slots: [Slot] = []
  private var scheduledRetries = FIFOQueue<ScheduledRetry>()

  var nextDeadline: Instant { scheduledRetries.first?.deadline ?? .distantFuture }

  private func has(_ id: ConnectionID) -> Bool {
    id.slot < slots.count && slots[id.slot].owner == id
  }

  /// Returns the total size of the request bodies retained for a connection.
  func byteCount(on id: ConnectionID) -> Int { has(id) ? slots[id.slot].byteCount : 0 }

  /// Retains a request until its final reply, if it has a retry timeout.
  mutating func track(
    _ request: CodecRequest,
    _ body: borrowing Span<UInt8>,
    on id: ConnectionID,
    now: Instant
  ) {
    guard request.retryTimeout > .zero else { return }
    while slots.count <= id.slot { slots.append(Slot()) }
    slots[id.slot].owner = id
    let pending = RetryableRequest(
      request: request,
      body: body.copied(),
      arrivedAt: now,
      retryDeadline: now.advanced(by: request.retryTimeout)
    )
    // A codec that runs out of correlation IDs reuses the oldest one.
    let replaced = slots[id.slot].requests.updateValue(pending, forKey: request.correlationID)
    slots[id.slot].byteCount += body.count - (replaced?.body.count ?? 0)
  }

  /// Completes a request or schedules its next attempt.
  ///
  /// `error` is `nil` for a successful reply.
  mutating func handleReply(
    _ error: ErrorCode?,
    to correlationID: UInt64,
    on id: ConnectionID,
    now: Instant
  ) -> Disposition {
    guard has(id), var request = slots[id.slot].requests.removeValue(forKey: correlationID) else {
      return .deliver
    }
    if let error, error.isRetryable, now < request.retryDeadline {
      if error.execution == .unknown { request.mayHaveCommitted = true }
      slots[id.slot].requests[correlationID] = request
      let deadline = now.advanced(by: Self.retryDelay)
      scheduledRetries.append(
        ScheduledRetry(id: id, correlationID: correlationID, deadline: deadline)
      )
      return .retryScheduled
    }
    slots[id.slot].byteCount -= request.body.count
    return request.mayHaveCommitted && error?.appliesToSingleAttempt == true
      ? .outcomeUnknown : .deliver
  }

  /// Dequeues the next request that is due to be resubmitted.
  mutating func popDue(now: Instant) -> (id: ConnectionID, request: RetryableRequest)? {
    while nextDeadline <= now, let retry = scheduledRetries.popFirst() {
      if has(retry.id), let request = slots[retry.id.slot].requests[retry.correlationID] {
        return (retry.id, request)
      }
    }
    return nil
  }

  mutating func removeAll(on id: ConnectionID) {
    if has(id) { slots[id.slot] = Slot() }
  }
}

/// A request that the server sends again for a client that does not.
struct RetryableRequest: Sendable {
  let request: CodecRequest
  let body: [UInt8]
  let arrivedAt: Instant
  let retryDeadline: Instant
  /// A copy was lost on its way to the log or from there.
  var mayHaveCommitted = false
}

/// When a request is to be sent again.
private struct ScheduledRetry: Sendable {
  let id: ConnectionID
  let correlationID: UInt64
  let deadline: Instant
}

extension ErrorCode {
  /// The code of a reply; nil of a success.
  init?(in reply: borrowing Span<UInt8>) {
    guard reply.count >= 2, reply[0] != 0 || reply[1] != 0 else { return nil }
    self.init(rawValue: UInt16(reply[0]) | UInt16(reply[1]) << 8)
  }

  /// Whether the same request may succeed a moment later.
  fileprivate var isRetryable: Bool {
    switch self {
    case .notLeader, .noQuorum, .leadershipLost, .busy, .windowExceeded, .storedReplyLimit: true
    default: false
    }
  }

  /// Whether it tells of one copy of a request alone, and not of what the cluster remembers of all.
  fileprivate var appliesToSingleAttempt: Bool {
    switch self {
    case .notLeader, .noQuorum, .busy, .overloaded, .diskFull, .shuttingDown, .notMember, .diverged,
      .replicaTooStale, .oneShotExpired, .oneShotTooFarAhead:
      true
    default: false
    }
  }
}
