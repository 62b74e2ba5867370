import RoostBase
@testable import RoostStore
import RoostWire

/// Lock operations, implemented as linear scans over a single list of requests in log order.
extension Model {
  mutating func executeLockCommand(
    _ command: Command,
    _ session: UInt64?,
    _ sequence: UInt64
  ) throws(Failure) -> Reply {
    switch command {
    case .acquire(let acquire): return try self.acquire(acquire, session, sequence)
    case .release(let release): return try self.release(release, session)
    case .cancelAcquire(let acquireSequence):
      return try cancel(acquireSequence.rawValue, before: sequence, session)
    case .forceRelease(let name, let token): return try forceRelease(name, through: token)
    case .keepAliveWithGrants(let tokens):
      _ = try execute(.keepAlive, session, sequence)
      let held = lockRequests.filter { $0.session == session && $0.token != 0 }.map(\.token)
      return .grants(tokens.map { held.contains($0) ? .held : .notHeld })
    case .bindPrefix(let bind):
      guard bindings.count < limits.bindings else {
        throw Failure(.limitReached, detail: UInt64(limits.bindings))
      }
      bindings.removeAll { $0.prefix == bind.prefix }
      bindings.append((bind.prefix, bind.lock))
      return .done
    case .unbindPrefix(let prefix):
      bindings.removeAll { $0.prefix == prefix }
      return .done
    default: throw Failure(.unsupported)
    }
  }

  func isFenceValid(_ fence: Fence) -> Bool {
    lockRequests.contains { request in
      request.token == fence.token && request.token != 0 && session(request.session) != nil
        && request.targets.contains { $0.name == fence.lock }
    }
  }

  private func holders(of name: [UInt8]) -> [ModelLockRequest] {
    lockRequests.filter { $0.token != 0 && $0.targets.contains { $0.name == name } }
      .sorted { $0.token < $1.token }
  }

  private func waiters(of name: [UInt8]) -> [ModelLockRequest] {
    lockRequests.filter { $0.token == 0 && $0.targets.contains { $0.name == name } }
  }

  /// Returns whether the lock can accept another holder, ignoring any waiters.
  private func isAvailable(_ target: Acquire.Target) -> Bool {
    let holders = holders(of: target.name)
    if let lock = locks.first(where: { $0.name == target.name }), lock.delayDeadline > time {
      return false
    }
    return admits(target, beside: holders)
  }

  private mutating func acquire(
    _ acquire: Acquire,
    _ session: UInt64?,
    _ sequence: UInt64
  ) throws(Failure) -> Reply {
    guard let session else { throw Failure(.sessionRequired) }
    for (index, target) in acquire.targets.enumerated() {
      var total: UInt32 = 0
      if case .permits(_, let permits) = target.mode { total = permits }
      if let lock = locks.first(where: { $0.name == target.name }), lock.total != total {
        throw Failure(.lockModeMismatch, bytes: target.name)
      }
      if acquire.targets[..<index].contains(where: { $0.name == target.name }) {
        throw Failure(.lockAlreadyHeld, bytes: target.name)
      }
    }
    let entryCount = lockRequests.reduce(0) { $0 + $1.targets.count }
    guard entryCount < limits.lockRequests else {
      throw Resource.locks.failure(.table, limit: limits.lockRequests)
    }
    let isFree = acquire.targets.allSatisfy { waiters(of: $0.name).isEmpty && isAvailable($0) }
    if !isFree { try validateWait(acquire, session) }
    return add(acquire, session, sequence, isFree: isFree)
  }

