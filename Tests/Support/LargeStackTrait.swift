package import Testing

/// Runs a test on a stack as large as a node's, instead of the 512 KiB that macOS provides.
package struct LargeStackTrait: TestTrait, TestScoping {
  private static let executor = ThreadPoolExecutor(threadCount: 1)

  package func provideScope(
    for test: Test,
    testCase: Test.Case?,
    performing function: @concurrent @Sendable () async throws -> Void
  ) async throws {
    try await withTaskExecutorPreference(Self.executor) { try await function() }
  }
}

extension Trait where Self == LargeStackTrait {
  /// A trait for a test that sends deeply nested requests.
  package static var largeStack: Self { LargeStackTrait() }
}
