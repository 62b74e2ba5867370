package import RoostBase

/// The reply to a request or query.
///
///     offset  size  field
///     0       2     code   0 on success; otherwise the reply is a `Failure`
///     2       1     kind   see the individual cases
///     3       ...   body
package enum Reply: Hashable, Sendable {
  case failure(Failure)
  /// A successful result with no payload (kind 0).
  case done
  /// The result of a put or update (kind 1).
  case written(WriteReply)
  /// The result of deleting a key or range, or of revoking a lease (kind 2).
  case deleted(DeleteReply)
  /// The requested entry, or `nil` if the key doesn't exist (kind 3).
  case value(revision: Revision, KeyValue?)
  /// One page of range query results (kind 4).
  case page(Page)
  /// The results of a transaction's operations (kind 5).
  case transaction(TransactionReply)
  /// A newly opened session (kind 6).
  case sessionOpened(OpenSessionReply)
  /// A newly granted lease (kind 7).
  case leaseGranted(id: UInt64, ttl: UInt64)
  /// One flag per lease in a renewal request, indicating whether it is still active (kind 8).
  case renewed([Bool])
  /// The state of an `acquire` request (kind 9).
  case lock(LockState)
  /// Confirmation that a lock was released (kind 10).
  case released
  /// The outcome of an earlier request (kind 11).
  case outcome(OutcomeReply)
  /// Confirmation that a watch has started at the given revision (kind 12).
  case watching(from: Revision)
  /// The result of a bounded-staleness read from the node's local state (kind 13).
  ///
  /// `age` is the number of nanoseconds since that state was last known to be up to date.
  indirect case boundedRead(age: UInt64, Reply)
  /// A response from the application's state machine (kind 14).
  case machine(MachineReply)
  /// A result of a complete transaction whose entries must be read separately (kind 15).
  indirect case deferred(DeferredReply)
  /// The status of each grant that a renewal named, after a 4-byte count (kind 16).
  case grants([GrantStatus])
  /// The result of an inspection query (kinds 32 and above).
  case inspection(Inspection)
}

/// Whether a session may still use a grant, encoded as one byte.
package enum GrantStatus: UInt8, Hashable, Sendable {
  case held = 0
  /// The grant was revoked or released, or has never belonged to the session.
  case notHeld = 1
  /// The grant is held, but its user has lost the permission for one of its locks.
  case denied = 2
}

/// A key-value pair with its revision metadata.
///
///     size  field
///     2+n   key
///     4+n   value
///     8     creation revision
///     8     modification revision
///     8     version              1 for a newly created key
///     8     lease or session ID  0 if none
package struct KeyValue: Hashable, Sendable {
  package let key: [UInt8]
  package let value: [UInt8]
  package let created: Revision
  package let modified: Revision
  package let version: UInt64
  package let lease: UInt64

  package init(
    key: [UInt8],
    value: [UInt8],
    revisions: (created: Revision, modified: Revision),
    version: UInt64,
    lease: UInt64 = 0
  ) {
    self.key = key
    self.value = value
    created = revisions.created
    modified = revisions.modified
    self.version = version
    self.lease = lease
  }
}

/// The result of a put or update (reply kind 1).
///
///     size  field
///     1     flags     bit 0: `previous` is present; bit 1: `number` is present
///     8     revision
///     8     version   the key's new version
///     8     number    the signed result of add, min, or max, or the new length after an append
///     ...   previous  a `KeyValue`
package struct WriteReply: Hashable, Sendable {
  package let revision: Revision
  package let version: UInt64
  package let number: Int64?
  package var previous: KeyValue?

  package init(
    revision: Revision,
    version: UInt64,
    number: Int64? = nil,
    previous: KeyValue? = nil
  ) {
    self.revision = revision
    self.version = version
    self.number = number
    self.previous = previous
  }
}

