import RoostBase
import RoostWire

/// Paginated listings of sessions, leases, and locks, using an ID or name as the cursor.
extension ReplicatedState {
  /// The time by which a query reports ages and TTLs, which differs between nodes.
  var displayTime: ClusterTime { max(time, estimatedTime) }

  private func remainingMilliseconds(_ deadline: ClusterTime) -> UInt64 {
    deadline.nanoseconds(since: displayTime) / 1_000_000
  }

  private func age(_ startTime: ClusterTime) -> UInt64 {
    displayTime.nanoseconds(since: startTime) / 1_000_000
  }

  func listSessions(after id: SessionID, _ limit: UInt32, into output: inout [UInt8]) {
    var list: [SessionInfo] = []
    let limit = min(Int(limit), limits.maxListItems)
    var next = sessions.slot(after: id.rawValue)
    while list.count < limit, let slot = sessions.firstUsed(from: next) {
      next = slot + 1
      guard let session = sessions[UInt32(slot)], !session.isNodeOwned else { continue }
      list.append(
        SessionInfo(
          id: session.id,
          ttl: session.ttl / 1_000_000,
          remaining: session.isTerminating ? 0 : remainingMilliseconds(session.deadline),
          storedBytes: UInt64(session.replies.byteCount),
          attached: (keyCount(of: session.id.asLease), UInt64(session.lockRequestCount)),
          label: session.label
        )
      )
    }
    Reply.inspection(.sessions(list)).encode(into: &output)
  }

  /// Returns the number of keys attached to a lease or session.
  func keyCount(of id: LeaseNumber) -> UInt64 {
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
    _ id: LeaseNumber,
    _ ttl: UInt64,
    _ remainingTTL: UInt64,
    owner: SessionID
  ) -> LeaseInfo {
    LeaseInfo(
      id: id.rawValue,
      ttl: ttl / 1_000_000,
      remaining: remainingTTL,
      owner: owner,
      keyCount: keyCount(of: id)
    )
  }

  func listLeases(after id: LeaseNumber, _ limit: UInt32, into output: inout [UInt8]) {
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
    lease id: LeaseNumber,
    from firstKey: [UInt8],
    _ limit: UInt32,
    for principal: Principal,
    into output: inout [UInt8]
  ) throws(Failure) {
    let lease = liveLease(id).flatMap { leases[$0] }.map { describe($0) }
    let session = liveSession(id.asSession).flatMap { sessions[$0] }
    guard
      let info = lease
        ?? session.map({
          makeLeaseInfo($0.id.asLease, $0.ttl, remainingMilliseconds($0.deadline), owner: $0.id)
        })
    else {
      throw Failure(.leaseNotFound, detail: id)
    }
    guard canInspect(id, principal) else {
      // The caller can read one of the keys, which entitles it to only the TTL.
      let ttl = LeaseInfo(
        id: id.rawValue,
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
      guard let lock = locks.records[UInt32(record.payload)] else { return true }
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
    info.newestToken = slot.flatMap(locks.newestGrant)?.rawValue ?? 0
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
      if canInspect(request.session.asLease, principal) {
        info.session = request.session
        info.sequence = SequenceNumber(request.sequence)
        info.owner = request.owner
        info.label = sessions[request.sessionSlot]?.label ?? []
      }
      info.token = request.token.rawValue
      info.age = age(request.startTime)
      info.permits = mode == 2 ? permits : 1
      // A claim is reported as an exclusive lock.
      info.mode = current.mode == .claim ? 0 : mode
      infos.append(info)
    }
    return infos
  }
}
