import RoostBase
public import RoostClient
public import RoostValues
import RoostWire
import Synchronization

/// A cluster member that runs inside the current process.
///
///     let node = try await ClusterNode(configuration)
///     let cluster = try node.client()
///     try await cluster.put("greeting", "hello")
///     try await node.run()
///
/// A node owns a data directory, a listening socket, and an event loop thread. Access keys and
/// locks through a `ClusterClient`, since most requests involve another member anyway. A
/// node doesn't exit the process on an unrecoverable error; it throws the error from ``run()``. A
/// trap in your own state machine does crash the process.
public final class ClusterNode: Sendable {
  private struct WeakClient { weak var client: ClusterClient? }

  private let engine: NodeEngine
  private let monitor = Mutex<Task<Void, any Error>?>(nil)
  private let state = Mutex((clients: [WeakClient](), isStopping: false))
  /// The address the node listens on, including the assigned port if port 0 was requested.
  public let address: String

  /// The Roost version that this binary was built with, followed by `+debug` in a debug build.
  public static var version: String { Program.version }

  /// Starts a node by recovering its data directory and listening for connections.
  ///
  /// - Parameter configuration: The node's configuration.
  /// - Throws: ``NodeError`` if the node can't start, or `CancellationError` if the task is
  ///   canceled while it waits for the data directory. Nothing is left running, although the
  ///   directory may have been created.
  public init(_ configuration: NodeConfiguration) async throws {
    engine = try NodeEngine(configuration)
    do { address = try await engine.open() } catch {
      try Task.checkCancellation()
      throw error
    }
    if !configuration.isStandalone { startMonitor() }
  }

  deinit {
    monitor.withLock { $0 }?.cancel()
    engine.abandon()
  }

  /// Whether the node can serve its clients, for the application's own readiness check.
  ///
  /// Reading this never waits for the node. ``events`` reports each change.
  public var readiness: NodeReadiness { engine.events.readiness }

  /// Watches for a blocked thread and for the node's removal, until the node exits.
  private func startMonitor() {
    let task = Task { [weak self, events, reporter = engine.readinessReporter] in
      async let _ = reporter.watchForBlockedThread()
      for await case .readiness(.removed) in events {
        // Let the replies in flight arrive, so that fewer outcomes are unknown.
        try await Task.sleep(for: ServiceState.removalTimeout)
        let clients = self?.state.withLock { $0.clients.compactMap(\.client) }
        for client in clients ?? [] { await client.closeAfterRemoval() }
      }
    }
    monitor.withLock { $0 = task }
  }

  /// Waits until the node exits, and closes its clients.
  ///
  /// Cancelling the calling task stops the node. Otherwise, it exits only after ``stop()`` or a
  /// failure. It keeps running if it is removed, is cut off, or has a full or hung disk.
  ///
  /// This method follows the conventions of a ServiceLifecycle service. Calling it is optional: the
  /// node runs as soon as it is initialized.
  ///
  /// - Throws: ``NodeError`` if the node failed, for example because of a disk error or a log entry
  ///   that requires a newer version of Roost. After a disk error, the on-disk state is unknown.
  ///   Once the disk works again, create a new ``ClusterNode`` with the same directory to recover.
  public func run() async throws {
    let failure = await withTaskCancellationHandler {
      await engine.waitForExit()
    } onCancel: {
      _ = beginStopping()
    }
    // A failed node's clients would otherwise wait for it forever.
    await stop()
    if let failure { throw failure }
  }

  /// Shuts down the node gracefully.
  ///
  /// The node first closes the clients that ``client(_:)`` created, which waits for the closures
  /// under their locks. It then transfers leadership, flushes pending responses, closes all
  /// connections, and stops its thread. It remains a member of the cluster. If the disk hangs, this
  /// method waits for it.
  ///
  /// It is safe to call this method more than once. If one of those closures calls it, it returns
  /// at once and the node stops in the background.
  public func stop() async { await beginStopping()?.value }

  /// Starts the shutdown and returns its task, or `nil` if that task waits for the caller.
  private func beginStopping() -> Task<Void, Never>? {
    let clients = state.withLock { state in
      state.isStopping = true
      return state.clients.compactMap(\.client)
    }
    let closings = clients.map { $0.beginClosing() }
    let task = Task(executorPreference: clients.first?.supervisor) {
      self.engine.readinessReporter.report(.stopped)
      for closing in closings { await closing.value }
      await self.engine.stop()
    }
    return clients.contains(where: \.isInsideGuardedClosure) ? nil : task
  }

