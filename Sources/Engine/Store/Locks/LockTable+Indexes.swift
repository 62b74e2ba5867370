import RoostBase
import RoostWire

/// Secondary indexes that avoid scanning long holder and waiter lists.
///
/// The indexes are derived from the lock requests, so snapshots omit them.
extension LockTable {
  // MARK: Requests by sequence number

  private static func requestKey(_ session: SessionID, _ sequence: UInt64) -> [UInt8] {
    var key: [UInt8] = []
    key.reserveCapacity(16)
    key.append(littleEndian: session.rawValue.byteSwapped)
    key.append(littleEndian: sequence.byteSwapped)
    return key
  }

  /// Returns the slot of a session's lock request, or `nil` if it neither waits nor holds a lock.
  func findRequest(sequence: UInt64, session: SessionID) -> UInt32? {
    requestIndex.slot(forKey: Self.requestKey(session, sequence))
  }

  mutating func indexRequest(_ request: LockRequest, in slot: UInt32) {
    requestIndex.setSlot(slot, forKey: Self.requestKey(request.session, request.sequence))
  }

  mutating func unindexRequest(_ request: LockRequest) {
    requestIndex.remove(Self.requestKey(request.session, request.sequence).span)
  }

  // MARK: Requests by owner

  private static func ownerKey(_ request: LockRequest, _ slot: UInt32) -> [UInt8] {
    var key: [UInt8] = []
    key.reserveCapacity(20)
    key.append(littleEndian: request.session.rawValue.byteSwapped)
    key.append(littleEndian: request.owner.byteSwapped)
    key.append(littleEndian: slot.byteSwapped)
    return key
  }

  mutating func indexWaiter(of slot: UInt32) {
    guard let request = requests[slot] else { return }
    waiterIndex.setSlot(slot, forKey: Self.ownerKey(request, slot))
  }

  mutating func unindexWaiter(of slot: UInt32) {
    guard let request = requests[slot] else { return }
    waiterIndex.remove(Self.ownerKey(request, slot).span)
  }

  mutating func indexHolder(of slot: UInt32) {
    guard let request = requests[slot] else { return }
    holderIndex.setSlot(slot, forKey: Self.ownerKey(request, slot))
  }

  mutating func unindexHolder(_ request: LockRequest, in slot: UInt32) {
    holderIndex.remove(Self.ownerKey(request, slot).span)
  }

  /// Returns the slots of up to `limit` grants that have the requester's session and owner.
  func grantSlots(of requester: Requester, limit: Int) -> [UInt32] {
    let prefix = requester.session.bigEndianBytes + requester.owner.bigEndianBytes
    var slots: [UInt32] = []
    holderIndex.visit(from: prefix.span, to: KeyRange(prefix: prefix).end) { record in
      slots.append(UInt32(record.payload))
      return slots.count < limit
    }
    return slots
  }

  // MARK: Nested requests

  private static func childKey(_ request: LockRequest, _ slot: UInt32) -> [UInt8] {
    request.parent.bigEndianBytes + UInt64(slot).bigEndianBytes
  }

  mutating func indexChild(_ request: LockRequest, in slot: UInt32) {
    if request.parent != .zero { childIndex.setSlot(slot, forKey: Self.childKey(request, slot)) }
  }

  mutating func unindexChild(_ request: LockRequest, in slot: UInt32) {
    if request.parent != .zero { childIndex.remove(Self.childKey(request, slot).span) }
  }

  /// Calls `body` with the slot of each request nested in a grant, until it returns `false`.
  ///
  /// These are the waiting requests of the grant's owner, and the grant's children.
  func forEachNestedRequest(of grant: LockRequest, _ body: (UInt32) -> Bool) {
    var continues = true
    func visit(_ index: RecordTree, _ prefix: [UInt8]) {
      guard continues, index.count > 0 else { return }
      index.visit(from: prefix.span, to: KeyRange(prefix: prefix).end) { record in
        continues = body(UInt32(record.payload))
        return continues
      }
    }
    visit(waiterIndex, grant.session.bigEndianBytes + grant.owner.bigEndianBytes)
    visit(childIndex, grant.token.bigEndianBytes)
  }

  // MARK: Revoked grants

  /// Returns the fencing token of the lock's newest unrevoked grant, or `nil` if there is none.
  func newestGrant(of lock: UInt32) -> LockToken? {
    guard let lock = records[lock], let entry = entries[lock.holders.last, orNone: Self.none],
      let token = requests[entry.requestSlot]?.token, token > lock.revokedThrough
    else { return nil }
    return token
  }

  /// Returns `false` if the lock's grants up to `token` are known to have ended.
  func mayHaveGrant(of lock: UInt32, through token: LockToken) -> Bool {
    guard let lock = records[lock], let entry = entries[lock.holders.first, orNone: Self.none],
      let oldestToken = requests[entry.requestSlot]?.token
    else { return false }
    return oldestToken <= token && token > lock.revokedThrough
  }

  /// Returns the request of the lock's first holder if its grant was revoked.
  func firstRevokedRequest(of lock: UInt32) -> UInt32? {
    guard let lock = records[lock], let entry = entries[lock.holders.first, orNone: Self.none],
      let token = requests[entry.requestSlot]?.token, token <= lock.revokedThrough
    else { return nil }
    return entry.requestSlot
  }

  /// Returns whether any of a granted request's locks has been revoked, which ends the grant.
  func isRevoked(_ requestSlot: UInt32) -> Bool {
    guard let request = requests[requestSlot] else { return true }
    var entrySlot = request.firstEntry
    while let entry = entries[entrySlot, orNone: Self.none] {
      if records.withElement(entry.lock, { request.token <= $0.revokedThrough }) { return true }
      entrySlot = entry.nextInRequest
    }
    return false
  }

  // MARK: Restoring

  /// Adds a lock request from a snapshot to the indexes.
  mutating func indexRestoredRequest(_ request: LockRequest, in slot: UInt32) {
    if request.isWaiting {
      waiterIndex.setSlot(slot, forKey: Self.ownerKey(request, slot))
      claimWaiterCount += entrySlots(slot).count { entries[$0]?.mode == .claim }
    } else {
      grants.setSlot(slot, forKey: request.token.bigEndianBytes)
      holderIndex.setSlot(slot, forKey: Self.ownerKey(request, slot))
    }
    indexChild(request, in: slot)
    indexRequest(request, in: slot)
  }
}
