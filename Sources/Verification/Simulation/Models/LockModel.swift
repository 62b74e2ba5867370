import RoostBase
import RoostStore
import RoostWire

/// A reference model of sessions, leases, locks, and fences that favors simplicity over speed.
///
/// It observes the real state machine's requests, replies, and events, and reports any that violate
/// a guarantee.
struct LockModel {
  struct Expiry {
    let ttl: UInt64
    var deadline: UInt64
  }

  private struct Grant {
    let request: RequestID
    var targets: [Acquire.Target]
    let lockDelay: UInt64
    /// Whether none of the grant's locks has been released.
    var isIntact = true

    var session: UInt64 { request.session }
  }

  private struct RequestID: Hashable {
    let session: UInt64
    let sequence: UInt64
  }

  private struct QueuedAcquire {
    let acquire: Acquire
    /// The arrival order among all waiters.
    let order: Int
    /// The time at which the wait times out.
    let deadline: UInt64
  }

  /// A lock grant that skipped earlier waiters.
  ///
  /// The grant is a violation if any of those waiters is still queued at the end of the log entry.
  private struct QueueBypass {
    let name: [UInt8]
    let skippedWaiters: [RequestID]
  }

  var sessions: [UInt64: Expiry] = [:]
  var leases: [UInt64: Expiry] = [:]
  /// The times at which leases were revoked and sessions were closed.
  var explicitlyEnded: [UInt64: UInt64] = [:]
  /// The lease or session that each key is attached to.
  var leaseByKey: [[UInt8]: UInt64] = [:]
  /// The leases and sessions that have ended but still have keys attached.
  ///
  /// Each value holds the time when the leftover keys were first seen and the number of entries
  /// applied since then.
  var overdue: [UInt64: (since: UInt64, entries: Int)] = [:]
  /// The per-key TTLs set by the current entry, in write order.
  var keyTTLs: [[UInt8]: [UInt64]] = [:]
  /// The sessions to which the current entry's puts attach their keys, keyed by revision.
  var attachments: [Revision: UInt64] = [:]
  /// Whether a request in the current entry may delete keys.
  var removesKeys = false
  /// Whether clients may delete leased keys, or set a TTL other than with a plain put.
  ///
  /// The simulator's own workload does neither, so there, only expiry may remove a leased key.
  var allowsArbitraryRequests = false
  /// The ranges that the current entry's requests may delete, if requests are arbitrary.
  var deletedRanges: [KeyRange] = []
  /// The individual keys that the current entry may delete even though they have a lease.
  var deletedKeys: Set<[UInt8]> = []
  /// Whether the current entry may set a TTL that `keyTTLs` doesn't list.
  var hasUnknownTTLs = false
  /// The grants, keyed by fencing token.
  private var grants: [UInt64: Grant] = [:]
  private var waiters: [RequestID: QueuedAcquire] = [:]
  /// The requests that their clients have given up on, which must not execute afterward.
  private var cancelledRequests: Set<RequestID> = []
  /// The waiters that the current entry has canceled.
  private var cancelledWaiters: Set<RequestID> = []
  private var totalWaiters = 0
  private var bypasses: [QueueBypass] = []
  /// The keys that the current entry granted to claims.
  private(set) var claimedKeys: [[UInt8]] = []
  private var lastToken: UInt64 = 0
  /// The highest fencing token granted before the current entry.
  private var lastTokenBeforeEntry: UInt64 = 0
  var coverage = CoverageCounts()

  init() {}

  /// Creates the model of a restored cluster.
  ///
  /// `latest` is the old cluster's final model, which includes grants made after the backup.
  init(restoring restore: RestoreChecker, after latest: LockModel) {
    let old = restore.model.locks
    let oldTime = restore.model.oracle.time.rawValue
    let now = restore.restored.time.rawValue
    lastToken = max(old.lastToken, latest.lastToken)
    sessions = old.sessions.mapValues { Expiry(ttl: $0.ttl, deadline: now) }
    for (token, grant) in old.grants {
      guard let session = old.sessions[grant.session] else { continue }
      let remainingDelay = max(session.deadline + grant.lockDelay, oldTime) - oldTime
      // The holder may have renewed its session just before the old cluster stopped.
      let delay = session.deadline > oldTime ? session.ttl + grant.lockDelay : remainingDelay
      grants[token] = Grant(request: grant.request, targets: grant.targets, lockDelay: delay)
    }
    for lease in restore.liveLeases {
      let ttl = lease.ttl * 1_000_000
      leases[lease.id] = Expiry(ttl: ttl, deadline: now + ttl)
      coverage.hit(.leasesRestored)
    }
    for entry in restore.restored.allEntries where entry.lease != 0 {
      leaseByKey[entry.key] = entry.lease
    }
  }

