import RoostBase
import RoostWire

/// Paginated listings of sessions, leases, and locks, using an ID or name as the cursor.
extension ReplicatedState {
  /// The time by which a query reports ages and TTLs, which differs between nodes.
  var displayTime: ClusterTime { max(time, estimatedTime) }

  private func remainingMilliseconds(_ deadline: UInt64) -> UInt64 {
    (deadline - min(deadline, displayTime.rawValue)) / 1_000_000
  }

  private func age(_ startTime: UInt64) -> UInt64 {
    (displayTime.rawValue - min(startTime, displayTime.rawValue)) / 1_000_000
  }

  /// Returns the slot at which a listing resumes after `id`, or the first slot if `id` is 0.
  private static func slot(after id: UInt64) -> Int { id == 0 ? 0 : Int(id >> 1 & 0xFF_FFFF) + 1 }

  func listSessions(after id: UInt64, _ limit: UInt32, into output: inout [UInt8]) {
    var list: [SessionInfo] = []
    let limit = min(Int(limit), limits.maxListItems)
    var next = Self.slot(after: id)
    while list.count < limit, let slot = sessions.firstUsed(from: next) {
      next = slot + 1
      guard let session = sessions[UInt32(slot)], !session.isNodeOwned else { continue }
      list.append(
        SessionInfo(
          id: SessionID(session.id),
          ttl: session.ttl / 1_000_000,
          remaining: session.isTerminating ? 0 : remainingMilliseconds(session.deadline),
          storedBytes: UInt64(session.replies.byteCount),
          attached: (keyCount(of: session.id), UInt64(session.lockRequestCount)),
          label: session.label
        )
      )
    }
    Reply.inspection(.sessions(list)).encode(into: &output)
  }

  /// Returns the number of keys attached to a lease or session.
  func keyCount(of id: UInt64) -> UInt64 {
    let start = MVCCStore.attachmentKey(id)
    let end = KeyRange(prefix: start).end
    return UInt64(keyspace.attachments.liveCount(from: start.span, to: end))
  }

  private func describe(_ lease: LeaseRecord) -> LeaseInfo {
    let remainingTTL = lease.isTerminating ? 0 : remainingMilliseconds(lease.deadline)
    return makeLeaseInfo(lease.id, lease.ttl, remainingTTL, owner: lease.owner)
  }

  /// Creates the `LeaseInfo` for a lease or session.
  ///
  /// A session is reported as its own owner.
  private func makeLeaseInfo(
    _ id: UInt64,
    _ ttl: UInt64,
    _ remainingTTL: UInt64,
    owner: UInt64
  ) -> LeaseInfo {
    LeaseInfo(
      id: id,
      ttl: ttl / 1_000_000,
      remaining: remainingTTL,
      owner: SessionID(owner),
      keyCount: keyCount(of: id)
    )
  }

  func listLeases(after id: UInt64, _ limit: UInt32, into output: inout [UInt8]) {
    var list: [LeaseInfo] = []
    let limit = min(Int(limit), limits.maxListItems)
    var lastID = id
    while list.count < limit, let slot = leases.firstUsed(after: lastID),
      let lease = leases[UInt32(slot)]
    {
      lastID = lease.id
      list.append(describe(lease))
    }
    Reply.inspection(.leases(list)).encode(into: &output)
  }

  func describe(
    lease id: UInt64,
    from firstKey: [UInt8],
    _ limit: UInt32,
    for principal: Principal,
    into output: inout [UInt8]
  ) throws(Failure) {
    let lease = liveLease(id).flatMap { leases[$0] }.map { describe($0) }
    let session = liveSession(SessionID(id)).flatMap { sessions[$0] }
    guard
      let info = lease
        ?? session.map({
          makeLeaseInfo($0.id, $0.ttl, remainingMilliseconds($0.deadline), owner: $0.id)
        })
    else {
      throw Failure(.leaseNotFound, detail: id)
    }
    guard canInspect(id, principal) else {
      // The caller can read one of the keys, which entitles it to only the TTL.
      let ttl = LeaseInfo(
        id: id,
        ttl: info.ttl,
        remaining: info.remaining,
        owner: .zero,
        keyCount: 1
      )
      return Reply.inspection(.lease(ttl, keys: [])).encode(into: &output)
    }
    var keys: [[UInt8]] = []
    var byteCount = 0
    let limit = min(Int(limit), limits.maxListItems)
    let end = KeyRange(prefix: MVCCStore.attachmentKey(id)).end
    let start = MVCCStore.attachmentKey(id, firstKey)
    keyspace.attachments.visit(from: start.span, to: end) { record in
      guard keys.count < limit, byteCount < limits.pageBytes else { return false }
      keys.append(Array(record.key[8...]))
      byteCount += record.keyByteCount
      return true
    }
    Reply.inspection(.lease(info, keys: keys)).encode(into: &output)
  }

  func listLocks(from name: [UInt8], _ limit: UInt32, into output: inout [UInt8]) {
    var list: [LockSummary] = []
    let limit = min(Int(limit), limits.maxListItems)
    locks.names.visit(from: name.span, to: nil) { record in
      guard list.count < limit else { return false }
      guard let lock = locks.records[UInt32(record.created)] else { return true }
      list.append(
        LockSummary(
          name: lock.name,
          holders: UInt64(lock.holders.count),
          waiters: UInt64(lock.waiters.count)
        )
      )
      return true
    }
    Reply.inspection(.locks(list)).encode(into: &output)
  }

  func describe(
    lock name: [UInt8],
    _ limit: UInt32,
    for principal: Principal,
    into output: inout [UInt8]
  ) {
    let slot = locks.lock(named: name)
    let lock = slot.flatMap { locks.records[$0] } ?? LockRecord(name: name, totalPermits: 0)
    let limit = min(Int(limit), limits.maxListItems)
    var info = LockInfo(
      counts: (UInt64(lock.holders.count), UInt64(lock.waiters.count)),
      remainingLockDelay: remainingMilliseconds(lock.delayDeadline),
      holders: describe(lock.holders, limit, principal),
      waiters: describe(lock.waiters, limit, principal)
    )
    info.newestToken = slot.flatMap(locks.newestGrant) ?? 0
    Reply.inspection(.lock(info)).encode(into: &output)
  }

  private func describe(
    _ list: LockEntryList,
    _ limit: Int,
    _ principal: Principal
  ) -> [LockRequestInfo] {
    var infos: [LockRequestInfo] = []
    var entrySlot = list.first
    while infos.count < limit, let current = locks.entries[entrySlot, orNone: LockTable.none] {
      entrySlot = current.next
      guard let request = locks.requests[current.requestSlot] else { continue }
      let (mode, permits, _) = current.mode.fields
      var info = LockRequestInfo()
      if canInspect(request.session, principal) {
        info.session = SessionID(request.session)
        info.sequence = SequenceNumber(request.sequence)
        info.owner = request.owner
        info.label = sessions[request.sessionSlot]?.label ?? []
      }
      info.token = request.token
      info.age = age(request.startTime)
      info.permits = mode == 2 ? permits : 1
      // A claim is reported as an exclusive lock.
      info.mode = current.mode == .claim ? 0 : mode
      infos.append(info)
    }
    return infos
  }
}
