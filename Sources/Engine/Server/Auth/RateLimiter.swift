import RoostBase
import RoostReplica
import RoostStore
import RoostWire

/// How much a user has sent to this node of late: up to when its requests and bytes have used up what it may send.
struct RateLimiter: Sendable {
  /// What a user may send at once after a pause, in nanoseconds of its limit.
  private static let burst: UInt64 = 1_000_000_000

  private var requests: UInt64 = 0
  private var bytes: UInt64 = 0

  /// Counts a request; false if the user has to wait.
  mutating func admit(_ byteCount: Int, _ limits: RateLimits, now: Instant) -> Bool {
    let now = now.nanoseconds
    guard max(requests, bytes) <= now + Self.burst, limits.requests != 0, limits.bytes != 0 else {
      return false
    }
    if let limit = limits.requests { requests = max(requests, now) + 1_000_000_000 / limit }
    if let limit = limits.bytes {
      bytes = max(bytes, now) + 1_000_000_000 * UInt64(byteCount) / limit
    }
    return true
  }

  /// Whether nothing is left of what the user has sent, so that it need not be remembered.
  func isIdle(now: Instant) -> Bool { max(requests, bytes) <= now.nanoseconds }
}

extension Server {
  /// Whether a user sends more than it may.
  ///
  /// What keeps sessions, leases and locks in order is never refused.
  mutating func exceedsRateLimit(
    _ body: borrowing Span<UInt8>,
    _ kind: FrameKind,
    _ client: ClientTicket
  ) -> Bool {
    guard let limits = replica.state.rateLimits(of: client.credential) else { return false }
    if kind == .request, let place = Request.commandOffset(in: body),
      Command.isExemptFromRateLimit(kind: body[place])
    {
      return false
    }
    return !rateLimiters[limits.user, default: RateLimiter()].admit(body.count, limits, now: now)
  }
}
