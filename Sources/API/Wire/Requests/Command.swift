import RoostBase

/// A client command that is replicated through the log and applied by every replica.
///
///     offset  size  field
///     0       1     kind    see `CommandKind`
///     1       ...   body
///
/// Kind values must never be reused. Replicas reject unknown kinds with ``ErrorCode/malformed``.
package enum Command: Hashable, Sendable {
  /// Runs a key-value operation (kinds 1 to 10).
  case operation(Operation)
  /// Opens a session (kind 16).
  case openSession(OpenSession)
  /// Restarts the session's TTL (kind 17).
  ///
  /// This command may use sequence number 0.
  case keepAlive
  /// Closes the session, deleting its keys and releasing its locks without a lock delay (kind 18).
  case closeSession
  /// Resolves the outcome of an earlier request (kind 19).
  case outcome(Outcome)
  /// Restarts the session's TTL like `keepAlive`, and reports the status of its grants (kind 20).
  ///
  /// The body is a 4-byte count followed by 8-byte fencing tokens.
  case keepAliveWithGrants([UInt64])
  /// Grants a lease with an 8-byte TTL in milliseconds (kind 32).
  case grantLease(ttl: UInt64)
  /// Renews a batch of leases (kind 33).
  ///
  /// The body is a 4-byte count followed by 8-byte lease IDs. This command may use sequence
  /// number 0.
  case renewLeases([UInt64])
  /// Revokes the lease with the given 8-byte ID (kind 34).
  case revokeLease(UInt64)
  /// Grants a lease with a client-chosen ID (kind 35).
  ///
  /// The body is the nonzero ID and the TTL in milliseconds (8 bytes each).
  case grantNamedLease(id: UInt64, ttl: UInt64)
  /// Acquires one or more locks (kind 48).
  case acquire(Acquire)
  /// Releases one or all of a grant's locks (kind 49).
  case release(Release)
  /// Gives up on the session's earlier `acquire` with the given 8-byte sequence number (kind 50).
  ///
  /// Whether that request is queued, granted, or still on its way, it holds nothing afterward.
  case cancelAcquire(SequenceNumber)
  /// Revokes the named lock from its current holders (kind 51).
  ///
  /// The name is followed by the 8-byte fencing token of the newest holder that the sender knows
  /// about. If the lock has only newer ones, the command fails with `conditionFailed`.
  case forceRelease([UInt8], newestToken: UInt64 = .max)
  /// Requires a lock's fencing token for writes under a prefix (kind 52).
  case bindPrefix(BindPrefix)
  /// Removes the fencing token requirement from a prefix (kind 53).
  case unbindPrefix([UInt8])
  /// Restarts the TTL of a grant's dedicated session (kind 54).
  ///
  /// See ``Acquire/hasDedicatedSession``. This command may use sequence number 0.
  case renewGrant(Fence)
  /// Releases a grant by closing its dedicated session (kind 55).
  case releaseGrant(Fence)
  /// Discards the history before the given 8-byte revision (kind 64).
  case compact(Revision)
  /// Runs a command on the application's state machine (kind 80).
  case machine(MachineCommand)
  /// Runs a transaction of kind 7 or 10 and, if its comparisons pass, a command (kind 81).
  ///
  /// The transaction is rolled back unless the state machine accepts the command.
  indirect case machineTransaction(MachineCommand, TransactionOperation)
  /// Compacts like `compact`, but fails if a client has already compacted the revision (kind 65).
  ///
  /// This is for etcd clients, which manage compaction themselves. Automatic compaction by the
  /// store doesn't affect the result.
  case compactOnce(Revision)
  /// Changes a cluster setting (kind 66).
  ///
  /// The body is the 1-byte setting and its 8-byte value.
  case configure(ClusterSetting, UInt64)
  /// Raises or disarms an alarm (kind 67).
  ///
  /// The body is the alarm and a 1-byte flag. Disarming an inactive alarm fails with
  /// `conditionFailed`.
  case setAlarm(Alarm, isActive: Bool)
  /// Changes users, tokens, or authentication settings (kinds 97 to 103).
  case user(UserChange)

  /// The operation on keys that the command runs, if any.
  package var keyOperation: Operation? {
    switch self {
    case .operation(let operation): operation
    case .machineTransaction(_, let transaction): .transaction(transaction)
    default: nil
    }
  }
}

