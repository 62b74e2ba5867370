import RoostWire

/// Connections: how programs open and close them, and how bytes travel.
extension SimulatedCluster {
  /// What one program may have on its way on one connection.
  private var socketByteCount: Int { plan.socketByteCount }

  // MARK: Opening and closing

  /// A program asks its system for a connection.
  func open(from end: SimulatedConnection.End, to place: Int) -> SimulatedConnection {
    connectionCount += 1
    let connection = SimulatedConnection(connectionCount, from: end, to: place)
    queue.add(.dialed(connection), at: now + network.draw(200_000...2_000_000))
    return connection
  }

  /// The first packet of a connection should have arrived and its answer too.
  func finishDialing(_ connection: SimulatedConnection) {
    guard connection.opener.isOpen else { return }
    let (from, to) = (connection.up.from, connection.up.to)
    let node = nodes[to]
    guard !network.isBlocked(from: from, to: to), !network.isBlocked(from: to, to: from),
      node.hasPower
    else {
      // It is sent again after one second, then two, then four.
      connection.attempts += 1
      return queue.add(
        .dialed(connection),
        at: now + SimulationPlan.second << min(connection.attempts - 1, 5)
      )
    }
    guard let life = node.process else {
      return notifyClosed(connection, to: from, isRefused: true)
    }
    connection.acceptor = SimulatedConnection.End(place: to, life: life.number)
    life.arrivals.append(.accepted(connection))
    wake(node)
    if from < plan.nodeCount {
      nodes[from].process?.arrivals.append(.connected(connection))
      wake(nodes[from])
    } else {
      driver(for: connection).didConnect(connection)
    }
  }

  /// The program at one end closes: the end follows what was written.
  func close(_ connection: SimulatedConnection, at place: Int) {
    guard connection.end(at: place)?.isOpen == true else { return }
    connection.close(at: place)
    let flow = connection.outgoing(at: place)
    flow.isEnded = true
    if connection.acceptor != nil { move(flow, of: connection) }
  }

  /// Both ends learn that the connection is no more.
  func reset(_ connection: SimulatedConnection) {
    for flow in [connection.up, connection.down] {
      flow.clear()
      notifyClosed(connection, to: flow.to, isRefused: false)
    }
  }

  /// Tells a program that its connection has ended, unless it has closed it itself.
  private func notifyClosed(_ connection: SimulatedConnection, to place: Int, isRefused: Bool) {
    queue.add(.ended(connection, at: place), at: now + network.draw(50_000...3_000_000))
  }

  func handleClosed(_ connection: SimulatedConnection, at place: Int) {
    guard let end = connection.end(at: place), end.isOpen else { return }
    if place >= plan.nodeCount { return driver(for: connection).didBreak(connection) }
    guard let life = nodes[place].process, life.number == end.life else { return }
    life.arrivals.append(.ended(connection))
    wake(nodes[place])
  }

  // MARK: Writing

  /// Takes whole frames from `offset` on, as far as the system has room; answers how many bytes those were.
  ///
  /// `pieces` says what a frame means; a program with a planted bug loses, repeats or changes it there.
  func write(
    _ bytes: [UInt8],
    from offset: Int,
    on connection: SimulatedConnection,
    at place: Int,
    pieces: (FrameHeader, ArraySlice<UInt8>) -> [Flow.Piece]
  ) -> Int {
    let flow = connection.outgoing(at: place)
    var taken = 0
    var input = bytes.span.extracting(offset...)
    while !input.isEmpty {
      guard flow.isUnbounded || flow.waitingByteCount < socketByteCount else {
        flow.isFull = true
        break
      }
      let start = offset + taken
      if !flow.hasGreeted {
        let length = place == connection.opener.place ? Hello.byteCount : HelloReply.byteCount
        flow.hasGreeted = true
        flow.write(Flow.Piece(bytes: Array(bytes[start..<start + length])))
        taken += length
      } else {
        guard let header = try? FrameHeader.next(in: &input, bodyLimit: FrameHeader.bodyLimit)
        else {
          reportViolation(
            "broken frame",
            "what goes from place \(flow.from) to \(flow.to) is no whole frame"
          )
          break
        }
        let end = start + FrameHeader.byteCount + header.bodyByteCount
        let body = bytes[end - header.bodyByteCount..<end]
        for piece in pieces(header, body) { send(piece, on: connection, flow) }
        taken += end - start
      }
      input = bytes.span.extracting((offset + taken)...)
    }
    move(flow, of: connection)
    return taken
  }

  /// Takes bytes that are no frames, as far as the system has room; answers how many those were.
  func write(
    text bytes: ArraySlice<UInt8>,
    on connection: SimulatedConnection,
    at place: Int
  ) -> Int {
    let flow = connection.outgoing(at: place)
    let room = flow.isUnbounded ? .max : max(0, socketByteCount - flow.waitingByteCount)
    let taken = bytes.prefix(room)
    if taken.count < bytes.count { flow.isFull = true }
    if !taken.isEmpty { flow.write(Flow.Piece(bytes: Array(taken))) }
    move(flow, of: connection)
    return taken.count
  }

