import RoostRecipes
import RoostTesting
import Synchronization

/// Runs a test against a fast-forwarded cluster with one member.
func withFastCluster(_ body: (TestCluster) async throws -> Void) async throws {
  try await TestCluster.with(members: 1) { test in
    try await test.withFastForward { try await body(test) }
  }
}

/// Counts the calls that clients start.
final class CallCounter: Sendable {
  private let calls = Atomic(0)

  var count: Int { calls.load(ordering: .relaxed) }

  /// A configuration for a client whose calls are counted.
  var configuration: ClientConfiguration {
    var configuration = ClientConfiguration()
    configuration.hooks.call = { _ in
      self.calls.add(1, ordering: .relaxed)
      return { _ in }
    }
    return configuration
  }

  func client(of test: TestCluster) throws -> ClusterClient { try test.client(configuration) }
}

extension TestCluster {
  func sleep(_ seconds: Double) async throws { try await clock.sleep(for: .seconds(seconds)) }
}

extension Task where Failure == any Error {
  /// The error that ended the task, or `nil` if it succeeded.
  var failure: (any Error)? {
    get async { if case .failure(let error) = await result { error } else { nil } }
  }

  var failureCode: RoostError.Code? { get async { (await failure as? RoostError)?.code } }
}
