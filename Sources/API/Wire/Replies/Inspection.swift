package import RoostBase

/// The reply to a query that inspects the store, sessions, leases, locks, or users.
package enum Inspection: Hashable, Sendable {
  /// Statistics about the replicated state (kind 32).
  case status(StateStatus)
  /// A list of sessions, prefixed with a 4-byte count (kind 33).
  case sessions([SessionInfo])
  /// A list of leases, prefixed with a 4-byte count (kind 34).
  case leases([LeaseInfo])
  /// A lease, followed by a 4-byte key count and keys of 2+n bytes each (kind 35).
  case lease(LeaseInfo, keys: [[UInt8]])
  /// A list of lock summaries, prefixed with a 4-byte count (kind 36).
  case locks([LockSummary])
  /// The holders and waiters of one lock (kind 37).
  case lock(LockInfo)
  /// A 1-byte auth-enabled flag, followed by a 4-byte count and the users (kind 38).
  case users(isAuthEnabled: Bool, [UserInfo])
  /// The result of a permission check (kind 39).
  ///
  /// The body is a 1-byte flag. If access is allowed, the matching rule and the name of the user
  /// that defines it (2+n bytes) follow.
  case permission(UserPermission?)
  /// A page of one revision's changes (kind 40).
  ///
  /// The body is the next offset (8 bytes), which is 0 on the last page, a 4-byte count, and the
  /// changes.
  case changes(nextOffset: UInt64, [WatchEvent.Change])
  /// One term of a range's key count (kind 41).
  ///
  /// The body is the next offset (8 bytes), which is 0 for the last term, and the signed term (8).
  case keyCount(nextOffset: UInt64, term: Int64)
}

/// Sizes and revision bounds of the replicated state (reply kind 32).
///
/// The fields are encoded in declaration order as 8-byte integers.
package struct StateStatus: Hashable, Sendable {
  package var revision: UInt64 = 0
  package var oldestRevision: UInt64 = 0
  package var time: UInt64 = 0
  package var keys: UInt64 = 0
  package var keyBytes: UInt64 = 0
  package var changes: UInt64 = 0
  package var historyBytes: UInt64 = 0
  package var sessions: UInt64 = 0
  package var storedReplyBytes: UInt64 = 0
  package var leases: UInt64 = 0
  package var locks: UInt64 = 0
  package var lockRequests: UInt64 = 0
  package var oneShots: UInt64 = 0
  package var stateHash: UInt64 = 0

  package init() {}
}

/// Information about a session, as reported to clients.
///
///     size  field
///     8     id
///     8     TTL                 milliseconds
///     8     remaining TTL       milliseconds of cluster time
///     8     stored reply bytes
///     8     key count
///     8     lock request count
///     2+n   label
package struct SessionInfo: Hashable, Sendable {
  package let id: SessionID
  package let ttl: UInt64
  package let remaining: UInt64
  package let storedBytes: UInt64
  /// The number of keys attached to the session.
  package let keyCount: UInt64
  /// The number of granted and pending lock requests.
  package let lockRequestCount: UInt64
  package let label: [UInt8]

  package init(
    id: SessionID,
    ttl: UInt64,
    remaining: UInt64,
    storedBytes: UInt64,
    attached: (keys: UInt64, lockRequests: UInt64),
    label: [UInt8]
  ) {
    self.id = id
    self.ttl = ttl
    self.remaining = remaining
    self.storedBytes = storedBytes
    keyCount = attached.keys
    lockRequestCount = attached.lockRequests
    self.label = label
  }
}

/// Information about a lease, as reported to clients.
///
/// The fields are encoded in declaration order as 8-byte integers.
package struct LeaseInfo: Hashable, Sendable {
  package let id: UInt64
  package let ttl: UInt64
  package let remaining: UInt64
  package let owner: SessionID
  package let keyCount: UInt64

  package init(id: UInt64, ttl: UInt64, remaining: UInt64, owner: SessionID, keyCount: UInt64) {
    self.id = id
    self.ttl = ttl
    self.remaining = remaining
    self.owner = owner
    self.keyCount = keyCount
  }
}

/// A lock's name (2+n bytes) with its holder and waiter counts (8 bytes each).
package struct LockSummary: Hashable, Sendable {
  package let name: [UInt8]
  package let holders: UInt64
  package let waiters: UInt64

  package init(name: [UInt8], holders: UInt64, waiters: UInt64) {
    self.name = name
    self.holders = holders
    self.waiters = waiters
  }
}

