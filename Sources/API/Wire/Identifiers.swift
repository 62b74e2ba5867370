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
