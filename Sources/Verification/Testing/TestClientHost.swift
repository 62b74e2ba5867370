import RoostClient
import RoostPlatform
import Synchronization

/// The simulated machine of one client, which is where client faults take effect.
final class TestClientHost: ClientHost {
  private struct State {
    /// The latest connection to each endpoint.
    var pipes: [Int: MemoryPipe] = [:]
    /// The number of faults that currently keep the client disconnected.
    var disconnectionCount = 0
    var session: UInt64?
    var lifetime = Duration.zero
  }

  let loop: VirtualEventLoop
  let token: [UInt8]
  /// The zero-based index of the member behind each of the client's endpoints.
  private let members: [Int]
  private let driver: TestClusterDriver
  private let scheduler: TestScheduler
  private let state = Mutex(State())

  init(connectingTo members: [Int], of driver: TestClusterDriver, token: [UInt8]) {
    self.members = members
    self.driver = driver
    self.token = token
    scheduler = driver.scheduler
    loop = VirtualEventLoop(on: scheduler)
  }

  /// Creates the client that runs on this host.
  func makeClient(_ configuration: ClientConfiguration) throws -> ClusterClient {
    var configuration = configuration
    state.withLock { $0.lifetime = configuration.sessionLifetime ?? .zero }
    configuration.endpoints = members.map { "member \($0 + 1)" }
    configuration.prefersFirstEndpoint = true
    configuration.hooks.event = { [hook = configuration.hooks.event] event in
      if case .sessionOpened(let session) = event {
        self.state.withLock { $0.session = session.rawValue }
      }
      hook?(event)
    }
    return try ClusterClient(configuration, inProcessNodes: self)
  }

  /// The ID of the session that the client opened most recently.
  var session: UInt64? { state.withLock { $0.session } }

  /// The lifetime of the client's sessions.
  var lifetime: Duration { state.withLock { $0.lifetime } }

  /// Breaks all connections and refuses new ones until a matching ``reconnect(after:)``.
  func disconnect() {
    let pipes = state.withLock { state in
      defer { state.pipes = [:] }
      state.disconnectionCount += 1
      return state.pipes.sorted { $0.key < $1.key }
    }
    for (_, pipe) in pipes {
      // Closing one end wakes only the other.
      pipe.close(at: .client)
      pipe.close(at: .node)
    }
  }

  func reconnect(after delay: Duration) {
    scheduler.schedule(at: scheduler.time(after: delay)) {
      self.state.withLock { $0.disconnectionCount -= 1 }
    }
  }

  // MARK: ClientHost

  var executor: any SerialExecutor { loop }
  var supervisor: any Supervisor { scheduler }
  var now: UInt64 { scheduler.now }

  func start(driving driver: any LoopDriver) { loop.start(driving: driver) }

  func wakeUp() { loop.wakeUp() }

  func stop() { loop.stop() }

  func open(_ endpoint: Int, wakeClient _: @escaping @Sendable () -> Void) -> MemoryPipe? {
    guard state.withLock({ $0.disconnectionCount == 0 }) else { return nil }
    let pipe = driver.connect(to: members[endpoint]) { [loop] in loop.wakeUp() }
    state.withLock { $0.pipes[endpoint] = pipe }
    return pipe
  }
}
