import RoostBase
import RoostRaft
import RoostReplica
package import RoostStore
import RoostWire

/// A client that runs outside the simulation and connects to a simulated node.
package protocol ExternalClient: AnyObject {
  /// Called when the connection is established.
  func didConnect()
  func didReceive(_ bytes: [UInt8])
  /// Called when the connection closes or is refused.
  func didDisconnect()
}

/// A handle to an external client's connection.
package struct ExternalConnection {
  fileprivate let connection: SimulatedConnection
}

/// Support for tests that run real clients against simulated nodes.
extension SimulatedCluster {
  /// Starts connecting to the node with the given zero-based index.
  package func connect(_ client: any ExternalClient, to node: Int) -> ExternalConnection {
    let generation = UInt64(clients.first?.generation ?? 0)
    let end = SimulatedConnection.End(host: externalClientHost, generation: generation)
    let connection = open(from: end, to: node)
    connection.externalClient = client
    connection.upstream.isUnbounded = true
    return ExternalConnection(connection: connection)
  }

  /// Sends `bytes`, which must consist of complete frames.
  package func send(_ bytes: [UInt8], on link: ExternalConnection) {
    _ = write(bytes, from: 0, on: link.connection, at: link.connection.initiator.host) {
      header,
      body in
      if header.kind == .watch { externalWatchCount += 1 }
      var frame: [UInt8] = []
      frame.appendFrame(header.kind, correlationID: header.correlationID) { $0 += body }
      return [Flow.Chunk(bytes: frame)]
    }
  }

  package func close(_ link: ExternalConnection) {
    link.connection.externalClient = nil
    close(link.connection, at: link.connection.initiator.host)
  }

  /// Delivers received bytes to an external client.
  func receive(on connection: SimulatedConnection, for client: any ExternalClient) {
    let flow = connection.downstream
    if flow.readableByteCount > 0 { client.didReceive(flow.read(flow.readableByteCount).bytes) }
    if flow.hasReceivedEOF { connectionDidClose(connection, of: client) }
  }

  func connectionDidClose(_ connection: SimulatedConnection, of client: any ExternalClient) {
    connection.externalClient = nil
    close(connection, at: connection.initiator.host)
    client.didDisconnect()
  }

  // MARK: Test controls

  /// The global time of the next event.
  package var nextEventTime: UInt64? { queue.nextTime }

  /// Injects a fault immediately.
  package func injectNow(_ action: FaultAction) { faults.inject(action) }

  /// Returns whether the committed log has yet to expire or close a session.
  package func isOpen(session: UInt64) -> Bool {
    checker.locks.isActive(session, at: checker.oracle.time)
  }

  /// Makes a node run `machine` from now on, restarting the node if it is running.
  package func restart(_ node: Int, running machine: any ReplicatedMachine) {
    nodes[node].application = machine
    kill(nodes[node], downtime: SimulationPlan.millisecond)
  }

  /// Returns whether a node is running and lags at most 100 ms behind the leader.
  package func isReady(_ node: Int) -> Bool {
    guard let leader, let term = nodes[leader].process?.term, let process = nodes[node].process
    else { return false }
    let applied = process.withReplica { $0.applied }
    guard process.term == term, let entry = checker[applied] else { return false }
    let lag = checker.oracle.time.rawValue - entry.time.rawValue
    return entry.term == term && lag < 100 * SimulationPlan.millisecond
  }

  /// Returns whether the committed log has activated a version of the application's state machine.
  package func isActive(machineVersion: Int) -> Bool {
    Int(checker.oracle.level.machine) >= machineVersion
  }

  /// The index of the established leader, or `nil` if there is none or it is paused.
  package var leader: Int? {
    nodes.filter { node in
      node.pausedUntil <= now && !isInSecondCluster(node)
        && node.process?.withReplica { $0.consensus.isEstablished } == true
    }.max { $0.process?.term ?? .zero < $1.process?.term ?? .zero }?.index
  }
}
