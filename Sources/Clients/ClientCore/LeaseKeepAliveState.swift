package import RoostBase
import RoostWire

/// A lease that the client renews automatically.
struct LeaseKeepAliveState: Sendable {
  let id: UInt64
  let ttl: Duration
  var renewAt: Instant
  /// The local time until which the lease is known to be valid, or `nil` before the first renewal.
  var validUntil: Instant?
  var isBeingRenewed = false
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
    guard leaseIndex(ofLease: id) == nil else { return }
    let index = leases.firstIndex { $0.id > id } ?? leases.count
    // The lease's remaining TTL is unknown, so renew it immediately.
    leases.insert(LeaseKeepAliveState(id: id, ttl: ttl, renewAt: now), at: index)
    leaseRenewalAt = min(leaseRenewalAt, now)
    advance(now: now, into: &effects)
  }

  /// Stops renewing a lease, allowing it to expire.
  package mutating func stopLeaseKeepAlive(_ id: UInt64) {
    guard let index = leaseIndex(ofLease: id) else { return }
    leases.remove(at: index)
  }

  /// Returns the local time until which a lease is known to be valid, or `nil` if it isn't tracked
  /// or hasn't been renewed yet.
  package func leaseValidityDeadline(_ lease: UInt64) -> Instant? {
    leaseIndex(ofLease: lease).flatMap { leases[$0].validUntil }
  }

  private func leaseIndex(ofLease id: UInt64) -> Int? {
    let index = leases.partitionPoint { $0.id < id }
    return index < leases.count && leases[index].id == id ? index : nil
  }

  /// Renews the leases that are due.
  ///
  /// Leases that are nearly due are included, because renewing a batch costs little more than
  /// renewing one lease.
  mutating func renewLeases(now: Instant) {
    guard now >= leaseRenewalAt else { return }
    var dueIDs: [UInt64] = []
    var timeout = Duration.seconds(60)
    for index in leases.indices where !leases[index].isBeingRenewed {
      let lease = leases[index]
      guard now.advanced(by: lease.ttl / 12) >= lease.renewAt else { continue }
      leases[index].isBeingRenewed = true
      timeout = min(timeout, max(lease.ttl / 3, .milliseconds(100)))
      dueIDs.append(lease.id)
      if dueIDs.count == settings.leasesPerRenewal {
        renew(dueIDs, timeout: timeout, now: now)
        dueIDs = []
      }
    }
    if !dueIDs.isEmpty { renew(dueIDs, timeout: timeout, now: now) }
    scheduleNextRenewal()
  }

  private mutating func renew(_ ids: [UInt64], timeout: Duration, now: Instant) {
    let deadline = now.advanced(by: timeout)
    _ = add(.command(.renewLeases(ids)), for: .renewLeases(ids), deadline: deadline)
  }

  private mutating func scheduleNextRenewal() {
    leaseRenewalAt = .distantFuture
    for lease in leases where !lease.isBeingRenewed {
      leaseRenewalAt = min(leaseRenewalAt, lease.renewAt)
    }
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
      guard let index = leaseIndex(ofLease: id) else { continue }
      leases[index].isBeingRenewed = false
      if offset >= isAlive.count {
        // The renewal request failed, so retry after a short delay.
        leases[index].renewAt = now.advanced(by: settings.retryDelay)
      } else if isAlive[offset] {
        let ttl = leases[index].ttl
        leases[index].renewAt = sentAt.advanced(by: ttl / 3)
        leases[index].validUntil = Self.conservativeExpiry(ttl, from: sentAt)
      } else {
        leases.remove(at: index)
        effects.notices.append(.leaseEnded(id))
      }
    }
    scheduleNextRenewal()
  }
}