  /// Messages of the protocol may travel as single packets, which is harsher than any stream; all else goes in order.
  private func send(_ piece: Flow.Piece, on connection: SimulatedConnection, _ flow: Flow) {
    var piece = piece
    guard plan.hasLoosePackets, case .message(let message) = piece.meaning else {
      return flow.write(piece)
    }
    let fate = network.send(from: flow.from, to: flow.to, at: now)
    recordCoverage(message, isLost: fate.arrivals.isEmpty)
    if fate.arrivals.count > 1 { hit(.packetRepeated) }
    if fate.isCorrupted {
      network.flipBit(in: &piece.bytes)
      piece.meaning = nil
    }
    for time in fate.arrivals { queue.add(.packet(connection, flow, piece), at: time) }
  }

  /// A single packet arrives, if there is a way; a late one may come over a connection that was opened after it was sent.
  func arrive(_ piece: Flow.Piece, on connection: SimulatedConnection, _ flow: Flow) {
    guard !network.isBlocked(from: flow.from, to: flow.to), let life = nodes[flow.to].process else {
      return
    }
    var (target, way) = (connection, flow)
    if life.connections[connection.end(at: flow.to)?.token ?? .max] !== connection {
      let other = life.connections.values.filter {
        $0.up.from == flow.from && $0.up.to == flow.to && $0.up.hasGreeted
      }.max { $0.number < $1.number }
      guard let other else { return }
      hit(.packetFromOldLife)
      (target, way) = (other, other.up)
    }
    way.arrive(piece)
    life.arrivals.append(.readable(target))
    wake(nodes[flow.to])
  }

  // MARK: Moving

  /// Sends the front of a flow on its way, unless something is on its way already.
  private func move(_ flow: Flow, of connection: SimulatedConnection) {
    guard !flow.isMoving, !flow.waiting.isEmpty || flow.isEnded && !flow.hasArrivedEnd else {
      return
    }
    flow.isMoving = true
    let delay = network.streamDelay(from: flow.from, to: flow.to, byteCount: flow.waitingByteCount)
    queue.add(.flow(connection, flow), at: now + delay)
  }

  /// The front of a flow arrives, or is sent again later.
  func arrive(_ flow: Flow, of connection: SimulatedConnection) {
    flow.isMoving = false
    let isReachable = !network.isBlocked(from: flow.from, to: flow.to) && hasPower(flow.to)
    let isAcknowledged = isReachable && !network.isBlocked(from: flow.to, to: flow.from)
    if isReachable { deliver(flow, of: connection) }
    guard !isAcknowledged else {
      flow.timeout = Flow.initialTimeout
      return move(flow, of: connection)
    }
    guard !flow.waiting.isEmpty || flow.isEnded && !flow.hasArrivedEnd else { return }
    flow.isMoving = true
    queue.add(.flow(connection, flow), at: now + flow.timeout)
    flow.timeout = min(flow.timeout * 2, Flow.maxTimeout)
  }

  private func hasPower(_ place: Int) -> Bool {
    place >= plan.nodeCount || nodes[place].hasPower
  }

  private func deliver(_ flow: Flow, of connection: SimulatedConnection) {
    guard let end = connection.end(at: flow.to), isEndpointOpen(end) else {
      // Nobody knows the connection any more, and the sender's system is told so.
      flow.clear()
      return notifyClosed(connection, to: flow.from, isRefused: false)
    }
    for var piece in flow.takePieces(upTo: 65_536) {
      // HTTP has no checksum of its own: what TCP lets through nobody can know.
      if !connection.speaksHTTP, network.corruptsChunk() {
        network.flipBit(in: &piece.bytes)
        piece.meaning = nil
        // A length that grew hides the damage until so much has come: sooner or later somebody resets the connection.
        queue.add(.reset(connection), at: now + network.draw(10_000_000...2_000_000_000))
      }
      flow.arrive(piece)
    }
    if flow.waiting.isEmpty, flow.isEnded { flow.hasArrivedEnd = true }
    notifyReader(connection, flow)
    if flow.isFull, flow.waitingByteCount < socketByteCount / 2 {
      flow.isFull = false
      notifyWriter(connection, flow)
    }
  }

  /// Whether the program at an end still runs and has not closed it.
  private func isEndpointOpen(_ end: SimulatedConnection.End) -> Bool {
    guard end.isOpen else { return false }
    if end.place < plan.nodeCount { return nodes[end.place].process?.number == end.life }
    let client = end.place - plan.nodeCount
    return client >= clients.count || UInt64(clients[client].generation) == end.life
  }

  private func notifyReader(_ connection: SimulatedConnection, _ flow: Flow) {
    if flow.to >= plan.nodeCount {
      return driver(for: connection).receive(on: connection)
    }
    nodes[flow.to].process?.arrivals.append(.readable(connection))
    wake(nodes[flow.to])
  }

  private func notifyWriter(_ connection: SimulatedConnection, _ flow: Flow) {
    guard flow.from < plan.nodeCount else { return }
    nodes[flow.from].process?.arrivals.append(.writable(connection))
    wake(nodes[flow.from])
  }
}
