package import RoostBase
import RoostWire

/// A lease that the client renews automatically.
struct LeaseKeepAliveState: Sendable {
  let ttl: Duration
  /// The time of the next renewal, or `nil` while one is in flight.
  var renewAt: Instant?
  /// The local time until which the lease is known to be valid, or `nil` before the first renewal.
  var validUntil: Instant?
}

struct LeaseRenewal: Comparable, Sendable {
  let time: Instant
  let lease: UInt64

  static func < (left: Self, right: Self) -> Bool {
    (left.time, left.lease) < (right.time, right.lease)
  }
}

/// Batched background renewal of leases.
extension ClientMachine {
  /// Starts renewing a lease, emitting a `leaseEnded` notice if it expires or is revoked.
  package mutating func keepLeaseAlive(
    _ id: UInt64,
    ttl: Duration,
    now: Instant,
    into effects: inout ClientEffects
  ) {
    guard leases[id] == nil else { return }
    leases[id] = LeaseKeepAliveState(ttl: ttl)
    // The lease's remaining TTL is unknown, so renew it immediately.
    scheduleRenewal(of: id, at: now)
    advance(now: now, into: &effects)
  }

  /// Stops renewing a lease, allowing it to expire.
  package mutating func stopLeaseKeepAlive(_ id: UInt64) {
    leases[id] = nil
    guard leaseRenewals.count > 2 * leases.count else { return }
    leaseRenewals.removeAll { [leases] in leases[$0.lease]?.renewAt != $0.time }
  }

  /// Returns the local time until which a lease is known to be valid, or `nil` if it isn't tracked
  /// or hasn't been renewed yet.
  package func leaseValidityDeadline(_ lease: UInt64) -> Instant? {
    leases[lease]?.validUntil
  }

  /// Renews the leases that are due.
  ///
  /// Leases that are nearly due are included, because renewing a batch costs little more than
  /// renewing one lease.
  mutating func renewLeases(now: Instant) {
    guard let first = leaseRenewals.first, now >= first.time else { return }
    var dueIDs: [UInt64] = []
    var timeout = Duration.seconds(60)
    while let next = leaseRenewals.first {
      guard let lease = leases[next.lease], lease.renewAt == next.time else {
        _ = leaseRenewals.popFirst()
        continue
      }
      guard now.advanced(by: lease.ttl / 12) >= next.time else { break }
      _ = leaseRenewals.popFirst()
      leases[next.lease]?.renewAt = nil
      timeout = min(timeout, max(lease.ttl / 3, .milliseconds(100)))
      dueIDs.append(next.lease)
      if dueIDs.count == settings.leasesPerRenewal {
        renew(dueIDs, timeout: timeout, now: now)
        dueIDs = []
      }
    }
    if !dueIDs.isEmpty { renew(dueIDs, timeout: timeout, now: now) }
  }

  private mutating func renew(_ ids: [UInt64], timeout: Duration, now: Instant) {
    let deadline = now.advanced(by: timeout)
    _ = add(.command(.renewLeases(ids)), for: .renewLeases(ids), deadline: deadline)
  }

  private mutating func scheduleRenewal(of id: UInt64, at time: Instant) {
    leases[id]?.renewAt = time
    leaseRenewals.insert(LeaseRenewal(time: time, lease: id))
  }

  mutating func didRenew(
    _ ids: [UInt64],
    _ call: PendingCall,
    _ result: CallResult,
    now: Instant,
    into effects: inout ClientEffects
  ) {
    var isAlive: [Bool] = []
    if case .replied(let body) = result, let reply = try? Reply(decodingAll: body) {
      if case .renewed(let renewed) = reply { isAlive = renewed }
      if case .failure(let failure) = reply, !isLeaseRenewalRejected {
        effects.notices.append(.renewalRejected(failure))
      }
      isLeaseRenewalRejected = isAlive.isEmpty
    }
    let sentAt = call.sentAt ?? now
    for (offset, id) in ids.enumerated() {
      guard let ttl = leases[id]?.ttl else { continue }
      if offset >= isAlive.count {
        // The renewal request failed, so retry after a short delay.
        scheduleRenewal(of: id, at: now.advanced(by: settings.retryDelay))
      } else if isAlive[offset] {
        scheduleRenewal(of: id, at: sentAt.advanced(by: ttl / 3))
        leases[id]?.validUntil = Self.conservativeExpiry(ttl, from: sentAt)
      } else {
        leases[id] = nil
        effects.notices.append(.leaseEnded(id))
      }
    }
  }
}
