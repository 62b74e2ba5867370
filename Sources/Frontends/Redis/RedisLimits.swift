import RoostWire

/// The resource limits for Redis clients.
package enum RedisLimits {
  /// The maximum length of a key or channel name, which leaves space for the internal prefix.
  package static let maxNameBytes = CommandLimits.keyByteCount - 32
  /// The maximum number of pattern bytes between a `*` and the next `*` or the end of the pattern.
  package static let maxGlobSegmentBytes = 256

  package static let maxArgumentsPerCommand = 32_768
  package static let maxCommandBytes = 8 << 20
  package static let maxUnauthenticatedArguments = 10
  package static let maxUnauthenticatedCommandBytes = 4 << 10
  /// The maximum number of bytes that one command, script, or transaction can read or return.
  package static let maxReadBytes = 8 << 20
  /// The maximum total size of the commands queued by MULTI.
  package static let maxQueuedBytes = 4 << 20
  package static let maxWatchedKeys = CommandLimits.maxTransactionSize
  /// The maximum number of elements in a list, set, or sorted set.
  package static let maxCollectionElements = 16_384
  package static let maxBlockingPopKeys = 128
  package static let maxSubscriptions = 1024
  /// The maximum total length of a connection's watched keys, and of its subscriptions.
  package static let maxRetainedNameBytes = 256 << 10
  /// The number of SCAN cursors that the cluster stores for a user, beyond which they stay local.
  static let maxStoredCursorsPerUser = 1024
  static let cursorTTLMilliseconds: UInt64 = 600_000

  package static let maxScriptBytes = 64 << 10
  package static let maxStoredScriptsPerUser = 1024
  /// The maximum work of one run of a script, in the units of `WorkBudget`.
  package static let maxScriptWork = 256 << 20
  /// The maximum memory of a suspended script.
  package static let maxScriptMemoryBytes = 32 << 20
  /// The length at which a script's status or error message is truncated.
  package static let maxScriptMessageBytes = 4 << 10
  /// The maximum nesting depth of expressions, blocks, and calls.
  static let maxScriptDepth = 120
}