/// The result of deleting a key or range, or of revoking a lease (reply kind 2).
///
///     size  field
///     8     revision   the store revision after the deletion
///     8     count      number of keys deleted
///     1     has more   1 if the limit was reached and keys remain
///     4     previous   number of deleted entries that follow
///     ...   entries
package struct DeleteReply: Hashable, Sendable {
  package let revision: Revision
  package let count: UInt64
  package let hasMore: Bool
  package var previous: [KeyValue]

  package init(
    revision: Revision,
    count: UInt64,
    hasMore: Bool = false,
    previous: [KeyValue] = []
  ) {
    self.revision = revision
    self.count = count
    self.hasMore = hasMore
    self.previous = previous
  }
}

/// One page of range query results (reply kind 4).
///
///     size  field
///     8     revision  the revision that was read
///     8     count     number of keys in this page, or the result of a count-only query
///     1     has more  1 if keys may remain; continue from `next` at the same revision
///     2+n   next      the start of the remaining range, or its end for a reverse query
///     4     number of entries that follow
///     ...   entries
package struct Page: Hashable, Sendable {
  package let revision: Revision
  package let count: UInt64
  /// The cursor for the next page, or `nil` if this is the last page.
  package let next: [UInt8]?
  package let entries: [KeyValue]

  package init(revision: Revision, count: UInt64, next: [UInt8]?, entries: [KeyValue]) {
    self.revision = revision
    self.count = count
    self.next = next
    self.entries = entries
  }
}

/// The result of a transaction (reply kind 5).
///
///     size  field
///     8     revision   the store revision after the transaction
///     1     flags      bit 0: all comparisons passed and `then` ran; bit 1: has versions
///     2     count      number of replies
///     ...   replies    each with a 4-byte length prefix
///     4+... versions   the number of superseded versions and each version, if bit 1 is set
package struct TransactionReply: Hashable, Sendable {
  package let revision: Revision
  package let succeeded: Bool
  package var results: [Reply]
  /// The versions that deferred results need at any level, which only the outermost reply lists.
  package let superseded: [SupersededVersion]

  package init(
    revision: Revision,
    succeeded: Bool,
    results: [Reply],
    superseded: [SupersededVersion] = []
  ) {
    self.superseded = superseded
    self.revision = revision
    self.succeeded = succeeded
    self.results = results
  }
}

/// The result of opening a session (reply kind 6).
///
///     size  field
///     8     session
///     8     TTL            the granted TTL in milliseconds
///     8     cluster time   the session's creation time in nanoseconds
package struct OpenSessionReply: Hashable, Sendable {
  package let session: SessionID
  package let ttl: UInt64
  package let time: ClusterTime

  package init(session: SessionID, ttl: UInt64, time: ClusterTime) {
    self.session = session
    self.ttl = ttl
    self.time = time
  }
}

/// The state of an `acquire` request (reply kind 9).
///
///     size  field
///     1     state   0 waiting, 1 granted, 2 claimed
///     8     value   the fencing token, or if waiting, an upper bound on the number of
///                   requests ahead in the queue
///     2+n   key     the claimed key, which is also the name of the lock (state 2 only)
package enum LockState: Hashable, Sendable {
  case waiting(ahead: UInt64)
  case granted(token: UInt64)
  case claimed(token: UInt64, key: [UInt8])
}

extension Reply {
  /// The fencing token, or `nil` unless the reply grants a lock or a claim.
  package var grantedToken: UInt64? {
    switch self {
    case .lock(.granted(let token)), .lock(.claimed(let token, _)): token
    default: nil
    }
  }
}

/// The outcome of an earlier request (reply kind 11).
///
///     size  field
///     1     state   0 executed, 1 aborted, 2 discarded, 3 waiting for a lock
///     4+n   reply   the original reply (state 0 only)
package enum OutcomeReply: Hashable, Sendable {
  /// The request was executed and produced the given reply.
  indirect case executed(Reply)
  /// The request wasn't executed and never will be.
  case aborted
  /// The outcome is no longer stored: the session ended, or the client acknowledged the reply.
  case discarded
  /// The request was executed and is waiting for a lock.
  case waiting
}
