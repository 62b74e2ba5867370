package import RoostBase

/// A stable numeric code that identifies why a request failed.
///
/// Codes below 100 come from the replicated state machine, so every replica returns the same error
/// and the failed attempt has no effect. Codes 100 and above come from the node that handled the
/// request. Codes 41, 121, and 123 are reserved.
package enum ErrorCode: UInt16, Hashable, Sendable, CaseIterable {
  case malformed = 1
  case unsupported = 2
  case tooLarge = 3
  case sessionExpired = 4
  case alreadyAcknowledged = 5
  case windowExceeded = 6
  case sessionRequired = 7
  case tooManySessions = 8
  case oneShotExpired = 9
  case oneShotTooFarAhead = 10
  case overloaded = 11
  case replyTooLarge = 12
  case conditionFailed = 13
  case fenced = 14
  case fencingTokenRequired = 15
  case leaseNotFound = 16
  case invalidTTL = 17
  case notANumber = 18
  case numberOverflow = 19
  case compacted = 20
  case futureRevision = 21
  case lockNotHeld = 22
  case lockBusy = 23
  case lockTimedOut = 24
  case lockCancelled = 25
  case deadlock = 26
  case lockAlreadyHeld = 27
  case lockModeMismatch = 28
  case tooManyOperations = 29
  case nestedTooDeep = 30
  case requestAborted = 31
  case permissionDenied = 32
  case limitReached = 33
  case storedReplyLimit = 34
  case leaseExists = 36
  case notAuthenticated = 37
  case invalidAuthConfiguration = 38
  case quotaExceeded = 39
  case storageQuotaExceeded = 40
  case idempotencyKeyReused = 42
  case invalidSetting = 43
  case sessionNotOwned = 44

  case notLeader = 100
  case noQuorum = 101
  case timedOut = 102
  case shuttingDown = 103
  case leadershipLost = 104
  case diskFull = 105
  case replicaTooStale = 106
  case diverged = 107
  case wrongCluster = 108
  case versionMismatch = 109
  case busy = 110
  case notMember = 111
  case membershipChangeInProgress = 112
  case membershipVersionMismatch = 113
  case wouldLoseQuorum = 114
  case memberInUse = 115
  case invalidMembership = 116
  case noTransferTarget = 117
  case memberUpgradeRequired = 118
  case rateLimited = 119
  case outOfMemory = 120
  case halted = 122
  case connectionQuotaExceeded = 124
  case peerTLSRequired = 125
  case clusterStateChanged = 126
}

extension ErrorCode {
  /// Whether a failed request may have taken effect.
  package enum Execution: Hashable, Sendable {
    /// The request didn't take effect and never will.
    case notExecuted
    /// The request may have taken effect, or may do so later.
    ///
    /// To find out, send an `outcome` command or retry with the same request ID.
    case unknown
  }

  /// Whether a request that failed with this code may have taken effect.
  package var execution: Execution {
    switch self {
    case .timedOut, .leadershipLost, .alreadyAcknowledged: .unknown
    default: .notExecuted
    }
  }

