import RoostPlatform
import RoostStore
import RoostValues

/// An actor that isolates the ``NodeDriver`` to the event loop thread.
actor NodeEngine: LoopDriver {
  /// The event loop, which runs this actor's jobs between I/O polls.
  nonisolated var unownedExecutor: UnownedSerialExecutor {
    // SAFETY: This actor retains the loop, so the executor stays valid for the actor's lifetime.
    unsafe loop.asUnownedSerialExecutor()
  }

  private nonisolated let loop: EventLoop
  private let configuration: NodeConfiguration
  private var driver: NodeDriver?
  nonisolated let inProcessClients: InProcessClients
  nonisolated let events = NodeEventBroadcaster()
  nonisolated let readinessReporter: ReadinessReporter
  private var exitWaiters: [CheckedContinuation<Void, Never>] = []
  /// The fatal error that stopped the node, if any.
  private var failure: NodeError?

  init(_ configuration: NodeConfiguration) throws(NodeError) {
    self.configuration = configuration
    readinessReporter = ReadinessReporter(events)
    do throws(SystemError) {
      loop = try EventLoop(spinLimit: configuration.limits.busyPollDuration)
      inProcessClients = InProcessClients(loop)
      try loop.start(named: "roost-node", driving: self)
    } catch {
      throw .system("\(error)")
    }
  }

  /// Opens the data directory and the listening socket, and returns the bound address.
  func open() throws(NodeError) -> String {
    do throws(NodeError) {
      let driver = try NodeDriver(configuration, loop: loop, inProcessClients, events)
      self.driver = driver
      configuration.log?(.info, "listening on \(driver.address)")
      return "\(driver.address)"
    } catch {
      loop.stop()
      throw error
    }
  }

  var metrics: [NodeMetric] { driver?.metrics ?? [] }

  func refreshCertificates() {
    driver?.refreshCertificates()
    loop.wakeUp()
  }

  func stop() async {
    // Don't bind the driver to a local variable, which would keep it alive across the `await`. Its
    // resources must be released before any waiter resumes.
    guard driver != nil else { return }
    driver?.beginShutdown()
    loop.wakeUp()
    await withCheckedContinuation { exitWaiters.append($0) }
  }

  /// Waits for the node to exit and returns its fatal error, or `nil` after a graceful shutdown.
  func waitForExit() async -> NodeError? {
    if driver != nil { await withCheckedContinuation { exitWaiters.append($0) } }
    return failure
  }

  func withLocalState<Machine: StateMachine, Result: Sendable>(
    of machine: Machine.Type,
    _ body: @Sendable (Machine) throws -> Result
  ) rethrows -> Result? {
    guard let typedMachine = driver?.machine as? TypedMachine<Machine> else { return nil }
    return try body(typedMachine.machine)
  }

  func appliedCommands<Machine: StateMachine>(
    of machine: Machine.Type,
    bufferLimit: Int
  ) throws(NodeError) -> AppliedCommands<Machine> {
    guard let driver else { throw .stopped }
    guard let typedMachine = driver.machine as? TypedMachine<Machine>, let monitor = driver.monitor
    else { throw .configuration("the node doesn't run \(machine)") }
    let stream = monitor.subscribe(bufferLimit: bufferLimit)
    return AppliedCommands(initialState: typedMachine.machine, stream: stream)
  }

  func saveSnapshot() throws(NodeError) -> ApplicationBridge.SnapshotResult {
    guard let driver else { throw .stopped }
    loop.wakeUp()
    return driver.saveSnapshot()
  }

  /// Stops the event loop thread when the owning `ClusterNode` is deinitialized.
  nonisolated func abandon() { loop.stop() }

  /// Runs one event loop turn.
  ///
  /// This method must be called on the event loop thread.
  nonisolated func turn(ready: [Readiness]) -> UInt64? {
    assumeIsolated { $0.runTurn(ready) }
  }

  private func runTurn(_ ready: [Readiness]) -> UInt64? {
    // The thread starts before `open()` creates the driver.
    guard driver != nil else { return .max }
    if let driver, let deadline = driver.turn(ready: ready) {
      readinessReporter.report(driver.readiness)
      return deadline
    }
    readinessReporter.report(.stopped)
    failure = driver?.failure
    // Close the sockets, journal, and audit log and unlock the directory before resuming any
    // waiter.
    driver = nil
    events.finish()
    for continuation in exitWaiters { continuation.resume() }
    exitWaiters = []
    return nil
  }
}
