import RoostClient
import RoostPlatform
import RoostSimulation
import Synchronization

/// The thread on which the members of a ``TestCluster`` live.
///
/// Their time is the machine's, and what a test has let pass on top.
actor TestClusterDriver: LoopDriver {
  nonisolated var unownedExecutor: UnownedSerialExecutor {
    // SAFETY: the loop lives as long as this actor, which holds it.
    unsafe loop.asUnownedSerialExecutor()
  }

  private nonisolated let loop: EventLoop
  private nonisolated let listener: InProcessListener
  private nonisolated let names: [String]
  private let members: SimulatedCluster
  private var clients: [PipeClient] = []
  private var isStopped = false

  private init(_ plan: SimulationPlan) throws(SystemError) {
    var plan = plan
    // Real clients are at its place; it asks for nothing itself.
    var client = ClientPlan(hasSession: false)
    client.lanes = 0
    plan.clients = [client]
    loop = try EventLoop()
    listener = InProcessListener(loop)
    names = (1...plan.nodeCount).map { "member \($0)" }
    members = SimulatedCluster(plan, frontends: [])
  }

  /// A cluster that has a leader: the time until then passes at once.
  static func started(_ plan: SimulationPlan) async throws -> TestClusterDriver {
    let world: TestClusterDriver
    do throws(SystemError) {
      world = try TestClusterDriver(plan)
      try world.loop.start(named: "roost-test", driving: world)
    } catch {
      throw ClientError(.system, "\(error)")
    }
    await world.waitForLeader()
    return world
  }

  private func waitForLeader() {
    members.run(until: members.now + 60_000_000_000) { members.leader != nil }
    listener.time.advance(to: members.now)
  }

  nonisolated func makeClient(_ configuration: ClientConfiguration) throws -> Cluster {
    var configuration = configuration
    configuration.endpoints = names
    return try Cluster(configuration, inProcessNodes: listener)
  }

  /// Ends the members; answers what promise of theirs was broken.
  func end() -> String? {
    isStopped = true
    for visitor in clients { visitor.pipe.close(at: .node) }
    clients = []
    loop.stop()
    return members.report.violations.first.map { "\($0.kind): \($0.text)" }
  }

  var leader: Int? { members.leader.map { $0 + 1 } }

  func advanceTime(_ duration: Duration) {
    listener.time.advance(by: duration)
    runSimulation()
  }

  func inject(_ fault: TestCluster.Fault, _ member: TestCluster.Member, _ duration: Duration) {
    let node: Int
    switch member {
    case .number(let number):
      precondition(
        (1...names.count).contains(number),
        "the cluster has members 1 to \(names.count)"
      )
      node = number - 1
    case .leader:
      guard let leader = members.leader else { return }
      node = leader
    }
    let length = listener.time.nanoseconds(duration)
    let actions: [FaultAction] =
      switch fault {
      case .crash: [.kill(node: node, down: length)]
      case .powerLoss: [.powerLoss(node: node, down: length)]
      case .freeze: [.pause(node: node, length: length)]
      case .diskStall: [.diskStall(node: node, length: length)]
      case .isolation:
        names.indices.filter { $0 != node }.map { .partial(node: node, other: $0, length: length) }
      }
    for action in actions { members.injectNow(action) }
    runSimulation()
  }

  // MARK: The loop's side

  nonisolated func turn(ready: [Readiness]) -> UInt64? {
    assumeIsolated { $0.runTurn() }
  }

  private func runTurn() -> UInt64? {
    guard !isStopped else { return nil }
    runSimulation()
    guard members.report.violations.isEmpty, let next = members.nextTime else { return .max }
    return listener.time.systemTime(at: next)
  }

  /// Lets happen what is due.
  private func runSimulation() {
    for (pipe, endpoint) in listener.takeOpened() {
      let visitor = PipeClient(pipe)
      visitor.link = members.connect(visitor, to: endpoint)
      clients.append(visitor)
    }
    members.run(until: listener.time.now)
    clients.removeAll { visitor in
      guard !visitor.isGone, let link = visitor.link else { return true }
      guard visitor.isConnected else { return false }
      let (bytes, isEnded) = visitor.pipe.read(at: .node)
      if !bytes.isEmpty { members.send(bytes, on: link) }
      if isEnded { members.close(link) }
      return isEnded
    }
  }
}

/// A client's connection, as the members see it.
private final class PipeClient: ExternalClient {
  let pipe: MemoryPipe
  var link: ExternalConnection?
  private(set) var isConnected = false
  private(set) var isGone = false

  init(_ pipe: MemoryPipe) { self.pipe = pipe }

  func didConnect() { isConnected = true }

  func didReceive(_ bytes: [UInt8]) { pipe.write(bytes, from: .node) }

  func didEnd() {
    isGone = true
    pipe.close(at: .node)
  }
}

/// Where clients knock, from their own threads.
private final class InProcessListener: InProcessNodes {
  let time = TestClusterClock()
  private let opened = Mutex<[(MemoryPipe, Int)]>([])
  private let loop: EventLoop

  init(_ loop: EventLoop) { self.loop = loop }

  var now: UInt64 { time.now }

  func open(_ endpoint: Int, wakingClientBy wake: @escaping @Sendable () -> Void) -> MemoryPipe? {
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

/// The clock of members and clients: the machine's, and what was skipped.
private final class TestClusterClock: Sendable {
  /// What the clock is ahead of the machine's; it may be behind, and then this wraps around.
  private let lead: Atomic<UInt64>

  init() { lead = Atomic(0 &- SystemClock.monotonicNanoseconds()) }

  var now: UInt64 { SystemClock.monotonicNanoseconds() &+ lead.load(ordering: .acquiring) }

  func advance(to time: UInt64) {
    let missing = time > now ? time - now : 0
    lead.wrappingAdd(missing, ordering: .acquiringAndReleasing)
  }

  func advance(by duration: Duration) {
    lead.wrappingAdd(nanoseconds(duration), ordering: .acquiringAndReleasing)
  }

  func systemTime(at time: UInt64) -> UInt64 { time &- lead.load(ordering: .acquiring) }

  func nanoseconds(_ duration: Duration) -> UInt64 {
    let (seconds, attoseconds) = duration.components
    guard seconds >= 0, attoseconds >= 0 else { return 0 }
    return UInt64(min(seconds, 1 << 32)) * 1_000_000_000 + UInt64(attoseconds / 1_000_000_000)
  }
}
