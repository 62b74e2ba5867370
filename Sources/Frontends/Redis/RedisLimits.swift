import RoostWire

/// The resource limits for Redis clients.
package enum RedisLimits {
  /// The maximum length of a key or channel name, which leaves space for the internal prefix.
  package static let maxNameBytes = CommandLimits.keyByteCount - 32

  package static let maxArgumentsPerCommand = 16_384
  package static let maxCommandBytes = 8 << 20
  /// The maximum number of bytes that one batch can read.
  package static let maxReadBytes = 8 << 20
  /// The maximum total size of the commands queued by MULTI.
  package static let maxQueuedBytes = 4 << 20
  package static let maxWatchedKeys = 1024
  package static let maxSubscriptions = 1024

  package static let maxScriptBytes = 64 << 10
  /// The maximum number of statements and expressions that one script evaluates.
  package static let maxScriptSteps = 50_000
  /// The maximum number of steps for all scripts between MULTI and EXEC.
  package static let maxScriptStepsPerTransaction = 4 * maxScriptSteps
  /// The total bytes a script may allocate for strings, lists, variables, and command replies.
  package static let maxScriptMemory = 16 << 20
  /// The maximum nesting depth of expressions, blocks, and calls.
  static let maxScriptDepth = 120
  /// The maximum depth of a parsed script, including operator, index, and call chains.
  static let maxSyntaxTreeDepth = 4 * maxScriptDepth
}
