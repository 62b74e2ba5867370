import RoostBase
import RoostWire

/// Tracking for leases and for keys that expire with a lease, a session, or their own TTL.
extension LockModel {
  /// The time that a key may outlive its lease, in nanoseconds of cluster time.
  ///
  /// A leftover key is a violation only after it has also survived more than `graceEntryCount` log
  /// entries. Each entry does a bounded amount of cleanup, which can be a single item in runs with
  /// small limits.
  private static let gracePeriod: UInt64 = 2_000_000_000
  private static let graceEntryCount = 60

  mutating func observeLease(_ command: Command, _ reply: Reply, at now: UInt64) {
    switch (command, reply) {
    case (.grantLease, .leaseGranted(let id, let ttl)):
      guard leases[id] == nil else { return }
      leases[id] = Expiry(ttl: ttl * 1_000_000, deadline: now + ttl * 1_000_000)
    case (.renewLeases(let ids), .renewed(let results)):
      for (id, wasRenewed) in zip(ids, results) where wasRenewed {
        guard let lease = leases[id] else { continue }
        leases[id]?.deadline = max(lease.deadline, now + lease.ttl)
      }
    case (.revokeLease(let id), _) where reply.code == nil:
      leases[id] = nil
      explicitlyEnded[id] = now
    default: break
    }
  }

  /// Records a request's TTLs and deletions for ``observe(_:previous:at:)``.
  mutating func observeLifetimes(_ command: Command, _ reply: Reply) {
    guard let operation = command.keyOperation else { return }
    if allowsArbitraryRequests, reply.code == nil { observeArbitrary(operation, isNested: false) }
    switch (operation, reply) {
    case (.put(let put), .written(let written)):
      if case .lease(let id) = put.options.lifetime, sessions[id] != nil {
        attachments[written.revision] = id
      }
      guard case .milliseconds(let ttl) = put.options.lifetime else { return }
      keyTTLs[put.key, default: []].append(ttl * 1_000_000)
    case (.delete(let delete), .deleted) where delete.key.starts(with: "redis-turns/".utf8):
      // A node releases its reservation of a hot Redis key before the reservation expires.
      deletedKeys.insert(delete.key)
    case (.delete, _), (.deleteRange, _), (.transaction, .transaction): removesKeys = true
    default: break
    }
  }

  /// Records the keys that an operation may delete, in either branch of a transaction.
  private mutating func observeArbitrary(_ operation: Operation, isNested: Bool) {
    if case .transaction(let transaction) = operation {
      for step in transaction.then + transaction.otherwise {
        observeArbitrary(step, isNested: true)
      }
    } else if case .delete(let delete) = operation {
      deletedKeys.insert(delete.key)
    } else if case .deleteRange(let delete) = operation {
      deletedRanges.append(delete.range)
    } else if case .put(let put) = operation {
      if isNested, case .milliseconds = put.options.lifetime { hasUnknownTTLs = true }
    } else if case .update(let update) = operation {
      if case .milliseconds = update.options.lifetime { hasUnknownTTLs = true }
    }
  }

  /// Records a key change, returning a violation if the key was removed unexpectedly.
  mutating func observe(
    _ change: WatchEvent.Change,
    previous previousEntry: KeyValue?,
    at time: ClusterTime
  ) -> String? {
    let entry = change.entry
    guard change.isRemoval else {
      if let session = attachments[entry.modified], entry.lease != session {
        return "\(change.traceDescription) didn't attach the key to session \(session)"
      }
      leaseByKey[entry.key] = entry.lease == 0 ? nil : entry.lease
      // A key with its own TTL has a lease ID that the model hasn't seen, so start tracking that
      // ID. A lease that was revoked later in the same entry is also missing from `leases`, but it
      // appears in `explicitlyEnded`.
      if entry.lease != 0, leases[entry.lease] == nil, sessions[entry.lease] == nil,
        explicitlyEnded[entry.lease] == nil, !hasUnknownTTLs, let ttl = keyTTLs[entry.key]?.first
      {
        keyTTLs[entry.key]?.removeFirst()
        leases[entry.lease] = Expiry(ttl: ttl, deadline: time.rawValue + ttl)
      }
      return nil
    }
    leaseByKey[entry.key] = nil
    guard let previousEntry, !deletedKeys.contains(entry.key),
      !deletedRanges.contains(where: { $0.contains(entry.key) })
    else { return nil }
    guard previousEntry.lease != 0 else {
      return removesKeys
        ? nil : "\(change.traceDescription) was not caused by a request or a lease"
    }
    coverage.hit(.leaseEnded)
    return checkExpiration(of: previousEntry.lease, at: time).map {
      "\(change.traceDescription): \($0)"
    }
  }

  /// Returns a violation if the lease or session is still live at `time`.
  func checkExpiration(of lease: UInt64, at time: ClusterTime) -> String? {
    guard let deadline = (leases[lease] ?? sessions[lease])?.deadline,
      deadline > time.rawValue
    else { return nil }
    return "lease \(lease) expired \((deadline - time.rawValue) / 1000) us early"
  }

  /// Returns a violation if a key has outlived its lease or session by more than the grace period.
  ///
  /// Call this once after each entry.
  mutating func checkOrphans(at time: ClusterTime) -> String? {
    var stillOverdue: [UInt64: (since: UInt64, entries: Int)] = [:]
    for lease in Set(leaseByKey.values) where endTime(of: lease) <= time.rawValue {
      let previous = overdue[lease] ?? (since: time.rawValue, entries: 0)
      stillOverdue[lease] = (previous.since, previous.entries + 1)
    }
    overdue = stillOverdue
    let pastGracePeriod = stillOverdue.filter {
      $0.value.entries > Self.graceEntryCount && time.rawValue - $0.value.since > Self.gracePeriod
    }
    guard let lease = pastGracePeriod.keys.min() else { return nil }
    let keys = leaseByKey.filter { $0.value == lease }.map { text($0.key) }.sorted()
    let elapsedMilliseconds = (time.rawValue - endTime(of: lease)) / 1_000_000
    return "keys \(keys) still exist \(elapsedMilliseconds) ms after lease \(lease) ended"
  }

  /// Returns the time at which a lease or session ends, or `UInt64.max` if it is unknown.
  private func endTime(of lease: UInt64) -> UInt64 {
    (leases[lease] ?? sessions[lease])?.deadline ?? explicitlyEnded[lease] ?? .max
  }

  /// Returns whether a session or lease passed its deadline without being closed or revoked.
  func hasExpired(_ id: UInt64, at time: ClusterTime) -> Bool {
    guard let expiry = sessions[id] ?? leases[id] else { return false }
    return expiry.deadline <= time.rawValue
  }

  /// Returns whether a session or lease exists and hasn't expired.
  func isActive(_ id: UInt64, at time: ClusterTime) -> Bool {
    guard let expiry = sessions[id] ?? leases[id] else { return false }
    return expiry.deadline > time.rawValue
  }
}
