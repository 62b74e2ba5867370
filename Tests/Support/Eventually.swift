package import Testing

/// Polls `observe` until its result satisfies `condition`, and returns that result.
///
/// The timeout exists only to turn a hang into a test failure, so it allows plenty of time for an
/// overloaded machine. The failure reports the last observed value.
@discardableResult
package func eventually<Value>(
  sourceLocation: SourceLocation = #_sourceLocation,
  _ observe: () async throws -> Value,
  satisfies condition: (Value) -> Bool
) async throws -> Value {
  let timeout = Duration.seconds(60)
  let deadline = ContinuousClock.now + timeout
  var interval = Duration.milliseconds(4)
  while true {
    let hasTimeLeft = ContinuousClock.now < deadline
    let value = try await observe()
    if condition(value) { return value }
    try #require(
      hasTimeLeft,
      "timed out after \(timeout); last value: \(String(describing: value))",
      sourceLocation: sourceLocation
    )
    try await Task.sleep(for: interval)
    interval = min(interval * 2, .milliseconds(50))
  }
}

/// Polls `condition` until it returns `true`.
package func eventually(
  sourceLocation: SourceLocation = #_sourceLocation,
  _ condition: () async throws -> Bool
) async throws {
  try await eventually(sourceLocation: sourceLocation, condition) { $0 }
}
