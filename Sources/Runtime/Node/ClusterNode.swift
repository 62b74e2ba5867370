import RoostBase
public import RoostClient
public import RoostValues

/// One member of a cluster, running inside this process.
///
///     let node = try await ClusterNode(configuration)
///     let cluster = try node.client()
///     try await cluster.put("greeting", "hello")
///     try await node.run()
///
/// A node owns a data directory, a listening socket and one thread. Keys and locks are used through a `Cluster`, since most
/// requests have to travel to another member anyway. Nothing in a node ends the process: what it can't go on after is thrown by
/// ``run()``.
public final class ClusterNode: Sendable {
  private let engine: NodeEngine
  /// Where the node listens; with the real port, if port 0 was asked for.
  public let address: String

  /// The release of Roost that this program was built with.
  public static var version: String { Program.version }

  /// Starts a node: reads what its directory holds, listens, and lets its thread run.
  ///
  /// - Throws: ``NodeError``, with a sentence for the operator. Then nothing runs, and nothing was changed but
  ///   a missing data directory.
  public init(_ configuration: NodeConfiguration) async throws(NodeError) {
    engine = try NodeEngine(configuration)
    address = try await engine.open()
  }

  deinit { engine.abandon() }

  /// Waits until the node ends, and stops it when the waiting task is cancelled.
  ///
  /// This is what a service of ServiceLifecycle does. The node works without it, too.
  ///
  /// - Throws: ``NodeError``, if the node ended by itself: its disk failed under the log, or the log holds what this program is too
  ///   old to know. Then nobody knows what is on the disk. A new ``ClusterNode`` on the same directory reads what is really there, and
  ///   goes on from it if the disk works.
  public func run() async throws(NodeError) {
    let end = await withTaskCancellationHandler {
      await engine.waitForExit()
    } onCancel: {
      Task { await engine.stop() }
    }
    if let end { throw end }
  }

  /// Ends the node: hands leadership over, flushes what was answered, closes every connection and ends the thread.
  ///
  /// Stopping twice is harmless. The cluster keeps its size.
  public func stop() async { await engine.stop() }

  /// Looks at once whether the files of ``NodeConfiguration/tls`` were exchanged, instead of within 10 seconds.
  ///
  /// New connections get the new certificates, and old ones go on. What can't be used changes nothing but the log.
  public func refreshCertificates() async { await engine.refreshCertificates() }

  /// A client that reaches the cluster through this node, without a socket.
  ///
  /// The node hands on what its leader must decide, and answers reads from its own memory once it has asked how new they must be. The
  /// client ends with the node; its endpoints in `configuration` play no part.
  public func client(_ configuration: ClientConfiguration = ClientConfiguration()) throws -> Cluster
  {
    var configuration = configuration
    configuration.endpoints = ["this process"]
    return try Cluster(configuration, inProcessNodes: engine.inProcessClients)
  }

  /// What happens to this node from now on, behind who leads and who the members are now.
  ///
  /// No event is dropped, however late it is read. The sequence ends with the node.
  public var events: AsyncStream<NodeEvent> { engine.events.stream() }

  /// Looks at this member's own copy of a state machine where it lies, without a round trip.
  ///
  /// The copy may be behind the cluster's; `Replicated.ask` sees the newest. The node does nothing else meanwhile.
  ///
  /// - Returns: What `body` returned; nil if the node runs another machine, or has ended.
  public func withLocalState<Machine: StateMachine, Result: Sendable>(
    of machine: Machine.Type,
    _ body: @Sendable (Machine) throws -> Result
  ) async rethrows -> Result? { try await engine.withLocalState(of: machine, body) }
}
