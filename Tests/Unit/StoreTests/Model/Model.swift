import RoostBase
@testable import RoostStore
import RoostWire

/// A simple, slow reference implementation of the state machine.
///
/// The model keeps every change, builds replies as values, and rolls back by restoring a copy. It
/// uses linear scans wherever the real implementation has an index, a linked list, or a timer.
struct Model {
  struct Version {
    var key: [UInt8]
    var value: [UInt8]
    var created: UInt64
    var modified: UInt64
    var version: UInt64
    var lease: UInt64
  }

  struct Change {
    var revision: UInt64
    var time: UInt64
    var key: [UInt8]
    /// The new version, or `nil` if the key was deleted.
    var new: Version?
    var old: Version?
  }

  struct Session {
    var id: UInt64
    var ttl: UInt64
    var label: [UInt8]
    var deadline: UInt64
    var firstIncomplete: UInt64 = 1
    /// The cached replies in creation order.
    ///
    /// A replaced reply stays in the array with its sequence number set to 0.
    var storedReplies: [(sequence: UInt64, reply: [UInt8])] = []

    var storedBytes: Int { storedReplies.reduce(0) { $0 + 12 + $1.reply.count } }
  }

  struct Lease {
    var id: UInt64
    var ttl: UInt64
    var owner: UInt64
    var isImplicit: Bool
    var deadline: UInt64
    var isUserRemoved = false
  }

  struct ModelLockRequest {
    var id: Int
    var session: UInt64
    var sequence: UInt64
    var owner: UInt64
    var parent: UInt64
    var targets: [Acquire.Target]
    var delay: UInt64
    var deadline: UInt64
    var startTime: UInt64
    var token: UInt64 = 0
  }

  /// Builds IDs from a slot index and a generation, as the real slot tables do.
  struct IDAllocator {
    let kind: UInt64
    var epoch: UInt64 = 0
    var generations: [UInt64] = []
    var freeSlots: [Int] = []

    /// Returns the next ID, which is public if the entry's `time` is given.
    mutating func next(at time: UInt64? = nil) -> UInt64 {
      let slot = freeSlots.popLast() ?? generations.count
      if slot == generations.count { generations.append(1) }
      if let time, generations[slot] < 1 << 30 {
        var random = SplitMix64(seed: time)
        generations[slot] = 1 << 30 + random.next() >> 34
      }
      return id(slot)
    }

    private func id(_ slot: Int) -> UInt64 {
      epoch << 56 | generations[slot] << 25 | UInt64(slot) << 1 | kind
    }

    mutating func release(_ id: UInt64) {
      let slot = Int(id >> 1 & 0xFF_FFFF)
      generations[slot] += 1
      freeSlots.append(slot)
    }

    static func slot(_ id: UInt64) -> UInt64 { id >> 1 & 0xFF_FFFF }
  }

  let limits: StateLimits
  var time: UInt64 = 0
  var index: UInt64 = 0
  var outputHash: UInt64 = 0
  var revision: UInt64 = 1
  var oldestRevision: UInt64 = 0
  var compactedRevision: UInt64 = 0
  /// Every change ever made.
  ///
  /// The real store has already compacted the first `discardedCount` changes.
  var log: [Change] = []
  var discardedCount = 0
  var sessions: [Session] = []
  var sessionIDs = IDAllocator(kind: 0)
  var leases: [Lease] = []
  var leaseIDs = IDAllocator(kind: 1)
  /// Maps client-chosen lease IDs to the IDs that the store would have assigned.
  var assignedLeaseIDs: [UInt64: UInt64] = [:]
  var oneShots: [(id: OneShotID, expiry: UInt64, reply: [UInt8])] = []
  /// Lock requests in log order, which is also the order of every wait queue.
  var lockRequests: [ModelLockRequest] = []
  var nextRequestID = 0
  var requestSlotIDs = IDAllocator(kind: 1)
  var slotIDByRequest: [Int: UInt64] = [:]
  var lockIDs = IDAllocator(kind: 0)
  /// The locks in use, with their total permits and lock delay deadlines.
  var locks: [(name: [UInt8], id: UInt64, total: UInt32, delayDeadline: UInt64)] = []
  var lastToken: UInt64 = 0
  var bindings: [(prefix: [UInt8], lock: [UInt8])] = []
  var events: [(session: UInt64, sequence: UInt64, event: Event)] = []