  /// Returns the session that holds `token`, or `nil` if its locks were released or revoked.
  func holder(of token: UInt64) -> UInt64? { grants[token]?.session }

  /// Returns whether a grant still holds all of its locks in a live session.
  func isIntact(_ token: UInt64, at time: UInt64) -> Bool {
    grants[token].map { $0.isIntact && isAlive($0.session, at: time) } ?? false
  }

  /// Returns the sequence numbers of a live session's waiters and grants.
  ///
  /// A grant is omitted if `isExcluded` returns `true` for its token and each of its locks.
  func requests(
    of session: SessionID,
    at time: ClusterTime,
    excluding isExcluded: (_ token: UInt64, _ name: [UInt8]) -> Bool
  ) -> Set<UInt64> {
    guard isAlive(session.rawValue, at: time.rawValue) else { return [] }
    var sequences = Set(waiters.keys.filter { $0.session == session.rawValue }.map(\.sequence))
    for (token, grant) in grants where grant.session == session.rawValue {
      guard !grant.targets.allSatisfy({ isExcluded(token, $0.name) }) else { continue }
      sequences.insert(grant.request.sequence)
    }
    return sequences
  }

  func isAlive(_ session: UInt64, at time: UInt64) -> Bool {
    (sessions[session]?.deadline ?? 0) > time
  }

  /// Records a request and its reply, returning any violation.
  ///
  /// `isFirst` is `false` for a retry of a request that has already executed.
  mutating func observe(
    _ request: Request,
    _ reply: Reply,
    at time: ClusterTime,
    isFirst: Bool
  ) -> String? {
    let now = time.rawValue
    var caller = RequestID(session: 0, sequence: 0)
    if case .session(let session, let sequence, _) = request.identity {
      caller = RequestID(session: session.rawValue, sequence: sequence.rawValue)
      if let problem = checkExpiry(of: caller.session, reply, at: now) { return problem }
    }
    guard isFirst else { return nil }
    observeLease(request.command, reply, at: now)
    observeLifetimes(request.command, reply)
    switch (request.command, reply) {
    // A node's session holds no locks or keys, so the model doesn't track it.
    case (.openSession, _) where request.identity == .node: break
    case (.openSession, .sessionOpened(let opened)):
      let ttl = opened.ttl * 1_000_000
      sessions[opened.session.rawValue] = Expiry(ttl: ttl, deadline: now + ttl)
    case (.keepAlive, .done): renew(caller.session, at: now)
    case (.keepAliveWithGrants(let tokens), .grants(let statuses)):
      renew(caller.session, at: now)
      return check(statuses, ofGrants: tokens, in: caller.session)
    case (.closeSession, .done):
      sessions[caller.session] = nil
      explicitlyEnded[caller.session] = now
      grants = grants.filter { $0.value.session != caller.session }
    case (.acquire(let acquire), _): return check(acquire, reply, of: caller, at: now)
    case (.release(let release), _): return check(release, reply, of: caller.session)
    case (.cancelAcquire(let sequence), .done):
      cancel(RequestID(session: caller.session, sequence: sequence.rawValue))
    case (.forceRelease(let name, let token), .done): return revoke(name, through: token, at: now)
    case (.operation(.put(let put)), _):
      guard let fence = put.options.fence else { return nil }
      return check(fence, reply, at: now)
    case (.operation, _), (.machineTransaction, _):
      return unlock(
        request.command.keyOperation?.unlockedFences(in: reply) ?? [],
        by: caller.session
      )
    default: break
    }
    return nil
  }

  /// Records the result of a queued acquire, returning any violation.
  mutating func observe(
    _ session: SessionID,
    _ sequence: SequenceNumber,
    _ reply: Reply,
    at time: ClusterTime
  ) -> String? {
    let waiterID = RequestID(session: session.rawValue, sequence: sequence.rawValue)
    let waiter = waiters.removeValue(forKey: waiterID)
    guard let token = reply.grantedToken else { return nil }
    // Events follow all of an entry's replies, although this grant preceded its cancellation.
    if cancelledWaiters.contains(waiterID) { return nil }
    guard let waiter else { return "token \(token) was granted to an unknown waiter" }
    coverage.hit(.lockGrantedToWaiter)
    let now = time.rawValue
    recordBypass(of: waiter.acquire, before: waiter.order, at: now)
    if case .lock(.claimed(_, let key)) = reply {
      return grant(token, on: key, waiter.acquire, to: waiterID, at: now)
    }
    return grant(token, waiter.acquire, to: waiterID, at: now)
  }