  private mutating func add(
    _ acquire: Acquire,
    _ session: UInt64,
    _ sequence: UInt64,
    isFree: Bool
  ) -> Reply {
    let wait = acquire.wait > UInt64.max / 1_000_000 ? .max : acquire.wait * 1_000_000
    let request = ModelLockRequest(
      id: nextRequestID,
      session: session,
      sequence: sequence,
      owner: acquire.owner,
      parent: parent(of: acquire, session),
      targets: acquire.targets,
      delay: min(acquire.delay, 60_000) * 1_000_000,
      deadline: wait > UInt64.max - time ? .max : time + wait,
      startTime: time
    )
    nextRequestID += 1
    slotIDByRequest[request.id] = requestSlotIDs.next()
    for target in acquire.targets where !locks.contains(where: { $0.name == target.name }) {
      var total: UInt32 = 0
      if case .permits(_, let permits) = target.mode { total = permits }
      locks.append((target.name, lockIDs.next(), total, 0))
    }
    lockRequests.append(request)
    guard isFree else {
      let queuePosition = acquire.targets.map { waiters(of: $0.name).count - 1 }.max() ?? 0
      return .lock(.waiting(ahead: UInt64(queuePosition)))
    }
    grant(lockRequests.count - 1)
    return .lock(.granted(token: lastToken))
  }

  func state(of request: ModelLockRequest) -> LockState {
    guard request.token == 0 else { return .granted(token: request.token) }
    let queuePosition = request.targets.map { waiters(of: $0.name).count - 1 }.max() ?? 0
    return .waiting(ahead: UInt64(queuePosition))
  }

  private mutating func grant(_ index: Int) {
    lastToken += 1
    lockRequests[index].token = lastToken
    lockRequests[index].startTime = time
  }

  private func parent(of acquire: Acquire, _ session: UInt64) -> UInt64 {
    lockRequests.contains { $0.token == acquire.parent && $0.session == session }
      ? acquire.parent : 0
  }

  /// Returns whether a lock would accept `target` if it had only the given holders.
  private func admits(_ target: Acquire.Target, beside holders: [ModelLockRequest]) -> Bool {
    let modes = holders.compactMap { $0.targets.first { $0.name == target.name }?.mode }
    switch target.mode {
    case .exclusive, .claim: return modes.isEmpty
    case .shared: return !modes.contains(.exclusive)
    case .permits(let permits, let total):
      return modes.reduce(UInt64(permits)) { $0 + UInt64($1.fields.taken) } <= UInt64(total)
    }
  }

  /// Throws if the requester already holds one of the locks, has a zero timeout, or would deadlock.
  private func validateWait(_ acquire: Acquire, _ session: UInt64) throws(Failure) {
    let new = ModelLockRequest(
      id: .max,
      session: session,
      sequence: 0,
      owner: acquire.owner,
      parent: parent(of: acquire, session),
      targets: acquire.targets,
      delay: 0,
      deadline: 0,
      startTime: 0
    )
    var ancestors = [new.parent]
    while let last = ancestors.last, last != 0 {
      ancestors.append(lockRequests.first { $0.token == last }?.parent ?? 0)
    }
    for target in acquire.targets {
      let own = holders(of: target.name).filter {
        $0.session == session && ($0.owner == new.owner || ancestors.contains($0.token))
      }
      if !admits(target, beside: own) { throw Failure(.lockAlreadyHeld, bytes: target.name) }
    }
    guard acquire.wait > 0 else { throw Failure(.lockBusy, bytes: acquire.targets[0].name) }
    var stuck = lockRequests + [new]
    while let index = stuck.firstIndex(where: { blockers(of: $0, among: stuck).isEmpty }) {
      stuck.remove(at: index)
    }
    var visited: [Int] = []
    var pending = blockers(of: new, among: stuck)
    while let request = pending.popLast() {
      if request.id == new.id { throw Failure(.deadlock, bytes: validatedCycle(acquire, session)) }
      guard !visited.contains(request.id) else { continue }
      visited.append(request.id)
      pending += blockers(of: request, among: stuck)
    }
  }

  /// Returns the deadlock cycle that the real store reported in `hint`, or an empty array if that
  /// cycle isn't valid.
  ///
  /// A valid cycle starts at a requested lock and leads through its holders back to the requester.
  private func validatedCycle(_ acquire: Acquire, _ session: UInt64) -> [UInt8] {
    guard case .failure(let failure) = hint else { return [] }
    var input = failure.bytes.span
    var edges: [(lock: [UInt8], holder: UInt64)] = []
    do throws(WireError) {
      while !input.isEmpty { edges.append((try input.readLockName(), try input.read())) }
    } catch { return [] }
    let isCycle =
      acquire.targets.contains { $0.name == edges.first?.lock } && edges.last?.holder == session
      && edges.allSatisfy { edge in
        lockRequests.contains { request in
          request.session == edge.holder && request.targets.contains { $0.name == edge.lock }
        }
      }
    return isCycle ? failure.bytes : []
  }