  /// The real store's reply to the current request, used to choose a deadlock cycle.
  var hint: Reply?
  /// Whether the current operation must be rolled back if its reply is large.
  var needsSmallReply = false

  /// Creates a model that matches `state`, which must have no keys, sessions, leases, or locks.
  init(matching state: ReplicatedState) {
    limits = state.limits
    time = state.time.rawValue
    index = state.appliedIndex.rawValue
    revision = state.revision.rawValue
    oldestRevision = state.oldestRevision.rawValue
    sessionIDs.epoch = state.epoch
    leaseIDs.epoch = state.epoch
    lastToken = state.locks.lastToken.rawValue
  }

  // MARK: Entries

  /// Applies a log entry and returns its replies.
  ///
  /// A deadlock can involve several cycles. `hints` holds the real store's replies so that the
  /// model reports the same cycle.
  mutating func apply(
    _ requests: [Request],
    time timestamp: UInt64,
    hints: [Reply] = []
  ) -> [Reply] {
    index += 1
    time = max(time, timestamp)
    events = []
    let firstChange = log.count
    fireTimers()
    var replies: [Reply] = []
    for (index, request) in requests.enumerated() {
      hint = index < hints.count ? hints[index] : nil
      replies.append(apply(request))
    }
    compactHistory(before: firstChange)
    let replyBytes = replies.flatMap { $0.encoded() }
    let eventBytes = events.flatMap { $0.event.encoded() }
    if !replyBytes.isEmpty || !eventBytes.isEmpty {
      let checksums =
        UInt64(CRC32C(of: replyBytes.span).value) | UInt64(CRC32C(of: eventBytes.span).value) << 32
      outputHash = StateHash.mix(outputHash ^ checksums)
    }
    return replies
  }

  private mutating func apply(_ request: Request) -> Reply {
    switch request.identity {
    case .oneShot(let id, let expiry): return apply(request.command, id, expiry.rawValue)
    case .session(let session, let sequence, let acked):
      return apply(
        request.command,
        session.rawValue,
        sequence.rawValue,
        acked: acked.rawValue
      )
    }
  }

  private mutating func apply(_ command: Command, _ id: OneShotID, _ expiry: UInt64) -> Reply {
    guard expiry >= time else { return .failure(Failure(.oneShotExpired, detail: time)) }
    guard expiry - time <= limits.maxOneShotTTL else {
      return .failure(Failure(.oneShotTooFarAhead, detail: time))
    }
    if command.isRenewal { return run(command, nil, 0) }
    if let cached = oneShots.first(where: { $0.id == id && $0.expiry == expiry }) {
      return Self.decoded(cached.reply)
    }
    // A standalone ID matches regardless of expiry, and is retained until the latest expiry seen.
    let cacheIndex = oneShots.firstIndex { $0.id == id && id.isStandalone && $0.expiry >= time }
    if let cacheIndex {
      oneShots[cacheIndex].expiry = max(oneShots[cacheIndex].expiry, expiry)
      return Self.decoded(oneShots[cacheIndex].reply)
    }
    let largeBytes = oneShots.map(\.reply.count).filter { $0 > 256 }.reduce(0, +)
    var shortage: Shortage?
    if oneShots.count >= limits.oneShots {
      let hasEssentialReserve = oneShots.count < limits.oneShots + (limits.oneShots + 7) / 8
      shortage = (
        Resource.oneShots.failure(.table, limit: limits.oneShots), false, hasEssentialReserve
      )
    } else if largeBytes >= limits.oneShotBytes {
      shortage = (Resource.oneShotBytes.failure(.table, limit: limits.oneShotBytes), true, true)
    }
    let (reply, isCached) = run(command, nil, 0, despite: shortage)
    if isCached { oneShots.append((id, expiry, reply.encoded())) }
    return reply
  }