  /// A human-readable description of the error, including the remedy if there is one.
  package var message: String {
    switch self {
    case .malformed: "malformed request"
    case .unsupported: "command is not supported by this server version"
    case .tooLarge: "key, value, or request exceeds its size limit"
    case .sessionExpired: "session expired or not found; open a new session"
    case .alreadyAcknowledged: "the request may have run, but its reply is no longer available"
    case .windowExceeded: "too many in-flight requests in this session; wait for replies"
    case .sessionRequired: "this command requires a session"
    case .tooManySessions: "session limit reached; close unused sessions"
    case .oneShotExpired: "request expired before it could be applied"
    case .oneShotTooFarAhead: "request expiry is too far in the future"
    case .overloaded: "cluster is overloaded; retry later"
    case .replyTooLarge: "reply exceeds the size limit; request less data"
    case .conditionFailed: "key does not match the write condition"
    case .fenced: "stale fencing token: the lock is no longer held"
    case .fencingTokenRequired:
      "writes under this prefix require a fencing token; acquire the lock first"
    case .leaseNotFound: "lease expired or not found"
    case .invalidTTL: "invalid TTL: must be between 100 ms and 366 days (100 years for a key)"
    case .notANumber: "value is not a decimal integer"
    case .numberOverflow: "result overflows a 64-bit integer"
    case .compacted: "requested revision has been compacted"
    case .futureRevision: "requested revision is newer than the current revision"
    case .lockNotHeld: "lock is not held by the caller with this fencing token"
    case .lockBusy: "lock is held by another owner"
    case .lockTimedOut: "timed out waiting for the lock"
    case .lockCancelled: "lock request was cancelled"
    case .deadlock: "waiting for this lock would cause a deadlock"
    case .lockAlreadyHeld: "caller already holds or is waiting for this lock"
    case .lockModeMismatch: "lock is in use with a different number of permits"
    case .tooManyOperations: "too many operations or keys in one transaction; split it"
    case .nestedTooDeep: "transactions are nested too deeply"
    case .requestAborted:
      "request aborted by an earlier outcome query or cancellation, and not applied"
    case .permissionDenied: "permission denied"
    case .invalidSetting: "invalid value for a cluster setting"
    case .limitReached: "cluster resource limit reached"
    case .storedReplyLimit: "session reply cache is full; acknowledge earlier replies"
    case .leaseExists: "a lease or session with this ID already exists; use a different ID"
    case .notAuthenticated: "authentication required; provide a valid token or client certificate"
    case .invalidAuthConfiguration: "invalid auth configuration"
    case .quotaExceeded: "user quota exceeded"
    case .storageQuotaExceeded: "storage quota exceeded; delete keys or add capacity"
    case .idempotencyKeyReused: "idempotency key was already used for a different request"
    case .sessionNotOwned: "the session belongs to another user"
    case .notLeader: "this node is not the leader; retry on the leader"
    case .noQuorum: "no quorum: cannot reach a majority of the cluster"
    case .timedOut: "timed out; the request may still take effect"
    case .shuttingDown: "node is shutting down; retry on another node"
    case .leadershipLost: "the leader changed; the request may still take effect"
    case .diskFull: "disk full; delete keys or free disk space"
    case .replicaTooStale: "node is too far behind the leader; retry on another node"
    case .diverged: "node state has diverged from the cluster; retry on another node"
    case .wrongCluster: "node belongs to a different cluster"
    case .versionMismatch: "unsupported protocol version"
    case .busy: "node is busy; retry later"
    case .notMember: "node is not a cluster member; retry on another node"
    case .membershipChangeInProgress:
      "another membership change is in progress; retry after it completes"
    case .membershipVersionMismatch: "membership version mismatch; reload the member list and retry"
    case .wouldLoseQuorum: "change would leave too few available voters for a quorum"
    case .memberInUse: "member ID is in use with a different data directory; use a new ID"
    case .invalidMembership: "invalid membership"
    case .noTransferTarget: "no member is available for leadership transfer"
    case .memberUpgradeRequired:
      "a member's version is too old for this request; upgrade that member first"
    case .rateLimited: "rate limit exceeded; retry later"
    case .outOfMemory: "a member is out of memory; delete keys or give it more memory"
    case .halted: "node is halted before a command that may crash it; see the node's log"
    case .connectionQuotaExceeded: "the user has reached its connection quota on this node"
    case .peerTLSRequired: "authentication requires TLS between the members"
    case .clusterStateChanged:
      "the leader, the members, or the upgrade hold changed in the meantime; check the status"
    }
  }
}

/// An error reply, consisting of a code and code-specific details.
///
///     offset  size  field
///     0       2     code     see `ErrorCode`
///     2       8     detail   a revision, limit, or node ID, depending on the code; otherwise 0
///     10      4+n   bytes    an address, lock name, deadlock cycle, or message; otherwise empty
package struct Failure: Hashable, Sendable {
  package let code: ErrorCode
  package let detail: UInt64
  package let bytes: [UInt8]

  package init(_ code: ErrorCode, detail: UInt64 = 0, bytes: [UInt8] = []) {
    self.code = code
    self.detail = detail
    self.bytes = bytes
  }
}

extension Failure: Error {
  /// The code's message, followed for a permission error by the user and the missing permission.
  package var message: String {
    guard code == .permissionDenied, !bytes.isEmpty else { return code.message }
    return "\(code.message): \(String(decoding: bytes, as: UTF8.self))"
  }

  /// Creates a permission error with an explanation.
  package static func permissionDenied(_ reason: String) -> Failure {
    Failure(.permissionDenied, bytes: Array(reason.utf8))
  }

  /// Returns a key or name in quotes, escaped and truncated so that it fits in a one-line message.
  package static func quoted(_ name: [UInt8]) -> String {
    let maxByteCount = 256
    let shown = name.prefix(maxByteCount)
    var text = ""
    if let valid = String(validating: shown, as: UTF8.self) {
      for scalar in valid.unicodeScalars {
        let isControl = scalar.value < 32 || (127..<160).contains(scalar.value)
        text += isControl ? scalar.utf8.map(Escaping.escape).joined() : String(scalar)
      }
    } else {
      text = Escaping.printable(Array(shown))
    }
    return "'\(text)\(name.count > maxByteCount ? "..." : "")'"
  }
}

extension KeyRange {
  /// A description of the range for error messages, such as `key 'a'` or `prefix 'orders/'`.
  package var displayName: String {
    if self == .all { return "all keys" }
    if end == start + [0] { return "key \(Failure.quoted(start))" }
    if self == KeyRange(prefix: start) { return "prefix \(Failure.quoted(start))" }
    return "the keys from \(Failure.quoted(start))"
      + (end.map { " to \(Failure.quoted($0))" } ?? "")
  }
}

extension Failure: WireCodable {
  /// The maximum length of `bytes`.
  package static let byteLimit = 1 << 16

  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    guard let code = ErrorCode(rawValue: try input.read()) else { throw .invalid("error code") }
    self.code = code
    detail = try input.read()
    bytes = try input.readPrefixedBytes("failure detail", limit: Self.byteLimit)
  }

  package func encode(into output: inout [UInt8]) {
    output.append(littleEndian: code.rawValue)
    output.append(littleEndian: detail)
    output.append(prefixed: bytes)
  }
}
