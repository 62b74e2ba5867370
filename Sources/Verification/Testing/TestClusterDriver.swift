import RoostBase
import RoostClient
import RoostPlatform
import RoostSimulation
import RoostStore
import Synchronization

/// Runs the simulated members of a ``TestCluster`` on the clock of a ``TestScheduler``.
actor TestClusterDriver: LoopDriver {
  nonisolated var unownedExecutor: UnownedSerialExecutor {
    // SAFETY: This actor retains the loop, so the executor stays valid for the actor's lifetime.
    unsafe loop.asUnownedSerialExecutor()
  }

  /// The longest fault in nanoseconds, about a century, which keeps deadlines from overflowing.
  private static let maxFaultDuration: UInt64 = 1 << 61

  nonisolated let scheduler: TestScheduler
  nonisolated let clients: TestClients
  /// The checks of the application's state machine, or `nil` if the cluster runs none.
  nonisolated let audit: MachineAudit?
  nonisolated let memberCount: Int
  private nonisolated let loop: VirtualEventLoop
  /// The connections that clients have opened since the last turn, with their members' indexes.
  private nonisolated let openedPipes = Mutex<[(MemoryPipe, Int)]>([])
  private var simulation: SimulatedCluster
  /// The scheduler's time minus the simulation's.
  private var timeOffset: UInt64 = 0
  private var connections: [PipeClient] = []
  private var isStopped = false

  init(_ plan: SimulationPlan, running machine: MachineType?, on scheduler: TestScheduler) {
    let clients = TestClients()
    let audit = machine.map { MachineAudit($0, reportingTo: clients) }
    var plan = plan
    if let audit {
      plan.application = (audit.referenceMachine, UInt16(audit.type.version))
      // Save snapshots often, so that members that restart or fall behind load them.
      plan.snapshotByteCount = 2048
    }
    self.scheduler = scheduler
    self.clients = clients
    self.audit = audit
    memberCount = plan.nodeCount
    loop = VirtualEventLoop(on: scheduler)
    simulation = SimulatedCluster(plan, frontends: [])
  }

  /// Elects a leader without moving the scheduler's clock, which other clusters may share.
  func start() {
    if let audit {
      for node in 0..<memberCount {
        simulation.restart(node, running: audit.makeMemberMachine(audit.type))
      }
    }
    electLeader()
    loop.start(driving: self)
  }

  /// Replaces the cluster with a restore of its backup, and returns whether that succeeded.
  func restore() -> Bool {
    runSimulation()
    for connection in exchange(&connections, with: []) { connection.didDisconnect() }
    let restored = simulation.restoredCopy()
    simulation = restored ?? simulation
    electLeader()
    return restored != nil
  }

  private func electLeader() {
    simulation.run(until: simulation.now + 60_000_000_000) { simulation.leader != nil }
    timeOffset = scheduler.now &- simulation.now
  }

  /// Stops the simulation.
  func stop() {
    runSimulation()
    isStopped = true
    for connection in connections { connection.pipe.close(at: .node) }
    connections = []
    loop.stop()
  }

  /// Creates a client of all members, or only of the one with the given zero-based index.
  nonisolated func makeClient(
    _ configuration: ClientConfiguration,
    of member: Int? = nil,
    token: [UInt8]
  ) throws -> ClusterClient {
    let members = member.map { [$0] } ?? Array(0..<memberCount)
    let host = TestClientHost(connectingTo: members, of: self, token: token)
    return try clients.add(configuration, on: host)
  }

  /// Opens a connection to the member with the given zero-based index.
  nonisolated func connect(
    to member: Int,
    wakeClient: @escaping @Sendable () -> Void
  ) -> MemoryPipe {
    let pipe = MemoryPipe(wakeClient: wakeClient) { [loop] in loop.wakeUp() }
    openedPipes.withLock { $0.append((pipe, member)) }
    loop.wakeUp()
    return pipe
  }

  var leader: Int? { simulation.leader.map { $0 + 1 } }

  /// Returns whether the cluster has yet to expire or close a session.
  func isOpen(session: UInt64) -> Bool { !isStopped && simulation.isOpen(session: session) }

  /// Restarts a member with another state machine.
  func restart(_ node: Int, running machine: any ReplicatedMachine) {
    runSimulation()
    simulation.restart(node, running: machine)
  }

  /// Returns whether a member is running and has caught up with a leader.
  func isReady(_ node: Int) -> Bool { simulation.isReady(node) }

  func isActive(machineVersion: Int) -> Bool { simulation.isActive(machineVersion: machineVersion) }

  /// Injects a fault into the member with the given zero-based index.
  func inject(_ fault: TestCluster.Fault, into node: Int, for duration: Duration) {
    runSimulation()
    let nanoseconds = min(duration.wholeNanoseconds, Self.maxFaultDuration)
    let actions: [FaultAction] =
      switch fault {
      case .crash: [.kill(node: node, downtime: nanoseconds)]
      case .powerLoss: [.powerLoss(node: node, downtime: nanoseconds)]
      case .freeze: [.pause(node: node, duration: nanoseconds)]
      case .diskStall: [.diskStall(node: node, duration: nanoseconds)]
      case .isolation:
        (0..<memberCount).filter { $0 != node }.map {
          .partialPartition(node: node, other: $0, duration: nanoseconds)
        }
      }
    for action in actions { simulation.injectNow(action) }
  }

  // MARK: Event loop

  nonisolated func turn(ready: [Readiness]) -> UInt64? {
    assumeIsolated { $0.runTurn() }
  }

  private func runTurn() -> UInt64? {
    runSimulation()
    guard !isStopped else { return nil }
    return simulation.nextEventTime.map { $0 &+ timeOffset } ?? .max
  }

  /// Runs the simulation up to the current time, and then forwards the clients' input.
  private func runSimulation() {
    guard !isStopped else { return }
    simulation.run(until: scheduler.now &- timeOffset)
    let opened = openedPipes.withLock { exchange(&$0, with: []) }
    for (pipe, member) in opened {
      let client = PipeClient(pipe)
      client.connection = simulation.connect(client, to: member)
      connections.append(client)
    }
    connections.removeAll { client in
      guard !client.isClosed, let connection = client.connection else { return true }
      guard client.isConnected else { return false }
      let (bytes, isClosed) = client.pipe.read(at: .node)
      if !bytes.isEmpty { simulation.send(bytes, on: connection) }
      if isClosed { simulation.close(connection) }
      return isClosed
    }
    guard let violation = simulation.report.violations.first else { return }
    isStopped = true
    let description = "\(violation.kind): \(violation.message)"
    clients.fail(with: TestCluster.InvariantViolation(description: description))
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
