import RoostBase

/// The client side of a protocol, which the simulated network notifies of connection events.
protocol ClientDriver: AnyObject {
  func didConnect(_ connection: SimulatedConnection)
  func receive(on connection: SimulatedConnection)
  func didBreak(_ connection: SimulatedConnection)
}

/// An action that a ``TextClientDriver`` has scheduled.
enum TextClientTimer {
  case begin, sendMore, timeout
}

/// Drives one client of a text protocol, which sends one request at a time on one connection.
protocol TextClientDriver: ClientDriver {
  var cluster: SimulatedCluster { get }
  var client: SimulatedHTTPClient { get }
  /// Whether an operation is in progress.
  var isBusy: Bool { get }

  /// Starts the next operation or continues the current one.
  func begin()
  /// Returns `request` with the admin's credentials added.
  func authenticated(_ request: [UInt8]) -> [UInt8]
  /// Consumes complete responses from the client's receive buffer.
  func processInput()
  /// Retries or abandons the current operation after the connection has been closed.
  func didDisconnect()
}

extension TextClientDriver {
  var adminToken: String { String(decoding: PermissionsModel.adminToken, as: UTF8.self) }

  // MARK: Timers

  func schedule(_ timer: TextClientTimer, after delay: UInt64) {
    let index = client.number - cluster.clients.count
    cluster.queue.add(.http(client: index, step: client.step, timer), at: cluster.now + delay)
  }

  /// Runs a timer unless the client has advanced past the step that scheduled it.
  func fire(_ timer: TextClientTimer, step: UInt64) {
    guard client.step == step else { return }
    switch timer {
    case .begin: if cluster.isOpenForAll { begin() } else { scheduleNextOperation() }
    case .sendMore: sendMore()
    case .timeout: failConnection("no answer in time")
    }
  }

  /// Thinks, and begins the next thing then.
  func scheduleNextOperation() {
    client.step += 1
    var pause = client.random.draw(from: client.plan.thinkTime)
    if cluster.faults.isHealed { pause += client.random.draw(from: 100_000_000...500_000_000) }
    schedule(.begin, after: pause)
  }

  // MARK: Connections

  func send(_ bytes: [UInt8]) {
    client.unsent = cluster.plan.hasUsers ? authenticated(bytes)[...] : bytes[...]
    client.received = []
    if client.connection != nil { return sendMore() }
    let place = cluster.plan.nodeCount + client.number
    let connection = cluster.open(
      from: SimulatedConnection.End(place: place, life: 0),
      to: client.node
    )
    connection.speaksHTTP = true
    connection.up.isUnbounded = true
    connection.hasWatches = client.plan.behavior == .watches
    client.connection = connection
  }

  private func sendMore() {
    guard client.isConnected, let connection = client.connection, !client.unsent.isEmpty else {
      return
    }
    let isSlow = client.plan.isSlow || client.unsent.count > 8000
    let count = isSlow ? Int(client.random.draw(from: 1...200)) : client.unsent.count
    let piece = client.unsent.prefix(count)
    client.unsent = client.unsent.dropFirst(count)
    _ = cluster.write(text: piece, on: connection, at: connection.opener.place)
    guard !client.unsent.isEmpty else { return }
    schedule(.sendMore, after: client.random.draw(from: 1_000_000...50_000_000))
  }

  func selectNextNode() { client.node = (client.node + 1) % cluster.plan.nodeCount }

  func didConnect(_ connection: SimulatedConnection) {
    guard client.connection === connection else { return }
    client.isConnected = true
    sendMore()
  }

  func receive(on connection: SimulatedConnection) {
    guard client.connection === connection else { return }
    let flow = connection.down
    client.received += flow.read(flow.arrivedByteCount).bytes
    processInput()
    if flow.hasArrivedEnd { didBreak(connection) }
  }

  func didBreak(_ connection: SimulatedConnection) {
    if client.connection === connection { failConnection("the connection broke") }
  }

  /// Closes the connection, then retries or abandons the current operation.
  func failConnection(_ reason: String) {
    cluster.trace("client \(client.number + 1)", "gives up a connection: \(reason)")
    disconnect()
    didDisconnect()
  }

  func disconnect() {
    client.isConnected = false
    client.unsent = []
    guard let connection = client.connection else { return }
    client.connection = nil
    cluster.close(connection, at: connection.opener.place)
  }
}
