/// The kinds of entries that a member has disk space for, from none to all.
package enum DiskSpaceLevel: UInt8, Comparable, Sendable {
  /// The member can persist only its term and vote.
  case exhausted = 0
  /// The rest of the log is reserved for requests that free space.
  case critical = 1
  /// There is space for everything except writes that grow the store.
  case low = 2
  case available = 3

  package static func < (lhs: Self, rhs: Self) -> Bool { lhs.rawValue < rhs.rawValue }
}