  /// Starts a new log entry.
  mutating func beginEntry() {
    lastTokenBeforeEntry = lastToken
    cancelledWaiters = []
    bypasses = []
    claimedKeys = []
    keyTTLs = [:]
    attachments = [:]
    removesKeys = false
    deletedRanges = []
    deletedKeys = []
    hasUnknownTTLs = false
  }

  /// Returns a violation if the entry granted a lock out of FIFO order.
  ///
  /// Call this after observing all of the entry's replies and events.
  func endEntry() -> String? {
    for bypass in bypasses {
      guard
        let skippedSession = bypass.skippedWaiters.filter({ waiters[$0] != nil }).map(\.session)
          .min()
      else {
        continue
      }
      return
        "\(text(bypass.name)) was granted out of order: session \(skippedSession) queued earlier"
    }
    return nil
  }

  // MARK: Session expiry

  private mutating func renew(_ id: UInt64, at now: UInt64) {
    guard let session = sessions[id] else { return }
    sessions[id]?.deadline = max(session.deadline, now + session.ttl)
  }

  private func checkExpiry(of session: UInt64, _ reply: Reply, at now: UInt64) -> String? {
    guard let expiry = sessions[session] else { return nil }
    let isRejected = reply.code == .sessionExpired
    if isRejected, expiry.deadline > now {
      return "session \(session) expired at \(now), \((expiry.deadline - now) / 1000) us early"
    }
    if !isRejected, expiry.deadline <= now {
      return
        "session \(session) was served at \(now), \((now - expiry.deadline) / 1000) us after expiry"
    }
    return nil
  }

  // MARK: Locks

  private mutating func check(
    _ acquire: Acquire,
    _ reply: Reply,
    of caller: RequestID,
    at now: UInt64
  ) -> String? {
    switch reply {
    case .lock where cancelledRequests.contains(caller):
      return
        "acquire \(caller.sequence) of session \(caller.session) executed after its cancellation"
    case .lock(.granted(let token)):
      recordBypass(of: acquire, before: totalWaiters + 1, at: now)
      return grant(token, acquire, to: caller, at: now)
    case .lock(.claimed(let token, let key)):
      recordBypass(of: acquire, before: totalWaiters + 1, at: now)
      return grant(token, on: key, acquire, to: caller, at: now)
    case .lock(.waiting):
      totalWaiters += 1
      let deadline = UInt64(clamping: UInt128(now) + UInt128(acquire.wait) * 1_000_000)
      waiters[caller] = QueuedAcquire(acquire: acquire, order: totalWaiters, deadline: deadline)
      return nil
    default: return nil
    }
  }

  /// Records the live waiters that queued earlier for any of the requested locks.
  private mutating func recordBypass(of acquire: Acquire, before order: Int, at now: UInt64) {
    let skippedWaiters = waiters.filter { waiterID, other in
      other.order < order && other.deadline > now && isAlive(waiterID.session, at: now)
        && other.acquire.targets.contains { target in
          acquire.targets.contains { $0.name == target.name }
        }
    }
    guard !skippedWaiters.isEmpty else { return }
    bypasses.append(
      QueueBypass(name: acquire.targets[0].name, skippedWaiters: Array(skippedWaiters.keys))
    )
  }

  private mutating func grant(
    _ token: UInt64,
    _ acquire: Acquire,
    to request: RequestID,
    at now: UInt64
  ) -> String? {
    guard token > lastTokenBeforeEntry, grants[token] == nil else {
      return "token \(token) is a duplicate or is not greater than \(lastTokenBeforeEntry)"
    }
    lastToken = max(lastToken, token)
    for target in acquire.targets {
      var usedPermits: UInt64 = 0
      for (otherToken, existingGrant) in grants.sorted(by: { $0.key < $1.key }) {
        guard let heldTarget = existingGrant.targets.first(where: { $0.name == target.name }) else {
          continue
        }
        // An expired session's lock stays unavailable until its lock delay elapses.
        let deadline = sessions[existingGrant.session]?.deadline ?? 0
        let isExpired = !isAlive(existingGrant.session, at: now)
        if isExpired, now >= deadline + existingGrant.lockDelay {
          grants[otherToken]?.targets.removeAll { $0.name == target.name }
          coverage.hit(.lockLostWithSession)
          continue
        }
        if case .permits(let count, _) = heldTarget.mode { usedPermits += UInt64(count) }
        if !target.mode.isCompatible(heldTarget.mode, usedPermits) {
          if isExpired { return "\(text(target.name)) was granted during its lock delay" }
          return
            "\(text(target.name)) was granted to token \(token) while token \(otherToken) held it"
        }
        if heldTarget.mode == .shared { coverage.hit(.lockShared) }
      }
    }
    if acquire.targets.count > 1 { coverage.hit(.multipleLocksGranted) }
    let lockDelay = min(acquire.delay, CommandLimits.maxLockDelay) * 1_000_000
    grants[token] = Grant(request: request, targets: acquire.targets, lockDelay: lockDelay)
    return nil
  }

