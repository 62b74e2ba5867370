import RoostBase

/// Size limits for keys, values, and requests.
///
/// Decoding is the single point at which requests are validated. Constructing and encoding one
/// never traps, whatever its fields contain: an invalid request encodes to bytes that its decoder
/// rejects, so the sender gets a `tooLarge` or `malformed` reply.
package enum CommandLimits {
  package static let keyByteCount = 8192
  package static let valueByteCount = 3 << 19
  package static let lockNameByteCount = 1024
  package static let labelByteCount = 256
  package static let nestingDepth = 32
  /// The maximum number of comparisons, of operations in each branch, and of nested transactions.
  ///
  /// This limit applies to every protocol. ``TransactionSize`` defines how each is counted.
  package static let maxTransactionSize = 10_000
  package static let maxLeasesPerRenewal = 4096
  /// The maximum number of fencing tokens that one renewal of a session may check.
  package static let maxGrantsPerRenewal = 64
  package static let maxLocksPerAcquire = 64
  /// The maximum TTL of a key, in milliseconds, which is 100 years.
  package static let maxKeyTTL: UInt64 = 36_525 * 86_400_000
  /// The maximum lock delay, in milliseconds.
  package static let maxLockDelay: UInt64 = 60_000
  /// The maximum number of keys that a claim examines to find one that is available.
  package static let maxKeysPerClaim = 4096
  package static let maxRulesPerUser = 64
  package static let ruleByteCount = 1024
  package static let maxTokensPerUser = 1024
  /// The maximum total size of the stored values that one transaction's comparisons may read.
  package static let maxComparedBytes = 8 << 20
  /// The maximum total size of the stored values over 256 bytes that one transaction may update.
  package static let maxUpdatedBytes = 2 << 20
}

/// A key-value read or write, executed on its own or as part of a transaction.
///
/// The first byte of the encoding is the operation's ``CommandKind``.
package enum Operation: Hashable, Sendable {
  case put(Put)
  case delete(Delete)
  case deleteRange(DeleteRange)
  case update(Update)
  case get(Get)
  case range(RangeQuery)
  indirect case transaction(TransactionOperation)
  indirect case enqueue(Enqueue)
  /// Releases all locks of the fence's grant when the command commits (kind 9).
  ///
  /// The command fails unless its session holds the grant.
  case unlock(Fence)
}

/// A half-open range of keys in lexicographic byte order.
///
///     size  field
///     2+n   start  inclusive
///     2+n   end    exclusive, or empty if unbounded
package struct KeyRange: Hashable, Sendable {
  package let start: [UInt8]
  /// The exclusive upper bound, or `nil` if the range is unbounded.
  package let end: [UInt8]?

  package init(from start: [UInt8], to end: [UInt8]?) {
    self.start = start
    self.end = end
  }

  /// Creates the range of all keys that start with `prefix`.
  package init(prefix: [UInt8]) {
    start = prefix
    var end = prefix
    while end.last == .max { end.removeLast() }
    if let last = end.popLast() {
      end.append(last + 1)
      self.end = end
    } else {
      self.end = nil
    }
  }

  /// The range that covers the entire keyspace.
  package static var all: KeyRange { KeyRange(from: [], to: nil) }

  package func contains(_ key: [UInt8]) -> Bool {
    if key.lexicographicallyPrecedes(start) { return false }
    return end.map { key.lexicographicallyPrecedes($0) } ?? true
  }
}

/// A lock grant that must still be held for a write to succeed.
///
///     size  field
///     2+n   lock name
///     8     fencing token
package struct Fence: Hashable, Sendable {
  package let lock: [UInt8]
  package let token: UInt64

  package init(lock: [UInt8], token: UInt64) {
    self.lock = lock
    self.token = token
  }
}

