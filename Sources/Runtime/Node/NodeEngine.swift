import RoostPlatform
import RoostStore
import RoostValues

/// The actor that lives on the loop's thread and lends its isolation to the ``NodeDriver``.
actor NodeEngine: LoopDriver {
  /// The loop's thread runs all code of this actor, between two waits for I/O.
  nonisolated var unownedExecutor: UnownedSerialExecutor {
    // SAFETY: the loop lives as long as this actor, which holds it.
    unsafe loop.asUnownedSerialExecutor()
  }

  private nonisolated let loop: EventLoop
  private let configuration: NodeConfiguration
  private var driver: NodeDriver?
  /// Clients of this process, which need no socket.
  nonisolated let inProcessClients: InProcessClients
  nonisolated let events = NodeEvents()
  private var waiting: [CheckedContinuation<Void, Never>] = []
  /// Why the node has ended by itself.
  private var failure: NodeError?

  init(_ configuration: NodeConfiguration) throws(NodeError) {
    self.configuration = configuration
    do throws(SystemError) {
      loop = try EventLoop(spinLimit: configuration.limits.spin)
      inProcessClients = InProcessClients(loop)
      try loop.start(named: "roost-node", driving: self)
    } catch {
      throw .system("\(error)")
    }
  }

  /// Opens the directory and the socket, and answers where the node listens.
  func open() throws(NodeError) -> String {
    do throws(NodeError) {
      let driver = try NodeDriver(configuration, loop: loop, inProcessClients, events)
      self.driver = driver
      configuration.log?(.info, "listens at \(driver.address)")
      return "\(driver.address)"
    } catch {
      loop.stop()
      throw error
    }
  }

  func refreshCertificates() {
    driver?.refreshCertificates()
    loop.wakeUp()
  }

  func stop() async {
    // Nothing here may hold the driver: all that it has goes before anybody hears of the end.
    guard driver != nil else { return }
    driver?.beginStop()
    loop.wakeUp()
    await withCheckedContinuation { waiting.append($0) }
  }

  /// Waits for the node's end, and answers why it came, if nobody asked for it.
  func waitForExit() async -> NodeError? {
    if driver != nil { await withCheckedContinuation { waiting.append($0) } }
    return failure
  }

  func withLocalState<Machine: StateMachine, Result: Sendable>(
    of machine: Machine.Type,
    _ body: @Sendable (Machine) throws -> Result
  ) rethrows -> Result? {
    guard let copy = driver?.machine as? TypedMachine<Machine> else { return nil }
    return try body(copy.machine)
  }

  /// Ends the thread of a node that nobody holds any more.
  nonisolated func abandon() { loop.stop() }

  /// Called by the loop, on its own thread.
  nonisolated func turn(ready: [Readiness]) -> UInt64? {
    assumeIsolated { $0.runTurn(ready) }
  }

  private func runTurn(_ ready: [Readiness]) -> UInt64? {
    // Between the thread's start and the first look at the directory there is nothing to drive.
    guard driver != nil else { return .max }
    if let deadline = driver?.turn(ready: ready) { return deadline }
    failure = driver?.failure
    // With the driver go the sockets, the journal, the audit trail and the lock on the directory, before anybody hears of the end.
    driver = nil
    events.end()
    for continuation in waiting { continuation.resume() }
    waiting = []
    return nil
  }
}