  /// Returns the node's current metrics, or an empty array if it has stopped.
  public func metrics() async -> [NodeMetric] { await engine.metrics }

  /// Reloads the ``NodeConfiguration/tls`` files immediately instead of waiting up to 10 seconds.
  ///
  /// New connections use the new certificates, and existing connections are unaffected. If the new
  /// files are invalid, the node logs an error and keeps the current certificates.
  public func refreshCertificates() async { await engine.refreshCertificates() }

  /// Creates a client that connects to this node in memory, without a socket.
  ///
  /// The node forwards writes to the leader and serves reads from local state after obtaining a
  /// read index. The client retains the node, and stopping the node closes the client.
  ///
  /// The client never fails over to another member. While the node isn't ready, its calls time out
  /// and it loses its locks. If the node learns that it was removed, the client closes.
  ///
  /// - Parameter configuration: The client's configuration. Its endpoints are ignored.
  /// - Returns: A new client.
  /// - Throws: `RoostError` if the client can't be created. The code is `closed` if the node has
  ///   begun to stop or was removed.
  public func client(
    _ configuration: ClientConfiguration = ClientConfiguration()
  ) throws -> ClusterClient {
    var configuration = configuration
    configuration.endpoints = ["this process"]
    return try state.withLock { state in
      // Nothing would close this client, so its calls could wait forever.
      guard !state.isStopping else {
        throw RoostError(.closed, "the node has stopped or is stopping")
      }
      guard readiness != .removed else { throw RoostError(.closed, "\(LockLoss.nodeRemoved)") }
      let nodes = engine.inProcessClients
      let client = try ClusterClient(configuration, inProcessNodes: nodes, retaining: self)
      state.clients = state.clients.filter { $0.client != nil } + [WeakClient(client: client)]
      return client
    }
  }

  /// A stream of this node's events, starting with its membership, leadership, and readiness.
  ///
  /// The stream's buffer is unbounded, so events are never dropped. It finishes when the node
  /// stops.
  public var events: AsyncStream<NodeEvent> { engine.events.stream { $0 } }

  /// A stream of this node's view of the leader, starting with the current one if it is known.
  ///
  /// Each element differs from the previous one, and none is dropped. When the node stops, the
  /// stream finishes, and its last element never says that this node is the leader.
  public var leadership: AsyncStream<NodeLeadership> {
    engine.events.stream { if case .leadership(let leadership) = $0 { leadership } else { nil } }
  }

  /// Saves a snapshot of this node's state, so that its next start replays less of the log.
  ///
  /// - Returns: The index of the last entry in the snapshot, which includes every entry that this
  ///   node had applied before the call.
  /// - Throws: ``NodeError`` if the snapshot can't be saved or the node stops, or
  ///   `CancellationError` if the task is canceled.
  @discardableResult
  public func saveSnapshot() async throws -> UInt64 {
    for try await index in try await engine.saveSnapshot() { return index }
    throw CancellationError()
  }

  /// Returns this member's copy of the state machine and the commands that it applies from now on.
  ///
  /// - Parameters:
  ///   - machine: The state machine's type.
  ///   - bufferLimit: The maximum number of commands that may wait for the consumer.
  /// - Returns: A sequence for a single consumer, which never slows down the node.
  /// - Throws: ``NodeError`` if the node has stopped or doesn't run this state machine.
  public func appliedCommands<Machine: StateMachine>(
    of machine: Machine.Type,
    bufferLimit: Int = 10_000
  ) async throws -> AppliedCommands<Machine> {
    try await engine.appliedCommands(of: machine, bufferLimit: max(bufferLimit, 1))
  }

  /// Calls a closure with this member's local copy of the state machine, without a network round
  /// trip.
  ///
  /// The local copy may be stale. For an up-to-date result, query the machine through `Replicated`.
  ///
  /// - Parameters:
  ///   - machine: The state machine's type.
  ///   - body: A closure that reads the state. It blocks the node's event loop while it runs.
  /// - Returns: The result of `body`, or `nil` if the node has stopped or doesn't run this state
  ///   machine.
  /// - Throws: Any error thrown by `body`.
  public func withLocalState<Machine: StateMachine, Result: Sendable>(
    of machine: Machine.Type,
    _ body: @Sendable (Machine) throws -> Result
  ) async rethrows -> Result? { try await engine.withLocalState(of: machine, body) }
}
