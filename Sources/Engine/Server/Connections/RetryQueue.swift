import RoostBase
import RoostCodec
import RoostReplica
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
    /// Pending requests, keyed by correlation ID.
    var requests: [UInt64: RetryableRequest] = [:]
    var byteCount = 0
  }

  /// The delay between attempts.
  ///
  /// A constant delay keeps `scheduledRetries` sorted by deadline.
  private static let retryDelay = Duration.milliseconds(50)

  /// Pending requests, indexed by connection slot to avoid a second hash lookup per request.
  private var slots: [Slot] = []
  private var scheduledRetries = FIFOQueue<ScheduledRetry>()
  /// The number of retries at the front of the queue that are due regardless of their deadlines.
  private var dueCount = 0

  var hasScheduledRetries: Bool { !scheduledRetries.isEmpty }

  var nextDeadline: Instant {
    dueCount > 0 ? Instant(nanoseconds: 0) : scheduledRetries.first?.deadline ?? .distantFuture
  }

  /// Ends the delay of every scheduled retry, such as when a new leader is known.
  mutating func makeAllDue() { dueCount = scheduledRetries.count }

  private func contains(_ id: ConnectionID) -> Bool {
    id.slot < slots.count && slots[id.slot].owner == id
  }

  /// Returns the total size of the request bodies retained for a connection.
  func byteCount(on id: ConnectionID) -> Int { contains(id) ? slots[id.slot].byteCount : 0 }

  /// Returns the size of a connection's table, which stays as large as its largest burst.
  func tableByteCount(on id: ConnectionID) -> Int {
    contains(id) ? slots[id.slot].requests.capacity * 2 * MemoryLayout<RetryableRequest>.stride : 0
  }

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

  /// Restarts a request's retry timeout and returns `true` if it waits for an unavailable node.
  mutating func keepWaiting(_ correlationID: UInt64, on id: ConnectionID, now: Instant) -> Bool {
    guard contains(id), let request = slots[id.slot].requests[correlationID]?.request,
      request.waitsForService
    else { return false }
    slots[id.slot].requests[correlationID]?.retryDeadline = now.advanced(by: request.retryTimeout)
    return true
  }

  /// Completes a request or schedules its next attempt.
  ///
  /// `error` is `nil` for a successful reply. If the next attempt must reuse `sequence`, the queue
  /// takes it and sets it to `nil`.
  mutating func handleReply(
    _ error: ErrorCode?,
    to correlationID: UInt64,
    on id: ConnectionID,
    sequence: inout NodeSequence?,
    now: Instant
  ) -> Disposition {
    guard contains(id), var request = slots[id.slot].requests.removeValue(forKey: correlationID)
    else {
      return .deliver
    }
    // A write that certainly hasn't executed can move from an expired or full session to another.
    let needsNewSequence =
      sequence != nil && !request.mayHaveCommitted
      && (error == .sessionExpired || error == .storedReplyLimit)
    if let error, error.isRetryable || needsNewSequence, now < request.retryDeadline {
      if error.execution == .unknown { request.mayHaveCommitted = true }
      if !needsNewSequence { request.nodeSequence = sequence.take() }
      slots[id.slot].requests[correlationID] = request
      let deadline = now.advanced(by: Self.retryDelay)
      scheduledRetries.append(
        ScheduledRetry(id: id, correlationID: correlationID, deadline: deadline)
      )
      return .retryScheduled
    }
    slots[id.slot].byteCount -= request.body.count
    guard request.mayHaveCommitted, let error, error.execution == .notExecuted else {
      return .deliver
    }
    return error.isDefinite(for: request.request.kind) ? .deliver : .outcomeUnknown
  }

  /// Dequeues the next request that is due to be resubmitted.
  mutating func popDue(now: Instant) -> (id: ConnectionID, request: RetryableRequest)? {
    while nextDeadline <= now, let retry = scheduledRetries.popFirst() {
      dueCount = max(dueCount - 1, 0)
      if contains(retry.id), let request = slots[retry.id.slot].requests[retry.correlationID] {
        slots[retry.id.slot].requests[retry.correlationID]?.nodeSequence = nil
        return (retry.id, request)
      }
    }
    return nil
  }

  /// Discards a connection's requests, and returns the sequence numbers that they held.
  mutating func removeAll(on id: ConnectionID) -> [NodeSequence] {
    guard contains(id) else { return [] }
    defer { slots[id.slot] = Slot() }
    return slots[id.slot].requests.values.compactMap(\.nodeSequence)
  }
}

/// An in-flight request that the server retries on the client's behalf.
struct RetryableRequest: Sendable {
  let request: CodecRequest
  let body: [UInt8]
  let arrivedAt: Instant
  var retryDeadline: Instant
  /// Whether an earlier attempt failed with an unknown outcome and may have committed.
  var mayHaveCommitted = false
  /// The request ID of a write in a node session.
  ///
  /// It is set only between attempts.
  var nodeSequence: NodeSequence?
}

private struct ScheduledRetry: Sendable {
  let id: ConnectionID
  let correlationID: UInt64
  let deadline: Instant
}

extension ErrorCode {
  /// Decodes the error code of a reply, or returns `nil` if the reply indicates success.
  init?(in reply: borrowing Span<UInt8>) {
    guard reply.count >= 2, reply[0] != 0 || reply[1] != 0 else { return nil }
    self.init(rawValue: UInt16(reply[0]) | UInt16(reply[1]) << 8)
  }

  /// Whether the error is transient.
  var isRetryable: Bool {
    switch self {
    case .notLeader, .noQuorum, .leadershipLost, .busy, .windowExceeded, .storedReplyLimit: true
    default: false
    }
  }
}