  private mutating func apply(
    _ command: Command,
    _ id: UInt64,
    _ sequence: UInt64,
    acked: UInt64
  ) -> Reply {
    guard let sessionIndex = session(id) else { return .failure(Failure(.sessionExpired)) }
    guard sequence > 0 else {
      return command.isRenewal ? run(command, id, 0) : .failure(Failure(.malformed))
    }
    guard sequence >= sessions[sessionIndex].firstIncomplete else {
      // The reply was acknowledged, but a retry still returns the state of a live lock request.
      let request = lockRequests.last { $0.session == id && $0.sequence == sequence }
      return request.map { .lock(state(of: $0)) } ?? .failure(Failure(.alreadyAcknowledged))
    }
    if let stored = sessions[sessionIndex].storedReplies.first(where: { $0.sequence == sequence }) {
      return Self.decoded(stored.reply)
    }
    if acked > sessions[sessionIndex].firstIncomplete {
      sessions[sessionIndex].firstIncomplete = acked
      discardAcknowledgedReplies(sessionIndex)
    }
    guard sequence < sessions[sessionIndex].firstIncomplete + limits.requestWindow else {
      return .failure(Failure(.windowExceeded))
    }
    let storedBytes = sessions[sessionIndex].storedBytes
    var shortage: Shortage?
    if storedBytes >= limits.storedReplyBytes {
      shortage = (Failure(.storedReplyLimit), false, true)
    } else if sessions.reduce(0, { $0 + $1.storedBytes }) >= limits.totalStoredReplyBytes {
      let failure = Resource.storedReplyBytes.failure(.table, limit: limits.totalStoredReplyBytes)
      shortage = (failure, storedBytes < 4096, true)
    }
    let (reply, isCached) = run(command, id, sequence, despite: shortage)
    if isCached, let sessionIndex = session(id) {
      sessions[sessionIndex].storedReplies.append((sequence, reply.encoded()))
    }
    return reply
  }

  private mutating func discardAcknowledgedReplies(_ sessionIndex: Int) {
    while let first = sessions[sessionIndex].storedReplies.first,
      first.sequence < sessions[sessionIndex].firstIncomplete
    {
      sessions[sessionIndex].storedReplies.removeFirst()
    }
  }

  static func decoded(_ bytes: [UInt8]) -> Reply {
    do { return try Reply(decodingAll: bytes) } catch { return .failure(Failure(.malformed)) }
  }

  func session(_ id: UInt64) -> Int? {
    sessions.firstIndex { $0.id == id && $0.deadline > time }
  }

  func lease(_ id: UInt64) -> Int? { leases.firstIndex { $0.id == id && $0.deadline > time } }

  // MARK: Commands

  private typealias Shortage = (failure: Failure, allowsSmallReply: Bool, allowsEssential: Bool)

  /// Runs a command unless its reply doesn't fit in the cache.
  private mutating func run(
    _ command: Command,
    _ session: UInt64?,
    _ sequence: UInt64,
    despite shortage: Shortage?
  ) -> (reply: Reply, isCached: Bool) {
    guard let shortage else { return (run(command, session, sequence), true) }
    if command.isRenewal { return (run(command, session, sequence), false) }
    let rejection = (Reply.failure(shortage.failure), false)
    guard shortage.allowsSmallReply || shortage.allowsEssential && command.isEssential else {
      return rejection
    }
    needsSmallReply = true
    let reply = run(command, session, sequence)
    needsSmallReply = false
    guard reply.code != .overloaded else { return rejection }
    let fits = shortage.allowsSmallReply && reply.encoded().count <= 256
    return fits || command.isEssential && reply.code == nil ? (reply, true) : rejection
  }

  private mutating func run(_ command: Command, _ session: UInt64?, _ sequence: UInt64) -> Reply {
    do throws(Failure) {
      return try execute(command, session, sequence)
    } catch {
      return .failure(error)
    }
  }

