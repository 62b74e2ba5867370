import RoostBase
import RoostWire

/// Locks: taken, given back, taken away.
extension ReplicatedState {
  mutating func acquire(
    _ acquire: Acquire,
    by caller: Caller,
    into output: inout AppliedOutput
  ) throws(Failure) {
    guard let slot = caller.slot else { throw Failure(.sessionRequired) }
    if try reenter(acquire, by: caller, into: &output) { return }
    try check(acquire.targets)
    guard locks.lockRequests.count < limits.claims, locks.lockRequests.hasCapacity,
      locks.locks.hasCapacity,
      locks.entries.count < limits.claims * 2
    else { throw Failure(.limitReached, detail: UInt64(limits.claims)) }
    let now = time.rawValue
    let isFree = locks.isFree(acquire.targets, at: now)
    if !isFree { try checkCanWait(acquire, by: caller) }
    let deadline = isFree ? 0 : now.addingCapped(acquire.wait.millisecondsCapped)
    let claim = LockRequest(
      session: caller.session.rawValue,
      sessionSlot: slot,
      sequence: caller.sequence.rawValue,
      owner: acquire.owner,
      delay: min(acquire.delay, StateLimits.maxLockDelay) * 1_000_000,
      since: now,
      deadline: deadline
    )
    let added = locks.add(claim, acquire.targets, isGranted: isFree)
    link(added, to: slot)
    guard !isFree else {
      let token = locks.grant(added, wasWaiting: false, at: now)
      return output.reply(.lock(.granted(token: token)))
    }
    if deadline != .max {
      timers.insert(
        Timer(time: deadline, kind: .claimDeadline, id: locks.lockRequests.id(ofSlot: added))
      )
    }
    output.reply(.lock(.waiting(ahead: ahead(of: added))))
  }

  /// Refuses wants that name a lock twice or ask for permits it does not have.
  private func check(_ wants: [Acquire.Target]) throws(Failure) {
    for (index, want) in wants.enumerated() {
      if let lock = locks.lock(named: want.name) {
        guard locks.locks.withElement(lock, { LockTable.isCompatible($0, want.mode) }) else {
          throw Failure(.lockModeMismatch, bytes: want.name)
        }
      }
      guard !wants[..<index].contains(where: { $0.name == want.name }) else {
        throw Failure(.lockAlreadyHeld, bytes: want.name)
      }
    }
  }

  /// Refuses to wait where the caller will not, or where nobody would ever get on.
  private func checkCanWait(_ acquire: Acquire, by caller: Caller) throws(Failure) {
    let asker = (session: caller.session.rawValue, owner: acquire.owner)
    let circle = locks.cycle(closedBy: acquire.targets, of: asker)
    if let circle {
      if circle.count == 1 {
        throw Failure(.lockAlreadyHeld, bytes: circle[0].lock)
      }
      if acquire.wait > 0 { throw Failure(.deadlock, bytes: Self.encoded(circle)) }
    }
    guard acquire.wait > 0 else { throw Failure(.lockBusy, bytes: acquire.targets[0].name) }
  }

  /// The circle as a failure carries it: for each lock its name and who holds it.
  private static func encoded(_ circle: [LockTable.Link]) -> [UInt8] {
    var bytes: [UInt8] = []
    for link in circle {
      guard bytes.count + link.lock.count + 10 <= Failure.byteLimit else { break }
      bytes.append(short: link.lock)
      bytes.append(littleEndian: link.holder)
    }
    return bytes
  }

  /// Takes a lock once more for an owner that holds it, if that was asked for; answers whether it was.
  private mutating func reenter(
    _ acquire: Acquire,
    by caller: Caller,
    into output: inout AppliedOutput
  ) throws(Failure) -> Bool {
    guard acquire.isReentrant else { return false }
    let owner = (session: caller.session.rawValue, owner: acquire.owner)
    guard let part = locks.heldEntry(of: acquire.targets[0], by: owner),
      let (depth, claim) = locks.entries[part].map({ ($0.depth, $0.claim) })
    else { return false }
    guard depth < .max else { throw Failure(.limitReached) }
    locks.entries.update(part) { $0.depth += 1 }
    output.reply(.lock(.granted(token: locks.lockRequests[claim]?.token ?? 0)))
    return true
  }

