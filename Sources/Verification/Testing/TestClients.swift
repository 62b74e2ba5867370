import RoostClient
import Synchronization

/// The clients of a test cluster, and the error that ended the test early.
final class TestClients: Sendable {
  private struct State {
    var clients: [(cluster: ClusterClient, host: TestClientHost)] = []
    var failure: (any Error)?
    var users: Set<String> = []
    var isShutDown = false
  }

  private let state = Mutex(State())

  /// The first error that was passed to ``fail(with:)``.
  var failure: (any Error)? { state.withLock { $0.failure } }

  /// Creates a client on `host`, unless the test has ended.
  func add(_ configuration: ClientConfiguration, on host: TestClientHost) throws -> ClusterClient {
    try state.withLock { state in
      if let failure = state.failure { throw failure }
      guard !state.isShutDown else { throw RoostError(.closed, "the test cluster has shut down") }
      let cluster = try host.makeClient(configuration)
      state.clients.append((cluster, host))
      return cluster
    }
  }

  /// Records that a user has a token, and returns whether the user is new.
  func register(user: String) -> Bool { state.withLock { $0.users.insert(user).inserted } }

  /// Returns the host of `cluster`, or `nil` if it isn't one of these clients.
  func host(of cluster: ClusterClient) -> TestClientHost? {
    state.withLock { $0.clients.first { $0.cluster === cluster }?.host }
  }

  /// Records an error and kills all clients, so that the test doesn't wait on a halted cluster.
  func fail(with error: any Error) {
    state.withLock { $0.failure = $0.failure ?? error }
    Task { await killAll() }
  }

  /// Kills all clients and rejects new ones.
  func killAll() async {
    let clients = state.withLock { state in
      state.isShutDown = true
      return state.clients
    }
    for (cluster, host) in clients {
      host.loop.resume()
      await cluster.abort()
    }
  }

  /// Releases the clients, whose hosts refer back to this object through the driver.
  func removeAll() { state.withLock { $0.clients = [] } }
}