/// Information about a lock, as reported to clients (reply kind 37).
///
///     size  field
///     8     total holder count
///     8     total waiter count
///     8     remaining lock delay in milliseconds, or 0
///     4     number of holders listed
///     4     number of waiters listed
///     ...   holders, then waiters, each in arrival order
///     8     the newest holder's fencing token even if it isn't listed, or 0
package struct LockInfo: Hashable, Sendable {
  package let holderCount: UInt64
  package let waiterCount: UInt64
  package let remainingLockDelay: UInt64
  package let holders: [LockRequestInfo]
  package let waiters: [LockRequestInfo]
  package var newestToken: UInt64 = 0

  package init(
    counts: (holders: UInt64, waiters: UInt64),
    remainingLockDelay: UInt64,
    holders: [LockRequestInfo],
    waiters: [LockRequestInfo]
  ) {
    holderCount = counts.holders
    waiterCount = counts.waiters
    self.remainingLockDelay = remainingLockDelay
    self.holders = holders
    self.waiters = waiters
  }
}

/// Information about a lock holder or waiter.
///
///     size  field
///     8     session
///     8     sequence   sequence number of the acquire request
///     8     owner
///     8     token      fencing token, or 0 while waiting
///     8     age        milliseconds spent holding or waiting
///     4     permits    number of permits in mode 2; otherwise 1
///     1     mode       0 exclusive, 1 shared, 2 permits
///     2+n   label      the session's label
package struct LockRequestInfo: Hashable, Sendable {
  package var session = SessionID.zero
  package var sequence = SequenceNumber.zero
  package var owner: UInt64 = 0
  package var token: UInt64 = 0
  package var age: UInt64 = 0
  package var permits: UInt32 = 0
  package var mode: UInt8 = 0
  package var label: [UInt8] = []

  package init() {}
}

extension Inspection {
  var kind: UInt8 {
    switch self {
    case .status: 32
    case .sessions: 33
    case .leases: 34
    case .lease: 35
    case .locks: 36
    case .lock: 37
    case .users: 38
    case .permission: 39
    case .changes: 40
    case .keyCount: 41
    }
  }

  init(kind: UInt8, decoding input: inout Span<UInt8>) throws(WireError) {
    switch kind {
    case 32: self = .status(try StateStatus(decoding: &input))
    case 33: self = .sessions(try input.readList())
    case 34: self = .leases(try input.readList())
    case 35:
      let lease = try LeaseInfo(decoding: &input)
      var keys: [[UInt8]] = []
      for _ in 0..<(try input.read(UInt32.self)) { keys.append(try input.readKey()) }
      self = .lease(lease, keys: keys)
    case 36: self = .locks(try input.readList())
    case 37: self = .lock(try LockInfo(decoding: &input))
    case 38: self = .users(isAuthEnabled: try input.readFlag("auth flag"), try input.readList())
    case 39:
      self = .permission(try input.readFlag("allowed") ? try UserPermission(decoding: &input) : nil)
    case 40: self = .changes(nextOffset: try input.read(), try input.readList())
    case 41:
      self = .keyCount(nextOffset: try input.read(), term: Int64(bitPattern: try input.read()))
    default: throw .invalid("reply kind")
    }
  }

  func encodeBody(into output: inout [UInt8]) {
    switch self {
    case .status(let status): status.encode(into: &output)
    case .sessions(let sessions): output.append(list: sessions)
    case .leases(let leases): output.append(list: leases)
    case .lease(let lease, let keys):
      lease.encode(into: &output)
      output.append(littleEndian: UInt32(keys.count))
      for key in keys { output.append(short: key) }
    case .locks(let locks): output.append(list: locks)
    case .lock(let lock): lock.encode(into: &output)
    case .users(let isAuthEnabled, let users):
      output.append(isAuthEnabled ? 1 : 0)
      output.append(list: users)
    case .permission(let permission):
      output.append(permission == nil ? 0 : 1)
      permission?.encode(into: &output)
    case .changes(let nextOffset, let changes):
      output.append(littleEndian: nextOffset)
      output.append(list: changes)
    case .keyCount(let nextOffset, let term):
      output.append(littleEndian: nextOffset)
      output.append(littleEndian: UInt64(bitPattern: term))
    }
  }
}

