public import RoostBase

/// A version of the store, incremented by each transaction that modifies it.
///
/// No store is ever at revision 0, so that value can mean the latest revision or a missing key.
@usableFromInline
package struct Revision: WireNumber {
  /// The revision of a new cluster, which has no changes, as in etcd.
  package static var initial: Revision { Revision(1) }

  @usableFromInline
  package let rawValue: UInt64

  @inlinable
  package init(_ rawValue: UInt64) { self.rawValue = rawValue }
}

/// A client session ID assigned by the cluster, or 0 for no session.
@usableFromInline
package struct SessionID: WireNumber {
  @usableFromInline
  package let rawValue: UInt64

  @inlinable
  package init(_ rawValue: UInt64) { self.rawValue = rawValue }

  /// Whether a node owns the session and uses it for its frontend clients' writes.
  ///
  /// These IDs are odd. Nodes reject client requests that use one.
  @inlinable
  package var isNodeOwned: Bool { rawValue & 1 == 1 }
}

/// The sequence number of a request within its session, starting at 1.
@usableFromInline
package struct SequenceNumber: WireNumber {
  @usableFromInline
  package let rawValue: UInt64

  @inlinable
  package init(_ rawValue: UInt64) { self.rawValue = rawValue }
}

/// The ID of a lease, or 0 for no lease.
///
/// Leases and sessions share one ID space, so a session's ID can stand in for a lease, for example
/// to attach keys to the session.
@usableFromInline
package struct LeaseNumber: WireNumber {
  @usableFromInline
  package let rawValue: UInt64

  @inlinable
  package init(_ rawValue: UInt64) { self.rawValue = rawValue }
}

/// The fencing token of a lock grant, or 0 for no grant.
///
/// A later grant always has a greater token.
@usableFromInline
package struct LockToken: WireNumber {
  @usableFromInline
  package let rawValue: UInt64

  @inlinable
  package init(_ rawValue: UInt64) { self.rawValue = rawValue }
}

/// The ID of a user, or 0 for anonymous clients and the data directory's owner.
@usableFromInline
package struct UserID: WireNumber {
  @usableFromInline
  package let rawValue: UInt64

  @inlinable
  package init(_ rawValue: UInt64) { self.rawValue = rawValue }
}
