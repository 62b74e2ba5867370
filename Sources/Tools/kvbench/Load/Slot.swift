/// The operation that a request performs.
enum Work: UInt8, Sendable {
  case put
  /// A linearizable read.
  case get
  /// A possibly stale read from one node's local state.
  case staleGet
  /// Acquires and releases a lock that only this slot uses.
  case lock
  /// Acquires and releases a lock that all slots contend for.
  case contendedLock
  case grantLease
  case renewLease
}

/// The state of one client's in-flight request.
struct Slot: Sendable {
  var work = Work.put
  var isBusy = false
  /// The current step of a multistep operation, as defined by each protocol.
  var step: UInt8 = 0
  var key: UInt64 = 0
  /// The scheduled start time, in nanoseconds.
  var scheduledAt: UInt64 = 0
  /// The request's sequence number within its session.
  var sequence: UInt64 = 0
  /// The lease ID or fencing token that the server returned.
  var leaseOrToken: UInt64 = 0
}
