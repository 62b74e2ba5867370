import RoostBase
import RoostCodec
import RoostReplica
import RoostStore
import RoostWire

/// Enforces one user's request and byte rate limits on this node.
///
/// Every request is charged to the allowance. Once that is exhausted, a renewal or release may
/// still use the overdraft. The user's other requests then wait until the debt is repaid, so the
/// user can't exceed its rates in the long run, nor lose its leases by exceeding them.
struct RateLimiter: Sendable {
  /// The times, in nanoseconds, at which an account's requests and bytes are fully replenished.
  private struct Account: Sendable {
    var requests: UInt64 = 0
    var bytes: UInt64 = 0

    mutating func charge(_ cost: Cost, _ limits: RateLimits, now: UInt64) {
      requests = max(requests, now) + duration(of: cost.requests, at: limits.requests)
      bytes = max(bytes, now) + duration(of: cost.bytes, at: limits.bytes)
    }

    private func duration(of amount: Int, at rate: UInt64?) -> UInt64 {
      rate.map { 1_000_000_000 * UInt64(amount) / max($0, 1) } ?? 0
    }
  }

  typealias Cost = (requests: Int, bytes: Int)

  /// The burst allowance, in nanoseconds of traffic at the configured rate.
  private static let burst: UInt64 = 1_000_000_000
  /// The amount by which the overdraft exceeds a burst, which makes it useful at low rates.
  private static let overdraftMargin: Cost = (requests: 128, bytes: 16 << 10)

  private var allowance = Account()
  private var overdraft = Account()

  /// Charges a request against the limits, or returns `false` if the allowance is exhausted.
  mutating func charge(_ cost: Cost, _ limits: RateLimits, now: Instant) -> Bool {
    guard max(allowance.requests, allowance.bytes) <= now.nanoseconds + Self.burst,
      limits.requests != 0, limits.bytes != 0
    else { return false }
    allowance.charge(cost, limits, now: now.nanoseconds)
    return true
  }

  /// Charges a request that the allowance doesn't cover, or returns `false` if it doesn't fit in
  /// the overdraft.
  mutating func overdraw(_ cost: Cost, _ limits: RateLimits, now: Instant) -> Bool {
    var charged = overdraft
    var ceiling = Account()
    charged.charge(cost, limits, now: now.nanoseconds)
    ceiling.charge(Self.overdraftMargin, limits, now: now.nanoseconds + Self.burst)
    guard charged.requests <= ceiling.requests, charged.bytes <= ceiling.bytes else { return false }
    overdraft = charged
    allowance.charge(cost, limits, now: now.nanoseconds)
    return true
  }

  /// Returns whether the allowance is fully replenished, so the limiter can be discarded.
  func isIdle(now: Instant) -> Bool { max(allowance.requests, allowance.bytes) <= now.nanoseconds }
}

/// The rate limiters of the recently active users.
struct RateLimiterTable: Sendable {
  /// The limiters, keyed by user and limits, so that changing a user's limits forgives its debt.
  private var limiters: [RateLimits: RateLimiter] = [:]

  /// Charges a request to its user's allowance, or returns `false` if that is exhausted.
  mutating func charge(_ cost: RateLimiter.Cost, _ limits: RateLimits, now: Instant) -> Bool {
    var limiter = limiters[limits] ?? RateLimiter()
    guard limiter.charge(cost, limits, now: now) else { return false }
    limiters[limits] = limiter
    return true
  }

  /// Charges a request to its user's overdraft, if it fits and `isEligible` returns `true`.
  mutating func overdraw(
    _ cost: RateLimiter.Cost,
    _ limits: RateLimits,
    now: Instant,
    if isEligible: () -> Bool
  ) -> Bool {
    var limiter = limiters[limits] ?? RateLimiter()
    guard limiter.overdraw(cost, limits, now: now), isEligible() else { return false }
    limiters[limits] = limiter
    return true
  }

  mutating func discardIdle(now: Instant) {
    if !limiters.isEmpty { limiters = limiters.filter { !$0.value.isIdle(now: now) } }
  }
}

extension Server {
  /// Charges a request to its user and returns whether it exceeds the user's rate limit.
  mutating func exceedsRateLimit(
    _ request: CodecRequest,
    _ body: borrowing Span<UInt8>,
    _ client: ClientTicket
  ) -> Bool {
    // Clients don't retry a cancellation, so a rejected one would leave its watch running. A
    // rejected probe would hide from a busy client that its node is behind.
    guard request.kind != .cancelWatch, !request.isLivenessProbe,
      let limits = replica.state.rateLimits(of: client.credential)
    else { return false }
    let cost = (requests: request.combinedCount, bytes: body.count)
    if rateLimiters.charge(cost, limits, now: now) { return false }
    let isQuery = request.kind == .query && request.isTranslated
    guard isQuery || client.commandKind?.traits.mayOverdrawRateLimit == true else { return true }
    return !rateLimiters.overdraw(cost, limits, now: now) {
      let subject = isQuery ? Self.renewal(after: body) : try? Request(decodingAll: body)
      return subject.map { replica.state.isHeld(by: limits.user, subjectOf: $0) } ?? false
    }
  }

  /// Returns the renewal that a query prepares, since etcd's protocol must first look up the TTL.
  private static func renewal(after query: borrowing Span<UInt8>) -> Request? {
    guard case .lease(let id, 0)? = try? Query(decodingAll: query.extracting(droppingFirst: 1))
    else { return nil }
    return Request(.node, .renewLeases([id]))
  }
}