/// A command that opens a session (kind 16).
///
/// The session expires unless the client renews it within its TTL.
///
///     size  field
///     8     TTL     milliseconds
///     2+n   label   a human-readable client description, such as its host and program name
package struct OpenSession: Hashable, Sendable {
  package let ttl: UInt64
  package let label: [UInt8]

  package init(ttl: UInt64, label: [UInt8] = []) {
    self.ttl = ttl
    self.label = label
  }
}

/// A command that returns the outcome of a request, aborting it if it hasn't run yet (kind 19).
///
///     size  field
///     8     session
///     8     sequence   nonzero
package struct Outcome: Hashable, Sendable {
  package let session: SessionID
  package let sequence: SequenceNumber

  package init(session: SessionID, sequence: SequenceNumber) {
    self.session = session
    self.sequence = sequence
  }
}

/// A command that atomically acquires a set of locks, optionally waiting for them (kind 48).
///
///     size  field
///     1     flags     bit 0: has a dedicated session; bit 1: has a parent; the other bits must be 0
///     8     owner     distinguishes threads that share a session
///     8     parent    only if bit 1 is set: the nonzero token of the enclosing grant
///     8     wait      timeout in milliseconds; 0 to fail immediately; all ones to wait forever
///     8     delay     lock delay in milliseconds, applied if the session ends without releasing
///     2     count     number of targets that follow, at least 1
///
/// Each target is encoded as:
///
///     size  field
///     1     mode      0 exclusive, 1 shared, 2 permits, 3 claim
///     4     taken     number of permits to acquire in mode 2; otherwise 0
///     4     total     the lock's total number of permits in mode 2; otherwise 0
///     2+n   name
package struct Acquire: Hashable, Sendable {
  /// The mode in which to acquire a lock.
  package enum Mode: Hashable, Sendable {
    case exclusive
    case shared
    case permits(UInt32, of: UInt32)
    /// Exclusively locks the first available key under the target's name, which ends with a slash.
    ///
    /// The granted lock has the name of the key. A key is available if no such lock is in use and
    /// the key is due; see ``KeyStamp``. A claim must be its request's only target.
    case claim
  }

  /// A lock name and the requested mode.
  package struct Target: Hashable, Sendable {
    package let name: [UInt8]
    package let mode: Mode

    package init(_ name: [UInt8], _ mode: Mode = .exclusive) {
      self.name = name
      self.mode = mode
    }
  }

  package let targets: [Target]
  package let owner: UInt64
  /// The token of a grant that the session won't release until this request has finished, or 0.
  package let parent: UInt64
  package let wait: UInt64
  package let delay: UInt64
  /// Whether the session exists only for this request, which must be its first.
  ///
  /// The session's user can renew and release such a grant with only its fencing token.
  package var hasDedicatedSession = false

  package init(
    _ targets: [Target],
    owner: UInt64 = 0,
    parent: UInt64 = 0,
    wait: UInt64 = .max,
    delay: UInt64 = 0
  ) {
    self.targets = targets
    self.owner = owner
    self.parent = parent
    self.wait = wait
    self.delay = delay
  }

  /// Whether the request is for the first available key under a prefix.
  package var isClaim: Bool { targets.contains { $0.mode == .claim } }
}

/// A command that releases locks held under a grant (kind 49).
///
///     size  field
///     8     token   the grant's fencing token
///     2+n   name    the lock to release, or empty to release all of the grant's locks
package struct Release: Hashable, Sendable {
  package let token: UInt64
  package let name: [UInt8]

  package init(token: UInt64, name: [UInt8] = []) {
    self.token = token
    self.name = name
  }
}

/// A command that restricts writes under a key prefix to the holder of a lock (kind 52).
///
///     size  field
///     2+n   prefix
///     2+n   lock name
package struct BindPrefix: Hashable, Sendable {
  package let prefix: [UInt8]
  package let lock: [UInt8]

  package init(prefix: [UInt8], lock: [UInt8]) {
    self.prefix = prefix
    self.lock = lock
  }
}