  mutating func execute(
    _ command: Command,
    _ session: UInt64?,
    _ sequence: UInt64
  ) throws(Failure) -> Reply {
    switch command {
    case .operation(let operation): return try execute(operation, session ?? 0)
    case .openSession(let open): return try self.open(open)
    case .keepAlive:
      guard let session, let sessionIndex = self.session(session) else {
        throw Failure(.sessionRequired)
      }
      sessions[sessionIndex].deadline = max(
        sessions[sessionIndex].deadline,
        time + sessions[sessionIndex].ttl
      )
      return .done
    case .closeSession:
      guard let session else { throw Failure(.sessionRequired) }
      endSession(session, isClean: true)
      return .done
    case .outcome(let outcome): return .outcome(try resolveOutcome(outcome))
    case .grantLease(let ttl):
      let id = try makeLease(ttl, owner: session ?? 0, isImplicit: false)
      return .leaseGranted(id: id, ttl: ttl)
    case .grantNamedLease(let id, let ttl):
      guard !leases.contains(where: { $0.id == id }), !sessions.contains(where: { $0.id == id })
      else { throw Failure(.leaseExists, detail: id) }
      _ = try makeLease(ttl, customID: id, owner: session ?? 0, isImplicit: false)
      return .leaseGranted(id: id, ttl: ttl)
    case .renewLeases(let ids): return .renewed(ids.map { renew($0) })
    case .revokeLease(let id):
      guard let leaseIndex = lease(id), !leases[leaseIndex].isImplicit else {
        throw Failure(.leaseNotFound, detail: id)
      }
      let count = UInt64(keys(in: .all).count { $0.lease == id })
      endLease(id)
      return .deleted(DeleteReply(revision: Revision(revision), count: count))
    case .compact(let revision):
      guard revision.rawValue <= self.revision else {
        throw Failure(.futureRevision, detail: self.revision)
      }
      oldestRevision = max(oldestRevision, revision.rawValue)
      return .done
    case .compactOnce(let revision):
      guard revision.rawValue > compactedRevision else {
        throw Failure(.compacted, detail: compactedRevision)
      }
      guard revision.rawValue <= self.revision else {
        throw Failure(.futureRevision, detail: self.revision)
      }
      compactedRevision = revision.rawValue
      oldestRevision = max(oldestRevision, compactedRevision - 1)
      return .done
    default: return try executeLockCommand(command, session, sequence)
    }
  }

  private mutating func open(_ open: OpenSession) throws(Failure) -> Reply {
    guard (100...366 * 86_400_000).contains(open.ttl) else {
      throw Failure(.invalidTTL, detail: open.ttl)
    }
    guard sessions.count < limits.sessions else {
      throw Resource.sessions.failure(.table, limit: limits.sessions)
    }
    let ttl = open.ttl * 1_000_000
    let id = sessionIDs.next(at: time)
    sessions.append(Session(id: id, ttl: ttl, label: open.label, deadline: time + ttl))
    return .sessionOpened(
      OpenSessionReply(session: SessionID(id), ttl: open.ttl, time: ClusterTime(time))
    )
  }

  private mutating func resolveOutcome(_ outcome: Outcome) throws(Failure) -> OutcomeReply {
    let sequence = outcome.sequence.rawValue
    guard let sessionIndex = session(outcome.session.rawValue),
      sequence >= sessions[sessionIndex].firstIncomplete
    else { return .discarded }
    guard sequence < sessions[sessionIndex].firstIncomplete + limits.requestWindow else {
      throw Failure(.windowExceeded)
    }
    let stored = sessions[sessionIndex].storedReplies.first { $0.sequence == sequence }
    guard let stored else {
      let reply = Reply.failure(Failure(.requestAborted)).encoded()
      sessions[sessionIndex].storedReplies.append((sequence, reply))
      return .aborted
    }
    switch Self.decoded(stored.reply) {
    case .failure(Failure(.requestAborted)): return .aborted
    case .lock(.waiting): return .waiting
    case let reply: return .executed(reply)
    }
  }

  // MARK: Leases and time

  mutating func makeLease(
    _ ttl: UInt64,
    customID: UInt64? = nil,
    owner: UInt64,
    isImplicit: Bool,
    replacing oldLease: UInt64? = nil
  ) throws(Failure) -> UInt64 {
    guard (100...(isImplicit ? 36_525 : 366) * 86_400_000).contains(ttl) else {
      throw Failure(.invalidTTL, detail: ttl)
    }
    let replacesTTL = leases.contains { $0.id == oldLease && $0.isImplicit }
    guard leases.count < limits.leases || replacesTTL else {
      throw Resource.leases.failure(.table, limit: limits.leases)
    }
    // A lease with a client-chosen ID still occupies a slot.
    let assignedID = leaseIDs.next(at: customID == nil ? time : nil)
    let id = customID ?? assignedID
    if customID != nil { assignedLeaseIDs[id] = assignedID }
    leases.append(
      Lease(
        id: id,
        ttl: ttl * 1_000_000,
        owner: owner,
        isImplicit: isImplicit,
        deadline: time + ttl * 1_000_000
      )
    )
    return id
  }

  private mutating func renew(_ id: UInt64) -> Bool {
    guard let leaseIndex = lease(id), !leases[leaseIndex].isImplicit,
      !leases[leaseIndex].isUserRemoved
    else { return false }
    leases[leaseIndex].deadline = max(leases[leaseIndex].deadline, time + leases[leaseIndex].ttl)
    return true
  }