  /// Returns the requests that prevent `request` from finishing, if only `others` remain.
  private func blockers(
    of request: ModelLockRequest,
    among others: [ModelLockRequest]
  ) -> [ModelLockRequest] {
    guard request.token == 0 else {
      return others.filter { other in
        other.parent == request.token
          || other.token == 0 && other.session == request.session && other.owner == request.owner
      }
    }
    return request.targets.flatMap { target in
      let users = others.filter { $0.targets.contains { $0.name == target.name } }
      let holders = users.filter { $0.token != 0 }
      return users.filter { $0.token == 0 && $0.id < request.id }
        + (admits(target, beside: holders) ? [] : holders)
    }
  }

  private mutating func release(_ release: Release, _ session: UInt64?) throws(Failure) -> Reply {
    let index = lockRequests.firstIndex { $0.token == release.token && $0.token != 0 }
    guard let session, let index, lockRequests[index].session == session else {
      throw Failure(.lockNotHeld, bytes: release.name)
    }
    let requestID = lockRequests[index].id
    guard !release.name.isEmpty else {
      removeLockRequest(requestID, appliesDelay: false)
      return .released
    }
    guard lockRequests[index].targets.contains(where: { $0.name == release.name }) else {
      throw Failure(.lockNotHeld, bytes: release.name)
    }
    removeTarget(requestID, release.name)
    grantWaiters([release.name])
    return .released
  }

  private mutating func removeTarget(_ requestID: Int, _ name: [UInt8]) {
    guard let index = lockRequests.firstIndex(where: { $0.id == requestID }) else { return }
    lockRequests[index].targets.removeAll { $0.name == name }
    guard lockRequests[index].targets.isEmpty else { return }
    lockRequests.remove(at: index)
    if let id = slotIDByRequest.removeValue(forKey: requestID) { requestSlotIDs.release(id) }
  }

  mutating func removeLockRequest(_ requestID: Int, appliesDelay: Bool) {
    guard let request = lockRequests.first(where: { $0.id == requestID }) else { return }
    let names = request.targets.map { $0.name }
    removeTargets(of: request, delaying: appliesDelay ? names : [])
    grantWaiters(names)
  }

  private mutating func removeTargets(of request: ModelLockRequest, delaying names: [[UInt8]]) {
    for target in request.targets {
      if names.contains(target.name), request.token != 0, request.delay > 0,
        let lock = locks.firstIndex(where: { $0.name == target.name })
      {
        locks[lock].delayDeadline = max(locks[lock].delayDeadline, time + request.delay)
      }
      removeTarget(request.id, target.name)
    }
  }

  private mutating func cancel(
    _ sequence: UInt64,
    before end: UInt64,
    _ session: UInt64?
  ) throws(Failure) -> Reply {
    guard let session, let index = self.session(session) else { throw Failure(.sessionRequired) }
    guard sequence < end else { throw Failure(.malformed) }
    if let request = lockRequests.last(where: { $0.session == session && $0.sequence == sequence })
    {
      if request.token == 0 { resolve(request.id, .failure(Failure(.lockCancelled))) }
      removeLockRequest(request.id, appliesDelay: false)
    } else if sequence >= sessions[index].firstIncomplete, !hasStoredReply(sequence, session) {
      sessions[index].storedReplies.append((sequence, Failure(.requestAborted).encoded()))
    }
    return .done
  }

  private func hasStoredReply(_ sequence: UInt64, _ session: UInt64) -> Bool {
    self.session(session).map { index in
      sessions[index].storedReplies.contains { $0.sequence == sequence }
    } ?? false
  }

