import RoostClient
import RoostPlatform
import RoostSimulation
import Synchronization

/// Runs the simulated members of a ``TestCluster`` on a dedicated thread.
///
/// Simulated time is the real elapsed time plus any time that the test has skipped.
actor TestClusterDriver: LoopDriver {
  nonisolated var unownedExecutor: UnownedSerialExecutor {
    // SAFETY: This actor retains the loop, so the executor stays valid for the actor's lifetime.
    unsafe loop.asUnownedSerialExecutor()
  }

  private nonisolated let loop: EventLoop
  private nonisolated let listener: InProcessListener
  private nonisolated let endpoints: [String]
  private let simulation: SimulatedCluster
  private var clients: [PipeClient] = []
  private var isStopped = false

  private init(_ plan: SimulationPlan) throws(SystemError) {
    var plan = plan
    // This placeholder sends no requests. Real clients use its position in the simulated network.
    var client = ClientPlan(hasSession: false)
    client.concurrency = 0
    plan.clients = [client]
    loop = try EventLoop()
    listener = InProcessListener(loop)
    endpoints = (1...plan.nodeCount).map { "member \($0)" }
    simulation = SimulatedCluster(plan, frontends: [])
  }

  /// Starts a cluster and fast-forwards until it has elected a leader.
  static func start(_ plan: SimulationPlan) async throws -> TestClusterDriver {
    let driver: TestClusterDriver
    do throws(SystemError) {
      driver = try TestClusterDriver(plan)
      try driver.loop.start(named: "roost-test", driving: driver)
    } catch {
      throw ClientError(.system, "\(error)")
    }
    await driver.waitForLeader()
    return driver
  }

  private func waitForLeader() {
    simulation.run(until: simulation.now + 60_000_000_000) { simulation.leader != nil }
    listener.clock.advance(to: simulation.now)
  }

  nonisolated func makeClient(_ configuration: ClientConfiguration) throws -> Cluster {
    var configuration = configuration
    configuration.endpoints = endpoints
    return try Cluster(configuration, inProcessNodes: listener)
  }

  /// Stops the simulation and returns the first invariant violation, if any.
  func stop() -> String? {
    isStopped = true
    for client in clients { client.pipe.close(at: .node) }
    clients = []
    loop.stop()
    return simulation.report.violations.first.map { "\($0.kind): \($0.message)" }
  }

  var leader: Int? { simulation.leader.map { $0 + 1 } }

  func advanceTime(_ duration: Duration) {
    listener.clock.advance(by: duration)
    runSimulation()
  }

  func inject(_ fault: TestCluster.Fault, _ member: TestCluster.Member, _ duration: Duration) {
    let node: Int
    switch member {
    case .number(let memberID):
      precondition(
        (1...endpoints.count).contains(memberID),
        "invalid member ID \(memberID): expected 1 to \(endpoints.count)"
      )
      node = memberID - 1
    case .leader:
      guard let leader = simulation.leader else { return }
      node = leader
    }
    let nanoseconds = listener.clock.nanoseconds(duration)
    let actions: [FaultAction] =
      switch fault {
      case .crash: [.kill(node: node, downtime: nanoseconds)]
      case .powerLoss: [.powerLoss(node: node, downtime: nanoseconds)]
      case .freeze: [.pause(node: node, duration: nanoseconds)]
      case .diskStall: [.diskStall(node: node, duration: nanoseconds)]
      case .isolation:
        endpoints.indices.filter { $0 != node }.map {
          .partialPartition(node: node, other: $0, duration: nanoseconds)
        }
      }
    for action in actions { simulation.injectNow(action) }
    runSimulation()
  }

  // MARK: Event loop

  nonisolated func turn(ready: [Readiness]) -> UInt64? {
    assumeIsolated { $0.runTurn() }
  }

  private func runTurn() -> UInt64? {
    guard !isStopped else { return nil }
    runSimulation()
    guard simulation.report.violations.isEmpty, let next = simulation.nextEventTime else {
      return .max
    }
    return listener.clock.systemTime(at: next)
  }

  /// Accepts new connections, runs the simulation up to the current time, and forwards client
  /// input.
  private func runSimulation() {
    for (pipe, endpoint) in listener.takeOpened() {
      let client = PipeClient(pipe)
      client.connection = simulation.connect(client, to: endpoint)
      clients.append(client)
    }
    simulation.run(until: listener.clock.now)
    clients.removeAll { client in
      guard !client.isClosed, let connection = client.connection else { return true }
      guard client.isConnected else { return false }
      let (bytes, isClosed) = client.pipe.read(at: .node)
      if !bytes.isEmpty { simulation.send(bytes, on: connection) }
      if isClosed { simulation.close(connection) }
      return isClosed
    }
  }
}

/// Bridges a real client's in-memory pipe to a simulated connection.
private final class PipeClient: ExternalClient {
  let pipe: MemoryPipe
  var connection: ExternalConnection?
  private(set) var isConnected = false
  private(set) var isClosed = false

  init(_ pipe: MemoryPipe) { self.pipe = pipe }

  func didConnect() { isConnected = true }

  func didReceive(_ bytes: [UInt8]) { pipe.write(bytes, from: .node) }

  func didDisconnect() {
    isClosed = true
    pipe.close(at: .node)
  }
}

/// Accepts in-memory connections from client threads.
private final class InProcessListener: InProcessNodes {
  let clock = TestClusterClock()
  private let opened = Mutex<[(MemoryPipe, Int)]>([])
  private let loop: EventLoop

  init(_ loop: EventLoop) { self.loop = loop }

  var now: UInt64 { clock.now }

  func open(_ endpoint: Int, wakeClient wake: @escaping @Sendable () -> Void) -> MemoryPipe? {
    let pipe = MemoryPipe(wakeClient: wake) { [loop] in loop.wakeUp() }
    opened.withLock { $0.append((pipe, endpoint)) }
    loop.wakeUp()
    return pipe
  }

  func takeOpened() -> [(MemoryPipe, Int)] {
    opened.withLock { opened in
      defer { opened = [] }
      return opened
    }
  }
}

/// The clock shared by members and clients, which adds skipped time to the real elapsed time.
private final class TestClusterClock: Sendable {
  /// The offset from the system's monotonic clock, in nanoseconds.
  ///
  /// A negative offset is stored in two's complement, so all arithmetic on it must wrap.
  private let offset: Atomic<UInt64>

  init() { offset = Atomic(0 &- SystemClock.monotonicNanoseconds()) }

  var now: UInt64 { SystemClock.monotonicNanoseconds() &+ offset.load(ordering: .acquiring) }

  func advance(to time: UInt64) {
    let delta = time > now ? time - now : 0
    offset.wrappingAdd(delta, ordering: .acquiringAndReleasing)
  }

  func advance(by duration: Duration) {
    offset.wrappingAdd(nanoseconds(duration), ordering: .acquiringAndReleasing)
  }

  func systemTime(at time: UInt64) -> UInt64 { time &- offset.load(ordering: .acquiring) }

  func nanoseconds(_ duration: Duration) -> UInt64 {
    let (seconds, attoseconds) = duration.components
    guard seconds >= 0, attoseconds >= 0 else { return 0 }
    return UInt64(min(seconds, 1 << 32)) * 1_000_000_000 + UInt64(attoseconds / 1_000_000_000)
  }
}
