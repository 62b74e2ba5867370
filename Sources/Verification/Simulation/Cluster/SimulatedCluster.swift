import RoostClientCore
import RoostWire
package import RoostCodec
import RoostBase
import RoostRaft

/// A whole cluster with its clients, in one value of virtual time.
///
/// One queue holds everything that will happen, in the order of the world's time; whatever happens may add more.
/// All dice come from the plan's seed and each part has its own, so the same plan gives the same run.
/// First come faults and workload. Then everything is healed, and within a bound every call must
/// end, every node must know the same, and new calls must succeed.
package final class SimulatedCluster {
  /// What can happen.
  enum SimulationEvent {
    case turn(node: Int, life: UInt64)
    case dialed(SimulatedConnection)
    case flow(SimulatedConnection, Flow)
    /// A message that travels by itself.
    case packet(SimulatedConnection, Flow, Flow.Piece)
    case ended(SimulatedConnection, at: Int)
    case reset(SimulatedConnection)
    case client(Int)
    case lane(client: Int, generation: Int, lane: Int)
    case http(client: Int, step: UInt64, TextClientTimer)
    case start(node: Int, life: UInt64)
    case fault(FaultAction)
    case end(FaultInjector.FaultEnd)
    case operate
    case checkAvailability
  }

  package let plan: SimulationPlan
  let frontends: [Frontend]
  package private(set) var now: UInt64 = 0
  var queue = EventQueue<SimulationEvent>()
  var network: SimulatedNetwork
  var nodes: [SimulatedNode] = []
  private(set) lazy var faults = FaultInjector(cluster: self)
  private(set) lazy var nativeDriver = NativeClientDriver(cluster: self, workloadSeed: workloadSeed)
  /// The HTTP and Redis clients, which are numbered after the native clients.
  private(set) var textDrivers: [any TextClientDriver] = []
  var clients: [SimulatedClient] { nativeDriver.clients }
  var checker: ClusterChecker
  var lockChecker = ExpiringLockChecker()
  var history: [RecordedCall] = []
  var watches: [RecordedWatch] = []
  /// The newest revision that any client was answered with.
  var knownRevision = Revision.zero
  package internal(set) var report = SimulationReport()
  private let workloadSeed: SplitMix64
  var coverage = CoverageCounts()
  var availability = AvailabilityChecker()
  /// Whether clients make new calls.
  var isWorking = true
  /// All is well for so long that no call may fail any more.
  var hasSettled = false
  var connectionCount: UInt64 = 0
  /// Told of everything that happens, if somebody wants to read the story.
  let narrator: ((String) -> Void)?
  /// Told of each step of the protocol, as a line of JSON.
  let recorder: ((String) -> Void)?
  /// What each node is to be in the cluster; nil: not in it.
  var targetRoles: [TargetRole?] = []

  /// How long a turn's own work takes at least, so that time goes on.
  static let turnCost: UInt64 = 2_000

  package init(
    _ plan: SimulationPlan,
    frontends: [Frontend],
    narrator: ((String) -> Void)? = nil,
    recorder: ((String) -> Void)? = nil
  ) {
    self.plan = plan
    self.frontends = frontends
    self.narrator = narrator
    self.recorder = recorder
    var random = SplitMix64(seed: plan.seed ^ 0x5DEE_CE66_D1CE_4E5B)
    network = SimulatedNetwork(
      hostCount: plan.nodeCount + plan.clients.count + plan.httpClients.count,
      conditions: plan.conditions,
      random: random.split()
    )
    workloadSeed = random.split()
    checker = ClusterChecker(
      InjectedBug.state(plan),
      checksTime: !plan.faults.contains { $0.action.kind == "clock jump" }
    )
    for number in 0..<plan.nodeCount { addNode(number, random.split()) }
    for number in plan.clients.indices { nativeDriver.addClient(number, random.split()) }
    for client in plan.httpClients { addHTTPClient(client, random.split()) }
    for fault in plan.faults { queue.add(.fault(fault.action), at: fault.time) }
    targetRoles = nodes.map { _ in TargetRole.voter }
    queue.add(.operate, at: SimulationPlan.second)
    queue.add(.checkAvailability, at: SimulationPlan.second)
  }

  private func addNode(_ number: Int, _ random: SplitMix64) {
    var random = random
    let clock = VirtualClock(
      start: random.draw(from: 1_000_000_000...1_000_000_000_000),
      drift: plan.clocks[number],
      world: 0
    )
    let disk = SimulatedDisk(random: random.split(), latency: plan.diskLatency)
    nodes.append(SimulatedNode(number: number, disk: disk, clock: clock, random: random))
    queue.add(.start(node: number, life: 0), at: random.below(200_000_000))
  }

  private func addHTTPClient(_ plan: HTTPClientPlan, _ random: SplitMix64) {
    var random = random
    let client = SimulatedHTTPClient(
      number: clients.count + textDrivers.count,
      plan: plan,
      node: Int(random.below(UInt64(nodes.count))),
      random: random.split()
    )
    let driver: any TextClientDriver =
      plan.behavior == .locks
      ? RedisClientDriver(client, cluster: self) : HTTPClientDriver(client, cluster: self)
    textDrivers.append(driver)
    driver.scheduleNextOperation()
  }

  // MARK: Time

  /// Runs the whole plan and answers what the checkers say.
  package func run() -> SimulationReport {
    run(until: plan.length)
    faults.heal()
    let settled = now + plan.settlingTime
    run(until: settled)
    let probeStart = history.count
    hasSettled = true
    run(until: settled + plan.probeTime)
    isWorking = false
    // Under tiny limits a node that is far behind needs a message for each entry.
    let drainTimeout =
      Self.drainTimeout + UInt64(checker.entries.count) * 10 * SimulationPlan.millisecond
    let isQuiet = run(until: now + drainTimeout) { self.isQuiet }
    checkLiveness(isQuiet: isQuiet, probes: probeStart...)
    checkHistory()
    report.virtualTime = now
    report.marks = allCoverage.named
    return report
  }

  private var allCoverage: CoverageCounts {
    var all = coverage
    all.add(checker.coverage)
    all.add(checker.lockCoverage)
    return all
  }

  /// How long all calls and queues may take to drain.
  static let drainTimeout = 20 * SimulationPlan.second

  /// Lets happen what happens until then, or until `isOver` or something is found.
  @discardableResult
  package func run(until end: UInt64, or isOver: () -> Bool = { false }) -> Bool {
    while report.violations.isEmpty {
      if isOver() { return true }
      guard let time = queue.nextTime, time <= end else { break }
      guard let (_, happening) = queue.removeFirst() else { break }
      now = max(now, time)
      report.eventCount += 1
      dispatch(happening)
    }
    if report.violations.isEmpty { now = max(now, end) }
    return isOver()
  }

  private func dispatch(_ happening: SimulationEvent) {
    switch happening {
    case .turn(let node, let life): turn(nodes[node], life)
    case .dialed(let connection): finishDialing(connection)
    case .flow(let connection, let flow): arrive(flow, of: connection)
    case .packet(let connection, let flow, let piece): arrive(piece, on: connection, flow)
    case .ended(let connection, let place): handleClosed(connection, at: place)
    case .reset(let connection): reset(connection)
    case .client(let number): nativeDriver.tick(clients[number])
    case .lane(let client, let generation, let lane):
      nativeDriver.makeCall(clients[client], generation, lane)
    case .http(let client, let step, let moment): textDrivers[client].fire(moment, step: step)
    case .start(let node, let life): start(nodes[node], after: life)
    case .fault(let action): faults.inject(action)
    case .end(let end): faults.finish(end)
    case .operate: operate()
    case .checkAvailability: checkAvailability()
    }
  }

  /// Writes down what became of a call.
  func record(_ result: CallResult, at place: Int) {
    history[place].endedAt = now
    history[place].result = result
    switch result {
    case .answered: report.answeredCount += 1
    case .failed(let failure): report.unknownCount += failure.mayHaveExecuted ? 1 : 0
    }
    recordCoverage(history[place])
    knownRevision = max(knownRevision, history[place].revision ?? .zero)
    mark(UInt64(place) << 8 | 3)
    trace(
      "client \(history[place].client + 1)",
      "has for \(history[place].kind.traceDescription): \(history[place].outcome)"
    )
  }

  /// Returns the driver of the client that opened `connection`.
  func driver(for connection: SimulatedConnection) -> any ClientDriver {
    guard connection.speaksHTTP else { return nativeDriver }
    return textDrivers[connection.opener.place - plan.nodeCount - clients.count]
  }

  /// Folds something into the run's fingerprint: equal runs have equal ones.
  func mark(_ number: UInt64) {
    var mixer = SplitMix64(seed: report.fingerprint ^ number &* 0x9E37_79B9_7F4A_7C15 ^ now)
    report.fingerprint = mixer.next()
  }

  func hit(_ mark: CoverageMark) { coverage.hit(mark) }

  func trace(_ who: @autoclosure () -> String, _ what: @autoclosure () -> String) {
    guard let narrator else { return }
    narrator("\(timeText(now))  \(who())  \(what())")
  }

  func reportViolation(_ kind: String, _ text: String) {
    trace("checker", "\(kind): \(text)")
    report.violations.append(Violation(kind: kind, text: text, time: now))
  }
}

/// A moment of the world's time: seconds and microseconds.
func timeText(_ time: UInt64) -> String {
  let micros = "\(1_000_000 + time / 1000 % 1_000_000)".dropFirst()
  let seconds = "\(time / 1_000_000_000)"
  return String(repeating: " ", count: max(0, 4 - seconds.utf8.count)) + seconds + "." + micros
}
