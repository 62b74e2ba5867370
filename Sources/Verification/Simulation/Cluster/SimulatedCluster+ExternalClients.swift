import RoostBase
import RoostRaft
import RoostReplica
import RoostWire

/// A program outside the simulation that has a connection into it.
package protocol ExternalClient: AnyObject {
  /// Something may be sent now.
  func didConnect()
  func didReceive(_ bytes: [UInt8])
  /// The connection is no more, or never was.
  func didEnd()
}

/// A guest's connection.
package struct ExternalConnection {
  fileprivate let connection: SimulatedConnection
}

/// Clients of tests: real programs whose nodes are simulated.
extension SimulatedCluster {
  /// Where guests are: with the first client of the plan.
  private var externalClientHost: Int { plan.nodeCount }

  /// Asks for a connection to a node, counted from 0.
  package func connect(_ guest: any ExternalClient, to node: Int) -> ExternalConnection {
    let end = SimulatedConnection.End(place: externalClientHost, life: 0)
    let connection = open(from: end, to: node)
    connection.externalClient = guest
    connection.up.isUnbounded = true
    return ExternalConnection(connection: connection)
  }

  /// Sends whole frames.
  package func send(_ bytes: [UInt8], on link: ExternalConnection) {
    _ = write(bytes, from: 0, on: link.connection, at: externalClientHost) { header, body in
      var frame: [UInt8] = []
      frame.appendFrame(header.kind, correlationID: header.correlationID) { $0 += body }
      return [Flow.Piece(bytes: frame)]
    }
  }

  package func close(_ link: ExternalConnection) {
    link.connection.externalClient = nil
    close(link.connection, at: externalClientHost)
  }

  /// Hands a guest what has come.
  func receive(on connection: SimulatedConnection, for guest: any ExternalClient) {
    let flow = connection.down
    if flow.arrivedByteCount > 0 { guest.didReceive(flow.read(flow.arrivedByteCount).bytes) }
    if flow.hasArrivedEnd { didBreak(connection, of: guest) }
  }

  func didBreak(_ connection: SimulatedConnection, of guest: any ExternalClient) {
    connection.externalClient = nil
    close(connection, at: externalClientHost)
    guest.didEnd()
  }

  // MARK: What tests ask and do

  /// When something happens next, in the world's time.
  package var nextTime: UInt64? { queue.nextTime }

  /// Lets a fault strike now.
  package func injectNow(_ action: FaultAction) { faults.inject(action) }

  /// Who leads and can work, counted from 0.
  package var leader: Int? {
    nodes.filter { node in
      node.pausedUntil <= now && node.process?.withReplica { $0.consensus.isEstablished } == true
    }.max { $0.process?.term ?? .zero < $1.process?.term ?? .zero }?.number
  }
}