  private mutating func forceRelease(
    _ name: [UInt8],
    through token: UInt64
  ) throws(Failure) -> Reply {
    let allHolders = self.holders(of: name)
    guard let newest = allHolders.map(\.token).max() else {
      throw Failure(.lockNotHeld, bytes: name)
    }
    let holders = allHolders.filter { $0.token <= token }
    guard !holders.isEmpty else { throw Failure(.conditionFailed, detail: newest) }
    let otherNames = holders.flatMap(\.targets).map(\.name).filter { $0 != name }
    for request in holders {
      events.append(
        (request.session, request.sequence, .lockLost(token: request.token, name: name))
      )
      removeTargets(of: request, delaying: otherNames)
    }
    grantWaiters(otherNames + [name])
    return .done
  }

  mutating func resolve(_ requestID: Int, _ reply: Reply) {
    guard let request = lockRequests.first(where: { $0.id == requestID }) else { return }
    if let index = sessions.firstIndex(where: { $0.id == request.session }),
      let replyIndex = sessions[index].storedReplies.firstIndex(where: {
        $0.sequence == request.sequence
      })
    {
      sessions[index].storedReplies[replyIndex].sequence = 0
      sessions[index].storedReplies.append((request.sequence, reply.encoded()))
    }
    events.append(
      (request.session, request.sequence, .lockResolved(SequenceNumber(request.sequence), reply))
    )
  }

  /// Grants the given locks to eligible waiters, processing `names` in reverse order.
  ///
  /// Granting a multi-lock request can unblock waiters on its other locks, so those locks are
  /// processed too.
  mutating func grantWaiters(_ names: [[UInt8]]) {
    var pending = names
    var granted: [Int] = []
    while let name = pending.last {
      let first = waiters(of: name).first
      if let first, canGrant(first),
        let index = lockRequests.firstIndex(where: { $0.id == first.id })
      {
        grant(index)
        granted.append(first.id)
        if first.targets.count > 1 {
          pending.insert(contentsOf: first.targets.map { $0.name }, at: 0)
        }
      } else {
        pending.removeLast()
        removeIfUnused(name)
      }
    }
    for requestID in granted {
      let token = lockRequests.first { $0.id == requestID }?.token ?? 0
      resolve(requestID, .lock(.granted(token: token)))
    }
  }

  private func canGrant(_ request: ModelLockRequest) -> Bool {
    session(request.session) != nil
      && request.targets.allSatisfy { target in
        waiters(of: target.name).first?.id == request.id && isAvailable(target)
      }
  }

  private mutating func removeIfUnused(_ name: [UInt8]) {
    guard holders(of: name).isEmpty, waiters(of: name).isEmpty,
      let index = locks.firstIndex(where: { $0.name == name }), locks[index].delayDeadline == 0
    else { return }
    lockIDs.release(locks[index].id)
    locks.remove(at: index)
  }

  // MARK: Inspection

  func read(lock name: [UInt8], _ limit: UInt32) -> Reply {
    let holders = holders(of: name)
    let waiters = waiters(of: name)
    let delayDeadline = locks.first { $0.name == name }?.delayDeadline ?? 0
    let limit = min(Int(limit), limits.maxListItems)
    var info = LockInfo(
      counts: (UInt64(holders.count), UInt64(waiters.count)),
      remainingLockDelay: (delayDeadline - min(delayDeadline, time)) / 1_000_000,
      holders: holders.prefix(limit).map { describe($0, name) },
      waiters: waiters.prefix(limit).map { describe($0, name) }
    )
    info.newestToken = holders.map(\.token).max() ?? 0
    return .inspection(.lock(info))
  }

  private func describe(_ request: ModelLockRequest, _ name: [UInt8]) -> LockRequestInfo {
    var info = LockRequestInfo()
    info.session = SessionID(request.session)
    info.sequence = SequenceNumber(request.sequence)
    info.owner = request.owner
    info.token = request.token
    info.age = (time - request.startTime) / 1_000_000
    let (mode, permits, _) =
      request.targets.first { $0.name == name }?.mode.fields ?? (kind: 0, taken: 0, total: 0)
    info.mode = mode
    info.permits = mode == 2 ? permits : 1
    info.label = sessions.first { $0.id == request.session }?.label ?? []
    return info
  }