  /// Where the claim of an acknowledged acquire stands that had to wait: a retry finds its place.
  func lockRequestState(of caller: Caller) -> LockState? {
    guard
      let claim = locks.claim(ofRequest: caller.sequence.rawValue, by: caller.session.rawValue),
      let (isWaiting, token) = locks.lockRequests[claim].map({ ($0.isWaiting, $0.token) })
    else { return nil }
    if isWaiting { return .waiting(ahead: ahead(of: claim)) }
    return locks.isRevoked(claim) ? nil : .granted(token: token)
  }

  /// The claim of an acquire that waits, or waited, or whose reply, a grant, the session has not acknowledged.
  private func claim(ofRequest sequence: UInt64, by caller: Caller, _ slot: UInt32) -> UInt32? {
    let session = caller.session.rawValue
    if let claim = locks.claim(ofRequest: sequence, by: session) { return claim }
    var stored: [UInt8] = []
    let isStored = sessions.withElement(slot) { session in
      session.replies.append(replyTo: sequence, to: &stored)
    }
    guard isStored, case .lock(.granted(let token))? = try? Reply(decodingAll: stored),
      let claim = locks.claim(withToken: token), locks.lockRequests[claim]?.session == session,
      locks.lockRequests[claim]?.sequence == sequence
    else { return nil }
    return claim
  }

  private func ahead(of claim: UInt32) -> UInt64 {
    var most = 0
    for part in locks.entrySlots(claim) {
      guard let lock = locks.entries[part]?.lock else { continue }
      most = max(most, locks.locks.withElement(lock) { $0.waiters.count - 1 })
    }
    return UInt64(most)
  }

  mutating func release(
    _ release: Release,
    by caller: Caller,
    into output: inout AppliedOutput
  ) throws(Failure) {
    guard let claim = locks.claim(withToken: release.token),
      locks.lockRequests[claim]?.session == caller.session.rawValue, caller.slot != nil
    else { throw Failure(.lockNotHeld, bytes: release.name) }
    guard !release.name.isEmpty else {
      guard !locks.isRevoked(claim) else { throw Failure(.lockNotHeld, bytes: release.name) }
      removeLockRequest(claim, appliesDelay: false, into: &output)
      return output.reply(.released(depth: 0))
    }
    guard let lock = locks.lock(named: release.name), let part = locks.part(of: claim, in: lock),
      locks.locks.withElement(lock, { $0.revokedThrough < release.token })
    else { throw Failure(.lockNotHeld, bytes: release.name) }
    let depth = (locks.entries[part]?.depth ?? 1) - 1
    if depth > 0 {
      locks.entries.update(part) { $0.depth = depth }
    } else {
      removeLockEntry(part, of: claim)
      advance([lock], into: &output)
    }
    output.reply(.released(depth: depth))
  }

  mutating func cancelAcquire(
    _ sequence: SequenceNumber,
    by caller: Caller,
    into output: inout AppliedOutput
  ) throws(Failure) {
    guard let slot = caller.slot else { throw Failure(.sessionRequired) }
    guard let claim = claim(ofRequest: sequence.rawValue, by: caller, slot),
      let (isWaiting, token) = locks.lockRequests[claim].map({ ($0.isWaiting, $0.token) }),
      isWaiting || !locks.isRevoked(claim)
    else { throw Failure(.lockNotHeld) }
    guard isWaiting else { return output.reply(.lock(.granted(token: token))) }
    resolve(claim, .failure(Failure(.lockCancelled)), into: &output)
    removeLockRequest(claim, appliesDelay: false, into: &output)
    output.reply(.done)
  }

  mutating func forceRelease(
    _ name: [UInt8],
    into output: inout AppliedOutput
  ) throws(Failure) {
    guard let lock = locks.lock(named: name), let newest = locks.newestGrant(of: lock) else {
      throw Failure(.lockNotHeld, bytes: name)
    }
    locks.locks.update(lock) { $0.revokedThrough = newest }
    removeRevokedGrants(lock, into: &output)
    output.reply(.done)
  }

