public import RoostBase

/// A state of the store: grows by one with each transaction that changes it.
@usableFromInline
package struct Revision: WireNumber {
  @usableFromInline
  package let rawValue: UInt64

  @inlinable
  package init(_ rawValue: UInt64) { self.rawValue = rawValue }
}

/// A client's session, named by the log; 0 is none.
@usableFromInline
package struct SessionID: WireNumber {
  @usableFromInline
  package let rawValue: UInt64

  @inlinable
  package init(_ rawValue: UInt64) { self.rawValue = rawValue }
}

/// A request within a session; the first is 1.
@usableFromInline
package struct SequenceNumber: WireNumber {
  @usableFromInline
  package let rawValue: UInt64

  @inlinable
  package init(_ rawValue: UInt64) { self.rawValue = rawValue }
}
