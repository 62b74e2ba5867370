package import RoostBase
import RoostWire

/// The parts of a snapshot that ``StateSalvager`` couldn't read.
package struct SalvageLosses {
  /// The sections that may be incomplete.
  var sections: Set<SnapshotSection> = []
  /// The surviving keys on either side of each gap, with `nil` for the ends of the keyspace.
  var keyGaps: [(after: [UInt8]?, before: [UInt8]?)] = []
  /// The number of leases that were recreated because only their keys survived.
  var recreatedLeaseCount = 0

  /// Whether the epoch and revision were lost.
  package var isHeaderLost: Bool { sections.contains(.header) }
  /// Whether the users and the auth setting may have been lost.
  package var areUsersLost: Bool { sections.contains(.users) }
  /// Whether any cached replies to one-shot requests may have been lost.
  package var areRepliesLost: Bool { sections.contains(.oneShots) }

  /// An operator-facing description of each loss.
  package var descriptions: [String] {
    let lines = keyGaps.map { after, before in
      let start = after.map { "after \(Self.quoted($0))" } ?? "from the first key"
      let end = before.map { "before \(Self.quoted($0))" } ?? "up to the last key"
      return "lost any keys in the snapshot \(start) and \(end)"
    }
    return lines + sections.sorted().compactMap(description)
  }

  private func description(of section: SnapshotSection) -> String? {
    switch section {
    case .header: "lost the cluster settings and feature level, which are reset to their defaults"
    case .leases:
      """
      lost part of the lease table; \(recreatedLeaseCount) leases or sessions that still had keys \
      were recreated as leases with a TTL of \(StateLimits.maxTTL / 86_400_000) days
      """
    case .locks: "lost the lock table, so locks that were held can be granted immediately"
    case .bindings: "may have lost prefix bindings, so their keys no longer require a fencing token"
    case .oneShots:
      "may have lost cached replies, so cluster time skips the period of their retries"
    case .users: "lost all users and the auth setting, if there were any"
    case .machine: "lost part of the application state machine's data, if there was any"
    default: nil
    }
  }

  private static func quoted(_ key: [UInt8]) -> String {
    String(validating: key, as: UTF8.self)?.debugDescription
      ?? "0x" + key.map { String(Int($0) + 256, radix: 16).dropFirst() }.joined()
  }
}

/// Repairs of a state that was only partly readable.
extension ReplicatedState {
  /// Expires every one-shot request that may have run, because its cached reply was lost.
  ///
  /// This skips cluster time ahead, but doesn't expire leases or shorten lock delays.
  package mutating func expireOneShotRequests() {
    let now = time
    let skip = limits.maxOneShotTTL.addingSaturating(1)
    for slot in 0..<UInt32(locks.records.slotCount) {
      _ = locks.records.update(slot) { lock in
        guard lock.delayDeadline > now else { return }
        lock.delayDeadline = lock.delayDeadline.adding(nanoseconds: skip)
      }
    }
    time = now.adding(nanoseconds: skip)
    assumeRenewals(at: time)
  }

  /// Discards or rebuilds the tables that are incomplete, and then rebuilds the derived indexes.
  mutating func rebuildTables(
    adding strayLeases: [LeaseRecord],
    _ losses: inout SalvageLosses
  ) throws(WireError) {
    if !losses.sections.isDisjoint(with: [.sessions, .locks, .lockRequests, .lockEntries]) {
      losses.sections.insert(.locks)
      var table = LockTable(lastToken: locks.lastToken)
      table.bindings = locks.bindings
      locks = table
      sessions = SlotTable(kind: 0, epoch: epoch)
    }
    let oldLeases = leases
    let areLeasesDamaged = losses.sections.contains(.leases)
    if areLeasesDamaged { leases = LeaseTable(epoch: epoch) }
    try rebuildIndexes()
    if areLeasesDamaged {
      let intactLeases = (0..<UInt32(oldLeases.slots.slotCount)).compactMap { oldLeases[$0] }
      for lease in intactLeases + strayLeases { reinsert(lease) }
      losses.recreatedLeaseCount = recreateLostLeases()
      rebuildQuotas()
    }
  }

