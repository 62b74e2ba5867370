import RoostBase
import RoostCodec
import RoostReplica
import RoostStore
import RoostWire

/// Enforces one user's request and byte rate limits on this node.
///
/// Each limit is tracked as the time, in nanoseconds, at which its allowance is fully replenished.
struct RateLimiter: Sendable {
  /// The burst allowance, in nanoseconds of traffic at the configured rate.
  private static let burst: UInt64 = 1_000_000_000

  private var requestsReplenishedAt: UInt64 = 0
  private var bytesReplenishedAt: UInt64 = 0

  /// Charges a request against the limits, or returns `false` if the allowance is exhausted.
  mutating func admit(
    _ byteCount: Int,
    requestCount: Int = 1,
    _ limits: RateLimits,
    now: Instant
  ) -> Bool {
    let now = now.nanoseconds
    guard max(requestsReplenishedAt, bytesReplenishedAt) <= now + Self.burst, limits.requests != 0,
      limits.bytes != 0
    else {
      return false
    }
    if let limit = limits.requests {
      requestsReplenishedAt =
        max(requestsReplenishedAt, now) + 1_000_000_000 * UInt64(requestCount) / limit
    }
    if let limit = limits.bytes {
      bytesReplenishedAt = max(bytesReplenishedAt, now) + 1_000_000_000 * UInt64(byteCount) / limit
    }
    return true
  }

  /// Returns whether both allowances are fully replenished, so the limiter can be discarded.
  func isIdle(now: Instant) -> Bool {
    max(requestsReplenishedAt, bytesReplenishedAt) <= now.nanoseconds
  }
}

extension Server {
  /// Charges a request to its user and returns whether it exceeds the user's rate limit.
  ///
  /// Commands that maintain sessions, leases, and locks are exempt.
  mutating func exceedsRateLimit(
    _ request: CodecRequest,
    _ body: borrowing Span<UInt8>,
    _ client: ClientTicket
  ) -> Bool {
    guard let limits = replica.state.rateLimits(of: client.credential),
      client.commandKind?.traits.isUnmetered != true
    else { return false }
    return !rateLimiters[limits.user, default: RateLimiter()]
      .admit(body.count, requestCount: request.combinedCount, limits, now: now)
  }
}