  mutating func removeLease(_ id: UInt64) {
    guard leases.contains(where: { $0.id == id }) else { return }
    leases.removeAll { $0.id == id }
    leaseIDs.release(assignedLeaseIDs.removeValue(forKey: id) ?? id)
  }

  /// Marks the leases of a removed user, and removes those without keys in slot order.
  mutating func removeUser(owning ids: Set<UInt64>) {
    for index in leases.indices where ids.contains(leases[index].id) {
      leases[index].isUserRemoved = true
    }
    let slots = ids.map { (IDAllocator.slot(assignedLeaseIDs[$0] ?? $0), $0) }
    for (_, id) in slots.sorted(by: <) { removeLeaseIfUnused(id) }
  }

  /// Removes a lease that has no keys, unless a user may still attach some.
  mutating func removeLeaseIfUnused(_ id: UInt64) {
    guard leases.contains(where: { $0.id == id && ($0.isImplicit || $0.isUserRemoved) }),
      !keys(in: .all).contains(where: { $0.lease == id })
    else { return }
    removeLease(id)
  }

  private mutating func endLease(_ id: UInt64) {
    removeKeys(of: id)
    removeLease(id)
  }

  mutating func endSession(_ id: UInt64, isClean: Bool) {
    guard let sessionIndex = sessions.firstIndex(where: { $0.id == id }) else { return }
    // Hide the session from lookups, but keep it until its locks no longer refer to it.
    sessions[sessionIndex].storedReplies = []
    sessions[sessionIndex].deadline = 0
    for request in lockRequests.filter({ $0.session == id }).reversed() {
      removeLockRequest(request.id, appliesDelay: !isClean)
    }
    removeKeys(of: id)
    sessions.removeAll { $0.id == id }
    sessionIDs.release(id)
  }

  /// Fires all due timers, ordered by deadline, then kind, then ID.
  private mutating func fireTimers() {
    oneShots.removeAll { $0.expiry < time }
    var expiredSessions: [UInt64] = []
    while true {
      var due: [(time: UInt64, kind: Int, id: UInt64)] = []
      due += sessions.filter { !expiredSessions.contains($0.id) }.map { ($0.deadline, 0, $0.id) }
      due += leases.map { ($0.deadline, 1, assignedLeaseIDs[$0.id] ?? $0.id) }
      due += lockRequests.filter { $0.token == 0 }.map {
        ($0.deadline, 2, slotIDByRequest[$0.id] ?? 0)
      }
      due += locks.filter { $0.delayDeadline > 0 }.map { ($0.delayDeadline, 3, $0.id) }
      due += expiredSessions.map { (time, 4, $0) }
      guard let next = due.filter({ $0.time <= time }).min(by: <) else { return }
      switch next.kind {
      case 0: expiredSessions.append(next.id)
      case 1: endLease(assignedLeaseIDs.first { $0.value == next.id }?.key ?? next.id)
      case 2:
        guard let request = lockRequests.first(where: { slotIDByRequest[$0.id] == next.id }) else {
          return
        }
        resolve(request.id, .failure(Failure(.lockTimedOut)))
        removeLockRequest(request.id, appliesDelay: false)
      case 3:
        guard let lockIndex = locks.firstIndex(where: { $0.id == next.id }) else { return }
        locks[lockIndex].delayDeadline = 0
        grantWaiters([locks[lockIndex].name])
      default:
        expiredSessions.removeAll { $0 == next.id }
        endSession(next.id, isClean: false)
      }
    }
  }

  var nextDeadline: UInt64? {
    let deadlines =
      sessions.map { $0.deadline } + leases.map { $0.deadline }
      + lockRequests.filter { $0.token == 0 && $0.deadline < .max }.map { $0.deadline }
      + locks.map { $0.delayDeadline }.filter { $0 > time } + oneShots.map { $0.expiry + 1 }
    return (deadlines + [historyDeadline].compactMap(\.self)).min()
  }
}

extension Command {
  fileprivate var isRenewal: Bool {
    switch self {
    case .keepAlive, .keepAliveWithGrants, .renewLeases: true
    default: false
    }
  }

  fileprivate var isEssential: Bool {
    switch self {
    case .openSession, .closeSession, .revokeLease, .release, .cancelAcquire, .forceRelease, .user:
      true
    default: false
    }
  }
}
