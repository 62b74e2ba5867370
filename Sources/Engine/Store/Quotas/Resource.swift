import RoostWire

/// A table in the replicated state that all users share.
enum Resource: Int, CaseIterable, Sendable {
  case sessions
  /// Leases, including the implicit leases of keys that have a TTL.
  case leases
  /// Lock holders, waiters, and delays. A request counts once for each of its locks.
  case locks
  /// Cached replies to one-shot requests.
  case oneShots
  /// The bytes of the cached one-shot replies that exceed ``StateLimits/smallReplyBytes``.
  case oneShotBytes
  /// The bytes of the replies that sessions haven't acknowledged.
  case storedReplyBytes

  /// The kind of `limit` rule that overrides the default quota, if there is one.
  var rule: UserRule.Limit? {
    switch self {
    case .sessions: .sessions
    case .leases: .leases
    case .locks: .locks
    case .oneShots: .replies
    case .oneShotBytes, .storedReplyBytes: nil
    }
  }

  func capacity(in limits: StateLimits) -> Int {
    switch self {
    case .sessions: limits.sessions
    case .leases: limits.leases
    case .locks: limits.lockRequests
    case .oneShots: limits.oneShots
    case .oneShotBytes: limits.oneShotBytes
    case .storedReplyBytes: limits.totalStoredReplyBytes
    }
  }

  /// The bytes of storage quota that the voters must support for each unit of the table's capacity,
  /// or `nil` if the table already counts toward that quota.
  ///
  /// Each table gets a sixteenth or an eighth of the quota, given the typical size of its elements.
  var quotaPerUnit: Int? {
    switch self {
    case .sessions: 16 * 256
    case .leases: nil
    case .locks: 8 * 384
    case .oneShots: 8 * 128
    case .oneShotBytes: 16
    case .storedReplyBytes: 8
    }
  }

  /// Returns the error for a request that would exceed a limit.
  ///
  /// A full reply cache is always reported as `overloaded`. That code tells clients that the error
  /// isn't cached either, so another attempt at the same request may still execute.
  func failure(_ scope: QuotaScope, limit: Int) -> Failure {
    let (code, name): (ErrorCode, String) =
      switch self {
      case .sessions: (scope == .user ? .quotaExceeded : .tooManySessions, "sessions")
      case .leases: (scope == .user ? .quotaExceeded : .limitReached, "leases")
      case .locks: (scope == .user ? .quotaExceeded : .limitReached, "lock holders and waiters")
      case .oneShots: (.overloaded, "cached one-shot replies")
      case .oneShotBytes: (.overloaded, "bytes of cached one-shot replies")
      case .storedReplyBytes: (.overloaded, "bytes of unacknowledged replies")
      }
    return scope.failure(code, limit: limit, of: name)
  }
}

/// The group of clients that a limit applies to.
enum QuotaScope: Sendable {
  case user
  /// All users that aren't admins.
  case ordinaryUsers
  /// Everyone.
  case table

  func failure(_ code: ErrorCode, limit: Int, of name: String) -> Failure {
    let group =
      switch self {
      case .user: "for this user"
      case .ordinaryUsers: "for all non-admin users"
      case .table: "in total"
      }
    let message = "at most \(limit) \(name) \(group)"
    return Failure(code, detail: UInt64(limit), bytes: Array(message.utf8))
  }
}

extension StateLimits {
  /// The size up to which a reply is cached even if the byte quota for replies is used up.
  ///
  /// This covers the replies to plain writes and short transactions.
  package static let smallReplyBytes = 256
  /// The bytes of small replies that a session may hold even if the byte quota is used up.
  static let guaranteedSessionBytes = 4096

  /// Returns the part of a table that one non-admin user may use unless a `limit` rule applies.
  package static func defaultQuota(of capacity: Int) -> Int { max(capacity / 4, 1) }

  /// Returns the part of a table that only admins and the data directory's owner may use.
  package static func adminReserve(of capacity: Int) -> Int {
    capacity < 2 ? 0 : (capacity - 1) / 8 + 1
  }
}