/// A precondition that a key must satisfy for a write to succeed.
///
///     size  field
///     1     kind     1 absent, 2 present, 3 version, 4 modification revision, 5 value
///     8     number   kinds 3 and 4 only
///     4+n   value    kind 5 only
package enum Condition: Hashable, Sendable {
  case absent
  case present
  case version(UInt64)
  case modified(Revision)
  case value([UInt8])
}

/// The expiration policy for a written key.
package enum KeyLifetime: Hashable, Sendable {
  /// The key never expires.
  case unbounded
  /// The key keeps its existing lease or TTL.
  case keepExisting
  /// The key expires with the lease or session that has the given ID.
  case lease(UInt64)
  /// The key expires after the given number of milliseconds of cluster time.
  case milliseconds(UInt64)
}

/// Options for a write, encoded as a flags byte and optional fields in bit order.
///
///     bit  field size  meaning
///     0    (none)      return the previous entry
///     1    8           lease or session ID
///     2    8           TTL in milliseconds
///     3    (none)      keep the key's existing lifetime
///     4    ...         fence
///     5    ...         condition
package struct WriteOptions: Hashable, Sendable {
  package var wantsPrevious: Bool
  package var lifetime: KeyLifetime
  package var fence: Fence?
  package var condition: Condition?

  package init(
    wantsPrevious: Bool = false,
    lifetime: KeyLifetime = .unbounded,
    fence: Fence? = nil,
    condition: Condition? = nil
  ) {
    self.wantsPrevious = wantsPrevious
    self.lifetime = lifetime
    self.fence = fence
    self.condition = condition
  }

  /// The bit of ``flags`` for ``wantsPrevious``.
  static let wantsPreviousFlag: UInt8 = 1

  /// The flags byte, which precedes the key in the encoding.
  package var flags: UInt8 {
    var flags = wantsPrevious ? Self.wantsPreviousFlag : 0
    switch lifetime {
    case .unbounded: break
    case .lease: flags |= 2
    case .milliseconds: flags |= 4
    case .keepExisting: flags |= 8
    }
    if fence != nil { flags |= 16 }
    if condition != nil { flags |= 32 }
    return flags
  }
}

/// An operation that sets the value of a key (kind 1).
///
///     size  field
///     1     flags    see `WriteOptions`
///     2+n   key
///     4+n   value
///     ...   optional fields selected by the flags
package struct Put: Hashable, Sendable {
  package let key: [UInt8]
  package let value: [UInt8]
  package let options: WriteOptions

  package init(key: [UInt8], value: [UInt8], options: WriteOptions = WriteOptions()) {
    self.key = key
    self.value = value
    self.options = options
  }
}

/// An operation that deletes a key (kind 2).
///
///     size  field
///     1     flags    see `WriteOptions`; bits 1 to 3 must be 0
///     2+n   key
///     ...   optional fields selected by the flags
package struct Delete: Hashable, Sendable {
  package let key: [UInt8]
  package let options: WriteOptions

  package init(key: [UInt8], options: WriteOptions = WriteOptions()) {
    self.key = key
    self.options = options
  }
}

/// An operation that deletes the keys in a range (kind 3).
///
/// A range delete can delete any number of keys if it is part of a complete transaction, or if it
/// stands alone and has no flags set. Any other range delete fails if it would delete too many.
///
///     size  field
///     1     flags    bits 0 and 4 as in `WriteOptions`; bit 6: delete at most `limit` keys
///     ...   range
///     4     limit    0 unless bit 6 is set
///     ...   fence    present if bit 4 is set
package struct DeleteRange: Hashable, Sendable {
  package let range: KeyRange
  package let wantsPrevious: Bool
  package let fence: Fence?
  /// The maximum number of keys to delete from the start of the range.
  ///
  /// The reply indicates whether any keys remain.
  package let limit: UInt32?

  package init(
    _ range: KeyRange,
    wantsPrevious: Bool = false,
    fence: Fence? = nil,
    limit: UInt32? = nil
  ) {
    self.range = range
    self.wantsPrevious = wantsPrevious
    self.fence = fence
    self.limit = limit
  }
}