  /// Takes away grants that an operator ended and tells their sessions, in steps; then others get on.
  private mutating func removeRevokedGrants(_ lock: UInt32, into output: inout AppliedOutput) {
    while let part = locks.firstRevokedEntry(of: lock), let holder = locks.entries[part] {
      guard stepsLeft > 0 else { return scheduleAdvance(with: lock) }
      stepsLeft -= LockTable.stepsPerLock
      if let claim = locks.lockRequests[holder.claim], let name = locks.locks[lock]?.name {
        output.push(
          .lockLost(token: claim.token, name: name),
          to: SessionID(claim.session),
          about: SequenceNumber(claim.sequence)
        )
      }
      removeLockEntry(part, of: holder.claim)
    }
    advance([lock], into: &output)
  }

  private mutating func scheduleAdvance(with lock: UInt32) {
    let id = locks.locks.id(ofSlot: lock)
    timers.insert(Timer(time: time.rawValue, kind: .lockAdvance, id: id))
  }

  /// Whether a grant of that token still holds that lock, and its session lives.
  func holds(_ lockGuard: Fence) -> Bool {
    guard let claim = locks.claim(withToken: lockGuard.token),
      let lock = locks.lock(named: lockGuard.lock), locks.part(of: claim, in: lock) != nil,
      locks.locks.withElement(lock, { $0.revokedThrough < lockGuard.token }),
      let session = locks.lockRequests[claim]?.session
    else { return false }
    return liveSession(SessionID(session)) != nil
  }

  /// Bound prefixes that are looked at for one key; only prefixes chosen to that end can make it more.
  private static let maxBindingLookups = 64

  /// The lock that the longest bound prefix of `key` names, if one is bound; and how many were looked at.
  func binding(of key: [UInt8]) -> (lock: [UInt8]?, looks: Int) {
    guard locks.bindings.count > 0 else { return (nil, 0) }
    let start: [UInt8] = []
    var upTo = key
    var looks = 0
    while looks < Self.maxBindingLookups {
      looks += 1
      var found: KeyRecord?
      locks.bindings.visit(from: start.span, to: upTo + [0], isReverse: true) { record in
        found = record
        return false
      }
      guard let found else { return (nil, looks) }
      let prefix = found.key
      if upTo.starts(with: prefix) { return (found.value, looks) }
      // A shorter prefix of the key cannot be longer than what both have in common.
      upTo = Array(upTo[..<RecordTreeNode.commonPrefix(prefix.span, upTo.span)])
    }
    return (nil, .max)
  }

  mutating func bind(_ bind: BindPrefix, into output: inout AppliedOutput) throws(Failure) {
    guard locks.bindings.count < limits.bindings else {
      throw Failure(.limitReached, detail: UInt64(limits.bindings))
    }
    let numbers = KeyRecord.Metadata(modified: 0, created: 0, version: 1, lease: 0, position: 0)
    locks.bindings.set(bind.prefix.span, bind.lock.span, numbers)
    output.reply(.done)
  }

  mutating func unbind(_ prefix: [UInt8], into output: inout AppliedOutput) {
    locks.bindings.remove(prefix.span)
    output.reply(.done)
  }
}

/// What moves claims on: grants, deadlines, ends.
extension ReplicatedState {
  /// Tells a waiting claim's request how it ended, now and at every retry.
  mutating func resolve(
    _ claim: UInt32,
    _ reply: Reply,
    into output: inout AppliedOutput
  ) {
    guard let claim = locks.lockRequests[claim] else { return }
    let bytes = reply.encoded()
    _ = updateReplies(of: claim.sessionSlot) { session in
      // The session has not acknowledged it: a retry must learn what became of it.
      if session.replies.remove(claim.sequence) {
        session.replies.append(bytes.span, for: claim.sequence)
      }
    }
    let sequence = SequenceNumber(claim.sequence)
    output.push(.lockResolved(sequence, reply), to: SessionID(claim.session), about: sequence)
  }

