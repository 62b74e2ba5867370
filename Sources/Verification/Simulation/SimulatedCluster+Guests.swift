import RoostBase
import RoostRaft
import RoostReplica
import RoostWire

/// A program outside the simulation that has a connection into it.
package protocol Guest: AnyObject {
  /// Something may be sent now.
  func didConnect()
  func didReceive(_ bytes: [UInt8])
  /// The connection is no more, or never was.
  func didEnd()
}

/// A guest's connection.
package struct GuestLink {
  fileprivate let connection: SimulatedConnection
}

/// Clients of tests: real programs whose nodes are simulated.
extension SimulatedCluster {
  /// Where guests are: with the first client of the plan.
  private var placeOfGuests: Int { plan.nodeCount }

  /// Asks for a connection to a node, counted from 0.
  package func connect(_ guest: any Guest, to node: Int) -> GuestLink {
    let end = SimulatedConnection.End(place: placeOfGuests, life: 0)
    let connection = open(from: end, to: node)
    connection.guest = guest
    connection.up.isUnbounded = true
    return GuestLink(connection: connection)
  }

  /// Sends whole frames.
  package func send(_ bytes: [UInt8], on link: GuestLink) {
    _ = write(bytes, from: 0, on: link.connection, at: placeOfGuests) { header, body in
      var frame: [UInt8] = []
      frame.appendFrame(header.kind, correlation: header.correlation) { $0 += body }
      return [Flow.Piece(bytes: frame)]
    }
  }

  package func close(_ link: GuestLink) {
    link.connection.guest = nil
    close(link.connection, at: placeOfGuests)
  }

  /// Hands a guest what has come.
  func receive(on connection: SimulatedConnection, for guest: any Guest) {
    let flow = connection.down
    if flow.arrivedByteCount > 0 { guest.didReceive(flow.read(flow.arrivedByteCount).bytes) }
    if flow.hasArrivedEnd { didBreak(connection, of: guest) }
  }

  func didBreak(_ connection: SimulatedConnection, of guest: any Guest) {
    connection.guest = nil
    close(connection, at: placeOfGuests)
    guest.didEnd()
  }

  // MARK: What tests ask and do

  /// When something happens next, in the world's time.
  package var nextTime: UInt64? { queue.nextTime }

  /// Lets a fault strike now.
  package func strikeNow(_ action: FaultAction) { faults.strike(action) }

  /// Who leads and can work, counted from 0.
  package var leader: Int? {
    nodes.filter { node in
      node.pausedUntil <= now && node.life?.look { $0.consensus.isEstablished } == true
    }.max { $0.life?.term ?? .zero < $1.life?.term ?? .zero }?.number
  }
}