/// An atomic read-modify-write operation on a value (kind 4).
///
///     size  field
///     1     flags    see `WriteOptions`
///     2+n   key
///     1     change   0 add, 1 min, 2 max, 3 append, 4 reserve
///     8     number   signed operand for add, min, and max
///     4+n   bytes    operand for append
///     8+8   times    cost and limit for reserve, neither of which is negative
///     ...   optional fields selected by the flags
package struct Update: Hashable, Sendable {
  /// The modification to apply to the value.
  ///
  /// Numbers are stored as decimal text. If the key doesn't exist, `add` starts from 0, and `min`
  /// and `max` store their operand.
  package enum Change: Hashable, Sendable {
    case add(Int64)
    case min(Int64)
    case max(Int64)
    case append([UInt8])
    /// Raises the value to the cluster time and adds `cost`, all in microseconds.
    ///
    /// The update fails with `conditionFailed` if the result would be more than `limit` ahead of
    /// the cluster time. The error's detail is the excess. This is the generic cell rate algorithm.
    case reserve(cost: Int64, limit: Int64)
  }

  package let key: [UInt8]
  package let change: Change
  package let options: WriteOptions

  package init(key: [UInt8], _ change: Change, options: WriteOptions = WriteOptions()) {
    self.key = key
    self.change = change
    self.options = options
  }
}

/// An operation that reads a single key (kind 5).
///
///     size  field
///     2+n   key
///     8     revision   0 for the latest
package struct Get: Hashable, Sendable {
  package let key: [UInt8]
  package let revision: Revision

  package init(key: [UInt8], revision: Revision = .zero) {
    self.key = key
    self.revision = revision
  }
}

/// An operation that reads one page of keys from a range (kind 6).
///
///     size  field
///     1     flags       bit 0: reverse; bit 1: keys only; bit 2: count only; bit 3: has filter;
///                       bit 4: has change count; bit 5: value sizes, which requires bit 1
///     ...   range
///     8     revision    0 for the latest
///     4     limit       maximum number of keys, or 0 for a full page
///     4     byte limit  maximum size of keys and values, or 0 for a full page
///     32    filter      min and max modification revision, then min and max creation revision
///     8     changes     the change count of a `ReadPoint`
package struct RangeQuery: Hashable, Sendable {
  /// Inclusive revision bounds that a key must satisfy to appear in the result.
  package struct Filter: Hashable, Sendable {
    package let modified: ClosedRange<Revision>
    package let created: ClosedRange<Revision>

    package init(modified: ClosedRange<Revision>, created: ClosedRange<Revision>) {
      self.modified = modified
      self.created = created
    }
  }

  package var range: KeyRange
  package var revision: Revision = .zero
  /// The number of the next revision's changes to include, or `nil` to read a whole revision.
  ///
  /// If this is set, revision 0 doesn't mean the latest revision, and has no keys.
  package var changeCount: UInt64?
  package var limit: UInt32 = 0
  package var byteLimit: UInt32 = 0
  package var isReverse = false
  package var keysOnly = false
  /// Whether a keys-only query returns each value's size, as four bytes, in place of the value.
  package var includesValueSizes = false
  package var countOnly = false
  package var filter: Filter?

  package init(_ range: KeyRange) { self.range = range }

  /// Whether the query reads the current state instead of the history.
  package var readsLatest: Bool { revision == .zero && changeCount == nil }
}