  func read(locksFrom name: [UInt8], _ limit: UInt32) -> Reply {
    let names = locks.map { $0.name }.filter { !$0.lexicographicallyPrecedes(name) }
      .sorted { $0.lexicographicallyPrecedes($1) }
    let list = names.prefix(min(Int(limit), limits.maxListItems)).map { name in
      LockSummary(
        name: name,
        holders: UInt64(holders(of: name).count),
        waiters: UInt64(waiters(of: name).count)
      )
    }
    return .inspection(.locks(list))
  }

  private func read(
    lease id: UInt64,
    keysFrom startKey: [UInt8],
    _ limit: UInt32
  ) throws(Failure) -> Reply {
    let info = lease(id).map { describe(leases[$0]) }
    guard let info = info ?? session(id).map({ describe(asLease: sessions[$0]) }) else {
      throw Failure(.leaseNotFound, detail: id)
    }
    let keys = keys(in: KeyRange(from: startKey, to: nil)).filter { $0.lease == id }.map { $0.key }
    return .inspection(.lease(info, keys: Array(keys.prefix(min(Int(limit), limits.maxListItems)))))
  }

  func read(_ query: Query) -> Reply {
    do throws(Failure) {
      switch query {
      case .get(let get): return try read(get)
      case .range(let range): return try read(range)
      case .lock(let name, let limit): return read(lock: name, limit)
      case .locks(let name, let limit): return read(locksFrom: name, limit)
      case .lease(let id, let limit): return try read(lease: id, keysFrom: [], limit)
      case .leaseKeys(let id, let key, let limit):
        return try read(lease: id, keysFrom: key, limit)
      case .leases(_, let limit):
        let sorted = leases.sorted {
          IDAllocator.slot(assignedLeaseIDs[$0.id] ?? $0.id)
            < IDAllocator.slot(assignedLeaseIDs[$1.id] ?? $1.id)
        }
        return .inspection(
          .leases(sorted.prefix(min(Int(limit), limits.maxListItems)).map { describe($0) })
        )
      case .sessions(_, let limit):
        let sorted = sessions.sorted { IDAllocator.slot($0.id) < IDAllocator.slot($1.id) }
        return .inspection(
          .sessions(sorted.prefix(min(Int(limit), limits.maxListItems)).map { describe($0) })
        )
      case .transaction(let transaction):
        var copy = self
        return try copy.execute(Operation.transaction(transaction), 0)
      case .status: return .done
      case .machine, .currentUser, .currentRoles, .users, .permission, .changes, .keyCount:
        throw Failure(.unsupported)
      }
    } catch {
      return .failure(error)
    }
  }

  private func describe(_ lease: Lease) -> LeaseInfo {
    LeaseInfo(
      id: lease.id,
      ttl: lease.ttl / 1_000_000,
      remaining: (lease.deadline - min(lease.deadline, time)) / 1_000_000,
      owner: SessionID(lease.owner),
      keyCount: keyCount(of: lease.id)
    )
  }

  private func keyCount(of id: UInt64) -> UInt64 {
    UInt64(keys(in: .all).filter { $0.lease == id }.count)
  }

  private func describe(asLease session: Session) -> LeaseInfo {
    LeaseInfo(
      id: session.id,
      ttl: session.ttl / 1_000_000,
      remaining: (session.deadline - min(session.deadline, time)) / 1_000_000,
      owner: SessionID(session.id),
      keyCount: keyCount(of: session.id)
    )
  }

  private func describe(_ session: Session) -> SessionInfo {
    SessionInfo(
      id: SessionID(session.id),
      ttl: session.ttl / 1_000_000,
      remaining: (session.deadline - min(session.deadline, time)) / 1_000_000,
      storedBytes: UInt64(session.storedBytes),
      attached: (
        keyCount(of: session.id), UInt64(lockRequests.filter { $0.session == session.id }.count)
      ),
      label: session.label
    )
  }
}
