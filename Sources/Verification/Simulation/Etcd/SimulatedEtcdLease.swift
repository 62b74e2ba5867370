/// An etcd client's knowledge of its lease, which must agree with every response about that lease.
struct SimulatedEtcdLease {
  let id: UInt64
  /// The TTL in seconds.
  let ttl: UInt64
  /// The time until which the lease must exist.
  private(set) var validUntil: UInt64 = 0
  private var hasSentRevocation = false
  /// Whether the cluster has reported that the lease was revoked or doesn't exist.
  private(set) var hasEnded = false

  init(id: UInt64, ttl: UInt64, requestedAt time: UInt64) {
    self.id = id
    self.ttl = ttl
    didRenew(requestedAt: time)
  }

  mutating func didRenew(requestedAt time: UInt64) {
    // Count only 99% of the TTL, because clock rates differ by less than 1%.
    if !hasSentRevocation { validUntil = time + ttl * 990_000_000 }
  }

  /// Gives up the lease, which a revocation with an unknown outcome can end at any later time.
  mutating func willRevoke() {
    hasSentRevocation = true
    validUntil = 0
  }

  /// Records whether the lease exists according to a response, returning any violation.
  mutating func observe(exists: Bool, at time: UInt64, checksTime: Bool) -> String? {
    guard !exists else { return hasEnded ? "lease \(id) exists again after it ended" : nil }
    hasEnded = true
    guard checksTime, time < validUntil else { return nil }
    return "lease \(id) ended \((validUntil - time) / 1000) us before its TTL"
  }
}