  /// Gives what became free to those who wait.
  mutating func advance(_ freed: [UInt32], into output: inout AppliedOutput) {
    var open = freed
    let granted = locks.advance(
      &open,
      steps: &stepsLeft,
      at: time.rawValue,
      sessions: sessions
    )
    for claim in granted {
      let token = locks.lockRequests[claim]?.token ?? 0
      resolve(claim, .lock(.granted(token: token)), into: &output)
    }
    for lock in Set(open).sorted() { scheduleAdvance(with: lock) }
  }

  /// Takes one part from a claim, and the claim away if it was the last.
  private mutating func removeLockEntry(_ part: UInt32, of claim: UInt32) {
    guard locks.remove(part) else { return }
    unlink(claim)
    locks.removeEmpty(claim)
  }

  /// Takes a whole claim away and gives on what it held; its locks rest first if they must.
  mutating func removeLockRequest(
    _ claim: UInt32,
    appliesDelay: Bool,
    into output: inout AppliedOutput
  ) {
    guard let removed = locks.lockRequests[claim] else { return }
    var freed: [UInt32] = []
    let until = appliesDelay && !removed.isWaiting ? time.rawValue.addingCapped(removed.delay) : 0
    for part in locks.entrySlots(claim) {
      guard let lock = locks.entries[part]?.lock else { continue }
      freed.append(lock)
      let isVoid = locks.locks.withElement(lock) { removed.token <= $0.revokedThrough }
      if until > time.rawValue, !isVoid { applyLockDelay(lock, until: until) }
      _ = locks.remove(part)
    }
    unlink(claim)
    locks.removeEmpty(claim)
    advance(freed, into: &output)
  }

  private mutating func applyLockDelay(_ lock: UInt32, until: UInt64) {
    locks.locks.update(lock) { $0.lockDelayDeadline = max($0.lockDelayDeadline, until) }
    timers.insert(Timer(time: until, kind: .lockDelay, id: locks.locks.id(ofSlot: lock)))
  }

  private mutating func link(_ claim: UInt32, to session: UInt32) {
    let next =
      sessions.update(session) { session in
        let next = session.firstLockRequest
        session.firstLockRequest = claim
        session.lockRequestCount += 1
        return next
      } ?? LockTable.none
    locks.lockRequests.update(claim) { $0.nextInSession = next }
    if next != LockTable.none { locks.lockRequests.update(next) { $0.previousInSession = claim } }
  }

  private mutating func unlink(_ claim: UInt32) {
    guard let removed = locks.lockRequests[claim] else { return }
    let (previous, next) = (removed.previousInSession, removed.nextInSession)
    _ = sessions.update(removed.sessionSlot) { session in
      session.lockRequestCount -= 1
      if previous == LockTable.none { session.firstLockRequest = next }
    }
    if previous != LockTable.none {
      locks.lockRequests.update(previous) { $0.nextInSession = next }
    }
    if next != LockTable.none {
      locks.lockRequests.update(next) { $0.previousInSession = previous }
    }
  }

  /// Ends the wait of a claim whose deadline has come.
  mutating func expireWait(_ timer: Timer, into output: inout AppliedOutput) {
    guard let claim = locks.lockRequests.slot(of: timer.id),
      locks.lockRequests[claim]?.isWaiting == true
    else { return }
    resolve(claim, .failure(Failure(.lockTimedOut)), into: &output)
    removeLockRequest(claim, appliesDelay: false, into: &output)
  }

  /// Goes on with a lock that rested, or whose waiters were too many for one entry.
  mutating func advance(_ timer: Timer, into output: inout AppliedOutput) {
    guard let lock = locks.locks.slot(of: timer.id) else { return }
    // Whatever the limit is, it goes on.
    stepsLeft = max(stepsLeft, 1)
    removeRevokedGrants(lock, into: &output)
  }
}

extension UInt64 {
  /// So many milliseconds in nanoseconds, or the greatest number if they are more than that.
  var millisecondsCapped: UInt64 {
    let (product, overflow) = multipliedReportingOverflow(by: 1_000_000)
    return overflow ? .max : product
  }
}
