import RoostClientCore
import RoostWire
package import RoostCodec
import RoostBase
import RoostRaft
import RoostStore

/// A deterministic discrete-event simulation of a cluster and its clients.
///
/// A single queue orders all events by global time. Each component has its own random number
/// generator derived from the plan's seed, so the same plan always produces the same run.
///
/// A run first executes the workload while injecting faults. It then heals all faults and checks
/// that, within a time limit, all calls finish, all nodes converge, and new calls succeed. In
/// between, it performs the operator procedures of the plan's ``LifecyclePlan``.
package final class SimulatedCluster {
  enum SimulationEvent {
    case turn(node: Int, generation: UInt64)
    case connectAttempt(SimulatedConnection)
    case flow(SimulatedConnection, Flow)
    /// The arrival of a Raft message sent as a datagram.
    case packet(SimulatedConnection, Flow, Flow.Chunk)
    case closed(SimulatedConnection, at: Int)
    case reset(SimulatedConnection)
    case client(Int)
    case lane(client: Int, generation: Int, lane: Int)
    case http(client: Int, step: UInt64, TextClientTimer)
    case start(node: Int, generation: UInt64)
    case fault(FaultAction)
    case faultExpired(FaultInjector.Recovery)
    case reconcileMembership
    case checkAvailability
    case checkRecovery
    case load
  }

  package let plan: SimulationPlan
  let frontends: [Frontend]
  let clusterID: ClusterID
  /// The data from which the cluster is created, or `nil` if it starts empty.
  let origin: ClusterOrigin?
  /// The cluster's identity, or 0 until a node has stored it durably.
  var identity = ClusterIdentity.zero
  /// The identities of the attempts to create a cluster that operators have been told about.
  var attemptedIdentities: Set<ClusterIdentity> = []
  package private(set) var now: UInt64 = 0
  var queue = EventQueue<SimulationEvent>()
  var network: SimulatedNetwork
  var nodes: [SimulatedNode] = []
  private(set) lazy var faults = FaultInjector(cluster: self)
  private(set) lazy var nativeDriver = NativeClientDriver(cluster: self, workloadSeed: workloadSeed)
  /// The HTTP, Redis, and etcd clients, which are numbered after the native clients.
  private(set) var textDrivers: [any TextClientDriver] = []
  var clients: [SimulatedClient] { nativeDriver.clients }
  var checker: ClusterChecker
  var lockChecker = ExpiringLockChecker()
  var counterChecker = CounterChecker()
  var history: [RecordedCall] = []
  /// The ID of the next call's value, which is unique even among restored values.
  var nextValueID: UInt64 { (origin?.startTime ?? 0) + UInt64(history.count + 1) }
  var watches: [RecordedWatch] = []
  /// The highest revision returned to any client.
  var highestObservedRevision = Revision.zero
  package internal(set) var report = SimulationReport()
  private let workloadSeed: SplitMix64
  var coverage = CoverageCounts()
  var availability = AvailabilityChecker()
  /// The checker of each client, in the order of their indexes.
  var recovery: [RecoveryChecker] = []
  /// The healthy voters as of the last check of the clients' recovery, if they were a majority.
  var healthyMajority: [Int] = []
  /// Whether an incident keeps a member behind, although it makes progress.
  var hasSlowMember = false
  /// The driver of the plan's load, once that has started.
  var loadDriver: LoadDriver?
  /// The checker of duplicates, which applies only under a load, because other plans lose messages.
  var duplicates: DuplicateChecker?
  /// Whether the load's trigger may still delay calls, for a time that depends on its backlog.
  var hasLoadBacklog = false
  var expirations = ExpirationChecker()
  /// Whether clients are still issuing new calls.
  var isWorkloadRunning = true
  /// The host of all external clients, which they normally share with the plan's first client.
  lazy var externalClientHost = plan.nodeCount
  /// Whether the recovery period has elapsed, after which calls must succeed.
  var hasSettled = false
  var connectionCount: UInt64 = 0
  /// The number of watches that external clients have requested.
  var externalWatchCount = 0
  /// Receives a human-readable line for each event, if tracing is enabled.
  let traceHandler: ((String) -> Void)?
  /// Receives a line of JSON for each protocol step, if protocol tracing is enabled.
  let protocolTraceHandler: ((String) -> Void)?
  /// The target role of each node, or `nil` if the node shouldn't be a member.
  var targetRoles: [TargetRole?] = []
  /// The incarnations in all memberships that any node has written to its log.
  var listedIncarnations: Set<Incarnation> = []
  /// Whether the operator moves the membership toward `targetRoles`.
  var isReconcilingMembership = true
  /// The random number generator for operator procedures.
  var operatorRandom: SplitMix64

  /// The minimum duration of a turn in nanoseconds, which ensures that time advances.
  static let minTurnDuration: UInt64 = 2_000

  package convenience init(
    _ plan: SimulationPlan,
    frontends: [Frontend],
    traceHandler: ((String) -> Void)? = nil,
    protocolTraceHandler: ((String) -> Void)? = nil
  ) {
    self.init(plan, frontends: frontends, origin: nil, traceHandler, protocolTraceHandler)
  }

  /// Creates a cluster that starts from `origin`, or with empty disks if it is `nil`.
  init(
    _ plan: SimulationPlan,
    frontends: [Frontend],
    origin: ClusterOrigin?,
    _ traceHandler: ((String) -> Void)?,
    _ protocolTraceHandler: ((String) -> Void)? = nil
  ) {
    clusterID = origin?.id ?? ClusterID(77)
    self.origin = origin
    let startTime = origin?.startTime ?? 0
    now = startTime
    operatorRandom = SplitMix64(seed: ~plan.seed ^ startTime)
    self.plan = plan
    self.frontends = frontends
    self.traceHandler = traceHandler
    self.protocolTraceHandler = protocolTraceHandler
    var random = SplitMix64(seed: plan.seed ^ 0x5DEE_CE66_D1CE_4E5B ^ startTime)
    network = SimulatedNetwork(
      hostCount: plan.nodeCount + plan.clients.count + plan.httpClients.count + 1,
      conditions: plan.conditions,
      random: random.split()
    )
    workloadSeed = random.split()
    checker =
      origin?.checker
      ?? ClusterChecker(
        InjectedBug.initialState(plan),
        checksTime: !plan.faults.contains { $0.action.kind == "clock jump" }
      )
    checker.limits = plan.stateLimits
    if plan.hasExternalClients {
      checker.allowArbitraryRequests()
      isReconcilingMembership = false
    }
    for index in 0..<plan.nodeCount { addNode(index, random.split()) }
    recovery = plan.clients.map { NativeClientDriver.recoveryChecker(for: $0.route) }
    for index in plan.clients.indices {
      if let client = origin?.clients.first(where: { $0.index == index }) {
        nativeDriver.adopt(client)
      } else {
        nativeDriver.addClient(index, random.split())
      }
    }
    for client in plan.httpClients { addHTTPClient(client, random.split()) }
    for fault in plan.faults { queue.add(.fault(fault.action), at: fault.time) }
    targetRoles = nodes.map { _ in TargetRole.voter }
    queue.add(.reconcileMembership, at: SimulationPlan.second)
    queue.add(.checkAvailability, at: SimulationPlan.second)
    queue.add(.checkRecovery, at: SimulationPlan.second)
  }

  private func addNode(_ index: Int, _ random: SplitMix64) {
    var random = random
    let clock = VirtualClock(
      start: random.draw(from: 1_000_000_000...1_000_000_000_000),
      drift: plan.clockDrifts[index],
      globalTime: 0
    )
    let disk =
      origin?.disk(of: index) ?? SimulatedDisk(random: random.split(), latency: plan.diskLatency)
    nodes.append(SimulatedNode(index: index, disk: disk, clock: clock, random: random))
    nodes[index].isUpgraded = origin?.isUpgraded ?? false
    queue.add(.start(node: index, generation: 0), at: now + random.below(200_000_000))
  }

  private func addHTTPClient(_ plan: HTTPClientPlan, _ random: SplitMix64) {
    var random = random
    let client = SimulatedHTTPClient(
      index: clients.count + textDrivers.count,
      plan: plan,
      node: Int(random.below(UInt64(nodes.count))),
      random: random.split()
    )
    let driver: any TextClientDriver =
      switch plan.behavior {
      case .requests, .watches, .malformedRequests, .load: HTTPClientDriver(client, cluster: self)
      case .locks: RedisClientDriver(client, cluster: self)
      case .counter: RedisCounterDriver(client, cluster: self)
      case .pipelines: PipelineDriver(client, cluster: self)
      case .etcd: EtcdClientDriver(client, cluster: self)
      }
    textDrivers.append(driver)
    recovery.append(plan.behavior.recoveryChecker)
    driver.scheduleNextOperation()
  }

  // MARK: Time

  /// Runs the plan to completion and returns the report.
  package func run() -> SimulationReport {
    requestCreation(until: plan.duration)
    run(until: plan.duration)
    faults.heal()
    finishCreation()
    if origin == nil || plan.hasSmallBuffers { run(for: plan.settlingTime) }
    let restoreInputs = performProcedures()
    if origin != nil || !plan.lifecycle.restores.isEmpty || !plan.lifecycle.procedures.isEmpty {
      waitUntilStable()
      run(for: min(plan.settlingTime, Self.reconnectTime))
    }
    let probeStart = history.count
    hasSettled = true
    expirations.healthySince = now
    run(for: plan.probeTime)
    isWorkloadRunning = false
    let didDrain = run(until: now + catchUpTimeout) { self.isQuiescent }
    checkLiveness(isQuiescent: didDrain, probes: probeStart...)
    checkHistory()
    report.virtualTime = now
    if !plan.lifecycle.restores.isEmpty, report.passed { restore(adding: restoreInputs) }
    for counts in [coverage, checker.coverage, checker.locks.coverage] {
      report.marks.merge(counts.countsByName, uniquingKeysWith: +)
    }
    return report
  }

  /// The base timeout for calls and queues to drain at the end of a run, in nanoseconds.
  static let drainTimeout = 20 * SimulationPlan.second
  /// The time that clients have to reconnect after the last procedure, in nanoseconds.
  private static let reconnectTime = 2 * SimulationPlan.second

  /// The timeout for all nodes to catch up, in nanoseconds.
  ///
  /// With small message limits, a lagging node needs one message per entry and snapshot chunk.
  var catchUpTimeout: UInt64 {
    let chunkCount =
      checker.oracle.estimatedSnapshotByteCount / plan.settings.snapshotChunkByteLimit
    let messageCount = UInt64(checker.entries.count + chunkCount)
    return Self.drainTimeout + messageCount * 10 * SimulationPlan.millisecond
  }

  /// Processes events until time `end`, until `isDone` returns `true`, or until a violation occurs.
  @discardableResult
  package func run(until end: UInt64, or isDone: () -> Bool = { false }) -> Bool {
    while report.violations.isEmpty {
      if availability.hasNewFault { accountForNewFault() }
      if isDone() { return true }
      guard let time = queue.nextTime, time <= end else { break }
      guard let event = queue.removeFirst() else { break }
      now = max(now, time)
      report.eventCount += 1
      dispatch(event)
    }
    if report.violations.isEmpty { now = max(now, end) }
    return isDone()
  }

  private func dispatch(_ event: SimulationEvent) {
    switch event {
    case .turn(let node, let generation): turn(nodes[node], generation)
    case .connectAttempt(let connection): finishDialing(connection)
    case .flow(let connection, let flow): finishTransmission(flow, of: connection)
    case .packet(let connection, let flow, let chunk): deliverDatagram(chunk, on: connection, flow)
    case .closed(let connection, let host): handleClosed(connection, at: host)
    case .reset(let connection): reset(connection)
    case .client(let index): nativeDriver.tick(clients[index])
    case .lane(let client, let generation, let lane):
      nativeDriver.makeCall(clients[client], generation, lane)
    case .http(let client, let step, let timer): textDrivers[client].fire(timer, step: step)
    case .start(let node, let generation): start(nodes[node], after: generation)
    case .fault(let action): faults.inject(action)
    case .faultExpired(let recovery): faults.apply(recovery)
    case .reconcileMembership: reconcileMembership()
    case .checkAvailability: checkAvailability()
    case .checkRecovery: checkRecovery()
    case .load: loadDriver?.tick()
    }
  }

  /// Records the result of a call in the history.
  func record(_ result: CallResult, at index: Int) {
    history[index].endedAt = now
    history[index].result = result
    switch result {
    case .replied: report.completedCount += 1
    case .failed(let failure):
      report.unknownOutcomeCount += failure.mayHaveExecuted ? 1 : 0
      // A client retries a one-shot request that may be in the log, even if the table is full. If
      // that request opens its session, its other calls wait without being sent.
      if failure.rejection == .overloaded, checker.lastCapacityErrorTime > history[index].startedAt
      {
        if case .session = history[index].identity { break }
        history[index].wasRejectedAtCapacity = true
      }
    }
    recordCoverage(history[index])
    highestObservedRevision = max(highestObservedRevision, history[index].revision ?? .zero)
    updateFingerprint(UInt64(index) << 8 | 3)
    trace(
      "client \(history[index].client + 1)",
      "result of \(history[index].kind.traceDescription): \(history[index].outcome)"
    )
  }

  /// Returns the driver of the client that opened `connection`.
  func driver(for connection: SimulatedConnection) -> any ClientDriver {
    guard connection.usesTextProtocol else { return nativeDriver }
    return textDrivers[connection.initiator.host - plan.nodeCount - clients.count]
  }

  /// Mixes `value` and the current time into the run's fingerprint.
  func updateFingerprint(_ value: UInt64) {
    var mixer = SplitMix64(seed: report.fingerprint ^ value &* 0x9E37_79B9_7F4A_7C15 ^ now)
    report.fingerprint = mixer.next()
  }

  func hit(_ mark: CoverageMark) { coverage.hit(mark) }

  /// Records a mark, and injects the fault that is waiting for it, if any, into `node`.
  func hit(_ mark: CoverageMark, on node: SimulatedNode) {
    hit(mark)
    faults.trigger(mark, on: node.index)
  }

  func trace(_ source: @autoclosure () -> String, _ message: @autoclosure () -> String) {
    guard let traceHandler else { return }
    traceHandler("\(formatTimestamp(now))  \(source())  \(message())")
  }

  func reportViolation(_ kind: String, _ message: String) {
    trace("checker", "\(kind): \(message)")
    report.violations.append(Violation(kind: kind, message: message, time: now))
  }
}

/// Formats a simulation timestamp as seconds with microsecond precision.
func formatTimestamp(_ time: UInt64) -> String {
  let micros = "\(1_000_000 + time / 1000 % 1_000_000)".dropFirst()
  let seconds = "\(time / 1_000_000_000)"
  return String(repeating: " ", count: max(0, 4 - seconds.utf8.count)) + seconds + "." + micros
}
