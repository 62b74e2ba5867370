package import Testing

/// Polls `observe` until its result satisfies `condition`, and returns that result.
///
/// If that takes longer than ``patience``, the test fails and reports the last observed value.
@discardableResult
package func eventually<Value>(
  sourceLocation: SourceLocation = #_sourceLocation,
  _ observe: () async throws -> Value,
  satisfies condition: (Value) -> Bool
) async throws -> Value {
  let deadline = ContinuousClock.now + patience
  var interval = Duration.milliseconds(4)
  while true {
    let hasTimeLeft = ContinuousClock.now < deadline
    let value = try await observe()
    if condition(value) { return value }
    try #require(
      hasTimeLeft,
      "timed out after \(patience); last value: \(String(describing: value))",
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
