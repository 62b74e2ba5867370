import RoostBase
import RoostWire

extension WireNumber {
  /// The big-endian encoding, whose lexicographic order matches numeric order.
  var bigEndianBytes: [UInt8] { rawValue.bigEndianBytes }
}

extension ClusterTime {
  /// The deadline of something that never expires.
  static var never: ClusterTime { ClusterTime(.max) }

  /// Returns a later time, saturating at ``never``.
  func adding(nanoseconds: UInt64) -> ClusterTime {
    ClusterTime(rawValue.addingSaturating(nanoseconds))
  }

  /// Returns the nanoseconds from `start` to this time, or 0 if `start` is later.
  func nanoseconds(since start: ClusterTime) -> UInt64 { rawValue - min(rawValue, start.rawValue) }
}

extension Revision {
  var next: Revision { advanced(by: 1) }
  var previous: Revision { Revision(rawValue - 1) }

  func advanced(by count: UInt64) -> Revision { Revision(rawValue + count) }

  /// Returns the number of revisions from `start`, which must not be later, to this one.
  func revisions(since start: Revision) -> UInt64 { rawValue - start.rawValue }
}

extension SessionID {
  /// This ID as a lease ID, under which keys are attached to the session.
  var asLease: LeaseNumber { LeaseNumber(rawValue) }

  /// The ID in the session table, which lacks the bit that marks a session as node-owned.
  var tableID: SessionID { SessionID(rawValue & ~1) }
}

extension LeaseNumber {
  /// The session that this ID refers to if it doesn't belong to a lease.
  var asSession: SessionID { SessionID(rawValue) }
}

extension LockToken {
  var next: LockToken { LockToken(rawValue + 1) }
}

extension UserID {
  var next: UserID { UserID(rawValue + 1) }
}

extension Failure {
  /// Creates a failure whose detail is an ID, a revision, or a fencing token.
  init(_ code: ErrorCode, detail: some WireNumber) { self.init(code, detail: detail.rawValue) }
}