/// A group of operations that are applied atomically in a single revision (kinds 7 and 10).
///
/// If all comparisons pass, the `then` branch runs; if not, the `otherwise` branch runs. Operations
/// run in order and see the effects of earlier ones. If any operation fails, the entire transaction
/// is rolled back.
///
///     size  field
///     1     mode (kind 10 only)
///     2     comparison count, followed by the comparisons
///     2     `then` count, followed by the operations
///     2     `otherwise` count, followed by the operations
package struct TransactionOperation: Hashable, Sendable {
  /// The rules that a transaction runs under, which also apply to its nested transactions.
  package enum Mode: UInt8, Hashable, Sendable {
    /// A range returns one page, and the transaction fails if its reply is too large (kind 7).
    case paged = 0
    /// Results can have any size, because a ``DeferredReply`` replaces those that don't fit.
    case complete = 1
    /// Like `complete`, with three of etcd's rules.
    ///
    /// Nested comparisons see the state before the transaction. A failed write takes precedence
    /// over an earlier failed read. A page's count is the number of keys in the entire range.
    case etcd = 2
  }

  /// The mode, which must be `paged` in a nested transaction.
  package var mode = Mode.paged
  package let compares: [Compare]
  package let then: [Operation]
  package let otherwise: [Operation]

  package init(compares: [Compare] = [], then: [Operation], otherwise: [Operation] = []) {
    self.compares = compares
    self.then = then
    self.otherwise = otherwise
  }

  /// Whether neither branch can change anything, so that the transaction can run as a query.
  package var isReadOnly: Bool {
    then.allSatisfy(\.isReadOnly) && otherwise.allSatisfy(\.isReadOnly)
  }
}

extension Operation {
  fileprivate var isReadOnly: Bool {
    switch self {
    case .get, .range: true
    case .transaction(let transaction): transaction.isReadOnly
    case .put, .delete, .deleteRange, .update, .enqueue, .unlock: false
    }
  }
}

/// A comparison that determines which branch of a transaction runs.
///
///     size  field
///     1     subject    1 creation revision, 2 modification revision, 3 version, 4 lease, 5 value,
///                      6 existence, 7 key count, 8 lock held, 9 all keys in a range,
///                      10 revision of the last change
///     1     relation   0 =, 1 !=, 2 <, 3 <=, 4 >, 5 >=
///     ...   target     key (subjects 1 to 6 and 10), range (7 and 9), or fence (8)
///     1     attribute  subject 9 only: the subject (1 to 5) to apply to each key, which also
///                      determines the operand that follows
///     8     number     operand for subjects 1 to 4, 7, and 10; for 6, 1 present or 0 absent
///     4+n   value      operand for subject 5
package struct Compare: Hashable, Sendable {
  /// The comparison operator, with the stored value on the left and the operand on the right.
  package enum Relation: UInt8, Hashable, Sendable {
    case equal = 0
    case notEqual = 1
    case less = 2
    case lessOrEqual = 3
    case greater = 4
    case greaterOrEqual = 5
  }

  /// The property to compare, together with the operand.
  ///
  /// A missing key has an empty value, and its revisions, version, and lease ID are 0.
  package enum Subject: Hashable, Sendable {
    case created(key: [UInt8], UInt64)
    case modified(key: [UInt8], UInt64)
    case version(key: [UInt8], UInt64)
    case lease(key: [UInt8], UInt64)
    case value(key: [UInt8], [UInt8])
    case exists(key: [UInt8], Bool)
    case count(KeyRange, UInt64)
    case lockHeld(Fence)
    /// The revision of the key's last change, which may be its deletion.
    ///
    /// For a missing key, this is at least the oldest readable revision, because compaction may
    /// have discarded a deletion.
    case changed(key: [UInt8], UInt64)
    /// Compares every key in the range, treating an empty range as a single missing key.
    case allKeys(KeyRange, Attribute)
  }

  /// The attribute to compare for each key in a range.
  ///
  /// Every comparison with the value of a missing key is false, including inequality.
  package enum Attribute: Hashable, Sendable {
    case created(UInt64)
    case modified(UInt64)
    case version(UInt64)
    case lease(UInt64)
    case value([UInt8])
  }

  package let subject: Subject
  package let relation: Relation

  package init(_ subject: Subject, _ relation: Relation = .equal) {
    self.subject = subject
    self.relation = relation
  }
}
