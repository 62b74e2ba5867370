import RoostWire

/// What a client of Redis may ask for.
package enum RedisLimits {
  /// The names of keys go behind a prefix of their own.
  package static let nameByteCount = CommandLimits.keyByteCount - 32

  package static let maxArgumentsPerCommand = 16_384
  package static let commandByteCount = 8 << 20
  /// What commands that came together may read.
  package static let readByteCount = 8 << 20
  /// What MULTI collects.
  package static let queueByteCount = 4 << 20
  package static let watchedKeys = 1024
  package static let channels = 1024

  package static let scriptByteCount = 64 << 10
  /// The maximum number of statements and expressions that one script evaluates.
  package static let scriptSteps = 50_000
  /// The maximum number of steps for all scripts between MULTI and EXEC.
  package static let maxScriptStepsPerTransaction = 4 * scriptSteps
  /// The total bytes a script may allocate for strings, lists, variables, and command replies.
  package static let scriptMemory = 16 << 20
  /// Expressions, blocks and calls within each other.
  static let scriptDepth = 120
  /// The maximum depth of a parsed script, including operator, index, and call chains.
  static let maxSyntaxTreeDepth = 4 * scriptDepth
}