  /// Records a granted claim, which is an exclusive lock on a key that is due.
  private mutating func grant(
    _ token: UInt64,
    on key: [UInt8],
    _ claim: Acquire,
    to request: RequestID,
    at now: UInt64
  ) -> String? {
    let prefix = claim.targets[0].name
    guard claim.isClaim, key.starts(with: prefix) else {
      return "\(text(key)) was granted to a request for \(text(prefix))"
    }
    guard KeyStamp.dueTime(of: key[prefix.count...]) ?? 0 <= now else {
      return "\(text(key)) was claimed before it was due"
    }
    coverage.hit(.keyClaimed)
    claimedKeys.append(key)
    return grant(token, Acquire([Acquire.Target(key)], delay: claim.delay), to: request, at: now)
  }

  private mutating func unlock(_ fences: [Fence], by session: UInt64) -> String? {
    if let fence = fences.first(where: { grants[$0.token]?.session != session }) {
      return "a non-holder unlocked \(text(fence.lock)) with token \(fence.token)"
    }
    for fence in fences { grants[fence.token] = nil }
    return nil
  }

  /// Records the forced release of a grant, which may have been made in the same entry.
  mutating func revoke(_ token: UInt64) { grants[token] = nil }

  private mutating func revoke(
    _ name: [UInt8],
    through newestToken: UInt64,
    at time: UInt64
  ) -> String? {
    let tokens = grants.filter { $0.value.targets.contains { $0.name == name } }.keys
    let revoked = tokens.filter { $0 <= newestToken }
    for token in revoked { revoke(token) }
    // The model keeps the grants of expired sessions until their locks are granted again.
    guard revoked.isEmpty, let token = tokens.filter({ isIntact($0, at: time) }).max() else {
      return nil
    }
    return "\(text(name)) was revoked from token \(token) instead of token \(newestToken)"
  }

  private mutating func cancel(_ request: RequestID) {
    if waiters.removeValue(forKey: request) != nil { cancelledWaiters.insert(request) }
    grants = grants.filter { $0.value.request != request }
    cancelledRequests.insert(request)
  }

  private mutating func check(
    _ statuses: [GrantStatus],
    ofGrants tokens: [UInt64],
    in session: UInt64
  ) -> String? {
    guard statuses.count == tokens.count else { return "a renewal didn't report on every grant" }
    if statuses.contains(.denied) { coverage.hit(.grantDenied) }
    for (token, status) in zip(tokens, statuses)
    where (status == .notHeld) == (holder(of: token) == session) {
      return "a renewal wrongly reported token \(token) as \(status)"
    }
    return nil
  }

  private mutating func drop(_ name: [UInt8], from token: UInt64) {
    grants[token]?.isIntact = false
    grants[token]?.targets.removeAll { $0.name == name || name.isEmpty }
    if grants[token]?.targets.isEmpty == true { grants[token] = nil }
  }

  private mutating func check(_ release: Release, _ reply: Reply, of caller: UInt64) -> String? {
    let grant = grants[release.token]
    let names = grant?.targets.map(\.name) ?? []
    let isHeld =
      grant?.session == caller && (release.name.isEmpty || names.contains(release.name))
    switch reply {
    case .released:
      guard isHeld else {
        return "a non-holder released \(text(release.name)) with token \(release.token)"
      }
      drop(release.name, from: release.token)
      return nil
    case .failure(let failure) where failure.code == .lockNotHeld && isHeld:
      return "release of \(text(release.name)) was rejected, but token \(release.token) holds it"
    default: return nil
    }
  }

  private func check(_ fence: Fence, _ reply: Reply, at now: UInt64) -> String? {
    let grant = grants[fence.token]
    let coversLock = grant?.targets.contains { $0.name == fence.lock } ?? false
    let isValid = coversLock && isAlive(grant?.session ?? 0, at: now)
    switch reply {
    case .written where !isValid:
      return
        "write accepted with token \(fence.token), which does not hold \(text(fence.lock))"
    case .failure(let failure) where failure.code == .fenced && isValid:
      return
        "write rejected with token \(fence.token), which still holds \(text(fence.lock))"
    default: return nil
    }
  }
}

extension Acquire.Mode {
  /// Returns whether this mode can share a lock with `other`, given the permits already in use.
  fileprivate func isCompatible(_ other: Acquire.Mode, _ usedPermits: UInt64) -> Bool {
    switch (self, other) {
    case (.shared, .shared): true
    case (.permits(let count, let total), .permits): usedPermits + UInt64(count) <= UInt64(total)
    default: false
    }
  }
}