  private mutating func reinsert(_ lease: LeaseRecord) {
    let slot = leases.insert(customID: lease.id, seed: 0) { _ in lease }
    let id = leases.slots.id(ofSlot: slot)
    timers.insert(Timer(time: lease.deadline, kind: .leaseExpiry, id: id))
  }

  /// Creates a lease for each unknown ID that has keys attached, and returns how many it created.
  private mutating func recreateLostLeases() -> Int {
    let ids = ownersWithoutLiveLease().filter {
      leases.slot(of: $0) == nil && sessions.slot(of: $0.asSession) == nil
    }
    let ttl = StateLimits.maxTTL * 1_000_000
    for id in ids {
      // The cluster time may be unknown too. The restore sets the real deadline.
      reinsert(
        LeaseRecord(
          id: id,
          ttl: ttl,
          owner: .zero,
          isImplicit: false,
          user: .zero,
          deadline: .never
        )
      )
    }
    return ids.count
  }

  /// Whether only the owner has access, as after ``denyAccess()``.
  package var isAccessDenied: Bool { isAuthEnabled && users.records.allSatisfy { $0.id == .zero } }

  /// Removes all users and enables authentication, so that only the owner has access.
  package mutating func denyAccess() {
    // A new user must not get the ID of an old one, or it would own that user's leases.
    let leaseUsers = (0..<UInt32(leases.slots.slotCount)).lazy.compactMap { [leases] in
      leases[$0]?.user
    }
    users.denyAccess(reservingIDsThrough: leaseUsers.max() ?? .zero, at: appliedIndex.rawValue)
    rebuildQuotas()
  }

  /// Renews every session and lease as of `time`, because lost entries may have renewed them.
  package mutating func assumeRenewals(at time: ClusterTime) {
    for slot in 0..<UInt32(sessions.slotCount) {
      _ = sessions.update(slot) { $0.deadline = max($0.deadline, time.adding(nanoseconds: $0.ttl)) }
    }
    for slot in 0..<UInt32(leases.slots.slotCount) {
      _ = leases.update(slot) { $0.deadline = max($0.deadline, time.adding(nanoseconds: $0.ttl)) }
    }
  }

  /// Applies an entry to a state that lacks earlier data, and returns how many requests failed.
  ///
  /// A request's session may have been lost, which would reject all of that client's later writes.
  /// Such a request is deduplicated as a one-shot request instead.
  package mutating func replayAfterLoss(
    _ payload: [UInt8],
    at index: LogIndex,
    time timestamp: ClusterTime
  ) -> Int {
    let now = max(time, timestamp)
    var rewritten: [UInt8] = []
    var offset = 0
    while let range = Self.nextRequest(in: payload, at: &offset) {
      var input = payload.span.extracting(range)
      guard case .session(let session, let sequence, _)? = try? RequestIdentity(decoding: &input),
        sequence > .zero, !isUsable(session, by: input, at: now)
      else {
        rewritten.append(prefixed: Array(payload[range]))
        continue
      }
      let id = OneShotID(high: sequence.rawValue, low: session.rawValue).standalone
      let expiry = now.adding(nanoseconds: limits.maxOneShotTTL)
      let identity = RequestIdentity.oneShot(id, expiry: expiry)
      rewritten.append(prefixed: identity.encoded() + input.copied())
    }
    var output = AppliedOutput()
    apply(rewritten, at: index, time: timestamp, into: &output)
    return (0..<output.replyCount).count { reply in
      output.replyBytes.load(at: output.replyRange(reply).lowerBound, as: UInt16.self) != 0
    }
  }

  /// Returns whether a session is live and belongs to the sender of `request`.
  ///
  /// `request` holds the bytes that follow the encoded `RequestIdentity`.
  private func isUsable(
    _ session: SessionID,
    by request: borrowing Span<UInt8>,
    at now: ClusterTime
  ) -> Bool {
    let id = session.tableID
    guard let slot = sessions.liveSlot(of: id, at: now, isNodeOwned: session.isNodeOwned) else {
      return false
    }
    guard request.count > 0, request[0] == RequestLayout.credentialTag else { return true }
    var input = request.extracting(droppingFirst: 1)
    guard let credential = try? Credential(decoding: &input) else { return true }
    return sessions.withElement(slot) { $0.user } == userID(of: credential)
  }
}