extension Span<UInt8> {
  mutating func readList<Item: WireCodable>() throws(WireError) -> [Item] {
    try readList(count: read())
  }

  mutating func readList<Item: WireCodable>(
    count: UInt32
  ) throws(WireError) -> [Item] {
    var elements: [Item] = []
    for _ in 0..<count { elements.append(try Item(decoding: &self)) }
    return elements
  }
}

extension [UInt8] {
  mutating func append(shortList elements: [some WireCodable]) {
    append(shortCount: elements.count)
    for element in elements { element.encode(into: &self) }
  }

  mutating func append(list elements: [some WireCodable]) {
    append(littleEndian: UInt32(elements.count))
    for element in elements { element.encode(into: &self) }
  }
}

extension StateStatus: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    for field in Self.fields { self[keyPath: field] = try input.read() }
  }

  package func encode(into output: inout [UInt8]) {
    for field in Self.fields { output.append(littleEndian: self[keyPath: field]) }
  }

  private static var fields: [WritableKeyPath<StateStatus, UInt64>] {
    [
      \.revision, \.oldestRevision, \.time, \.keys, \.keyBytes, \.changes, \.historyBytes,
      \.sessions, \.storedReplyBytes, \.leases, \.locks, \.lockRequests, \.oneShots, \.stateHash,
    ]
  }
}

extension SessionInfo: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    id = try SessionID(decoding: &input)
    ttl = try input.read()
    remaining = try input.read()
    storedBytes = try input.read()
    keyCount = try input.read()
    lockRequestCount = try input.read()
    label = try input.readShortBytes("label", limit: CommandLimits.labelByteCount)
  }

  package func encode(into output: inout [UInt8]) {
    id.encode(into: &output)
    output.append(littleEndian: ttl)
    output.append(littleEndian: remaining)
    output.append(littleEndian: storedBytes)
    output.append(littleEndian: keyCount)
    output.append(littleEndian: lockRequestCount)
    output.append(short: label)
  }
}

extension LeaseInfo: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    id = try input.read()
    ttl = try input.read()
    remaining = try input.read()
    owner = try SessionID(decoding: &input)
    keyCount = try input.read()
  }

  package func encode(into output: inout [UInt8]) {
    output.append(littleEndian: id)
    output.append(littleEndian: ttl)
    output.append(littleEndian: remaining)
    owner.encode(into: &output)
    output.append(littleEndian: keyCount)
  }
}

extension LockSummary: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    name = try input.readLockName()
    holders = try input.read()
    waiters = try input.read()
  }

  package func encode(into output: inout [UInt8]) {
    output.append(short: name)
    output.append(littleEndian: holders)
    output.append(littleEndian: waiters)
  }
}

extension LockInfo: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    holderCount = try input.read()
    waiterCount = try input.read()
    remainingLockDelay = try input.read()
    let holders = try input.read(UInt32.self)
    let waiters = try input.read(UInt32.self)
    self.holders = try input.readList(count: holders)
    self.waiters = try input.readList(count: waiters)
    newestToken = try input.read()
  }

  package func encode(into output: inout [UInt8]) {
    output.append(littleEndian: holderCount)
    output.append(littleEndian: waiterCount)
    output.append(littleEndian: remainingLockDelay)
    output.append(littleEndian: UInt32(holders.count))
    output.append(littleEndian: UInt32(waiters.count))
    for holder in holders { holder.encode(into: &output) }
    for waiter in waiters { waiter.encode(into: &output) }
    output.append(littleEndian: newestToken)
  }
}

extension LockRequestInfo: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    session = try SessionID(decoding: &input)
    sequence = try SequenceNumber(decoding: &input)
    owner = try input.read()
    token = try input.read()
    age = try input.read()
    permits = try input.read()
    mode = try input.read()
    label = try input.readShortBytes("label", limit: CommandLimits.labelByteCount)
  }

  package func encode(into output: inout [UInt8]) {
    session.encode(into: &output)
    sequence.encode(into: &output)
    output.append(littleEndian: owner)
    output.append(littleEndian: token)
    output.append(littleEndian: age)
    output.append(littleEndian: permits)
    output.append(mode)
    output.append(short: label)
  }
}
