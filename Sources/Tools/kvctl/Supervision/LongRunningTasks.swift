import RoostCLI
import RoostClient

/// Runs `body` in a task that SIGINT or SIGTERM cancels.
func withCancellationOnSignal(
  _ body: @escaping @Sendable () async throws -> Report
) async throws -> Report {
  try Signals.installHandlers()
  let task = Task { try await body() }
  Task {
    _ = await Signals.waitForTermination()
    task.cancel()
  }
  return try await task.value
}

/// Repeats requests until they succeed or the task is canceled, reporting each kind of error once.
///
/// No error is final, since even a denied request may succeed after a restore or with a new token.
func retrying<Value>(_ body: () async throws -> Value) async throws -> Value {
  var reported: Set<RoostError.Code> = []
  while true {
    try Task.checkCancellation()
    do { return try await body() } catch let error as RoostError {
      if reported.insert(error.code).inserted { Output.note("warning: \(error); retrying") }
      try await Task.sleep(for: .milliseconds(250))
    }
  }
}
