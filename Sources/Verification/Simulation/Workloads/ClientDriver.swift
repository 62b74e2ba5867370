import RoostBase

/// A simulated client's handler for connection events from the network.
protocol ClientDriver: AnyObject {
  func didConnect(_ connection: SimulatedConnection)
  func receive(on connection: SimulatedConnection)
  func connectionDidClose(_ connection: SimulatedConnection)
}

/// An action that a ``TextClientDriver`` has scheduled.
enum TextClientTimer {
  case begin, sendMore, timeout
}

/// Drives one HTTP, Redis, or etcd client.
///
/// The client runs one operation at a time on a single connection.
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

  /// Reports a violation that this client has observed.
  func report(_ kind: String, _ problem: String) {
    cluster.reportViolation(kind, "client \(client.index + 1) \(problem)")
  }

  // MARK: Timers

  func schedule(_ timer: TextClientTimer, after delay: UInt64) {
    let index = client.index - cluster.clients.count
    cluster.queue.add(.http(client: index, step: client.step, timer), at: cluster.now + delay)
  }

  /// Runs a timer unless the client has advanced past the step that scheduled it.
  func fire(_ timer: TextClientTimer, step: UInt64) {
    guard client.step == step else { return }
    switch timer {
    case .begin: if cluster.isAuthSetupComplete { begin() } else { scheduleNextOperation() }
    case .sendMore: sendMore()
    case .timeout: failConnection("timed out")
    }
  }

  /// Schedules the next operation after a random think time.
  func scheduleNextOperation() {
    client.step += 1
    guard client.plan.behavior != .load else { return disconnect() }
    var delay = client.random.draw(from: client.plan.thinkTime)
    if cluster.faults.isHealed { delay += client.random.draw(from: 100_000_000...500_000_000) }
    schedule(.begin, after: delay)
  }

  // MARK: Connections

  func send(_ bytes: [UInt8]) {
    client.sendBuffer = cluster.plan.hasUsers ? authenticated(bytes)[...] : bytes[...]
    client.receiveBuffer = []
    if client.connection != nil { return sendMore() }
    let host = cluster.plan.nodeCount + client.index
    let connection = cluster.open(
      from: SimulatedConnection.End(host: host, generation: 0),
      to: client.node
    )
    connection.usesTextProtocol = true
    connection.upstream.isUnbounded = true
    connection.hasWatches = [.watches, .etcd].contains(client.plan.behavior)
    client.connection = connection
  }

  private func sendMore() {
    guard client.isConnected, let connection = client.connection, !client.sendBuffer.isEmpty else {
      return
    }
    let isSlow =
      client.plan.isSlow || client.sendBuffer.count > 8000 && client.plan.behavior != .load
    let count = isSlow ? Int(client.random.draw(from: 1...200)) : client.sendBuffer.count
    let chunk = client.sendBuffer.prefix(count)
    client.sendBuffer = client.sendBuffer.dropFirst(count)
    _ = cluster.write(text: chunk, on: connection, at: connection.initiator.host)
    guard !client.sendBuffer.isEmpty else { return }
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
    let flow = connection.downstream
    client.receiveBuffer += flow.read(flow.readableByteCount).bytes
    processInput()
    if flow.hasReceivedEOF { connectionDidClose(connection) }
  }

  func connectionDidClose(_ connection: SimulatedConnection) {
    if client.connection === connection { failConnection("connection reset") }
  }

  /// Closes the connection, then retries or abandons the current operation.
  func failConnection(_ reason: String) {
    cluster.trace("client \(client.index + 1)", "closing connection: \(reason)")
    disconnect()
    didDisconnect()
  }

  func disconnect() {
    client.isConnected = false
    client.sendBuffer = []
    guard let connection = client.connection else { return }
    client.connection = nil
    cluster.close(connection, at: connection.initiator.host)
  }
}
