import RoostBase
import RoostCodec
import RoostRaft
import RoostServer
import RoostWire

/// Connection setup, teardown, and data transfer.
extension SimulatedCluster {
  // MARK: Opening and closing

  /// Starts connecting to `host`.
  func open(from end: SimulatedConnection.End, to host: Int) -> SimulatedConnection {
    connectionCount += 1
    let connection = SimulatedConnection(connectionCount, from: end, to: host)
    queue.add(.connectAttempt(connection), at: now + network.draw(200_000...2_000_000))
    return connection
  }

  /// Completes the TCP handshake, or schedules a retry if the destination is unreachable.
  func finishDialing(_ connection: SimulatedConnection) {
    guard connection.initiator.isOpen else { return }
    let from = connection.upstream.from
    let to = connection.upstream.to
    let node = nodes[to]
    guard !network.isBlocked(from: from, to: to), !network.isBlocked(from: to, to: from),
      node.hasPower
    else {
      // Retransmit the SYN with exponential backoff, starting at one second.
      connection.attempts += 1
      return queue.add(
        .connectAttempt(connection),
        at: now + SimulationPlan.second << min(connection.attempts - 1, 5)
      )
    }
    let isWorkload = from >= plan.nodeCount && connection.externalClient == nil
    guard let process = node.process, !network.isRefused(from: from, to: to),
      !(isWorkload && node.hasTemporaryDisk), process.withServer({ !$0.context.node.isStopping })
    else {
      return notifyClosed(connection, to: from)
    }
    connection.acceptor = SimulatedConnection.End(host: to, generation: process.generation)
    post(.accepted(connection), to: node)
    if from < plan.nodeCount {
      post(.connected(connection), to: nodes[from])
    } else {
      driver(for: connection).didConnect(connection)
    }
  }

  /// Closes one end of a connection, sending EOF after any buffered data.
  func close(_ connection: SimulatedConnection, at host: Int) {
    guard connection.end(at: host)?.isOpen == true else { return }
    connection.close(at: host)
    let flow = connection.outgoing(at: host)
    flow.isWriteClosed = true
    if connection.acceptor != nil { transmit(flow, of: connection) }
  }

  /// Resets a connection, discarding in-flight data and notifying both ends.
  func reset(_ connection: SimulatedConnection) {
    for flow in [connection.upstream, connection.downstream] {
      flow.clear()
      notifyClosed(connection, to: flow.to)
    }
  }

  /// Schedules a close notification, which is dropped if `host` has already closed its end.
  private func notifyClosed(_ connection: SimulatedConnection, to host: Int) {
    queue.add(.closed(connection, at: host), at: now + network.draw(50_000...3_000_000))
  }

  func handleClosed(_ connection: SimulatedConnection, at host: Int) {
    guard let end = connection.end(at: host), end.isOpen else { return }
    if host >= plan.nodeCount { return driver(for: connection).connectionDidClose(connection) }
    guard nodes[host].process?.generation == end.generation else { return }
    post(.closed(connection), to: nodes[host])
  }

  // MARK: Writing

  /// Writes complete frames from `offset` until the send buffer is full, and returns the number of
  /// bytes written.
  ///
  /// `makeChunks` annotates each frame. Injected bugs use it to drop, duplicate, or modify frames.
  func write(
    _ bytes: [UInt8],
    from offset: Int,
    on connection: SimulatedConnection,
    at host: Int,
    makeChunks: (FrameHeader, ArraySlice<UInt8>) -> [Flow.Chunk]
  ) -> Int {
    let flow = connection.outgoing(at: host)
    var bytesWritten = 0
    var input = bytes.span.extracting(offset...)
    while !input.isEmpty {
      guard flow.isUnbounded || flow.pendingByteCount < plan.sendBufferSize else {
        flow.isFull = true
        break
      }
      let start = offset + bytesWritten
      if !flow.hasSentHandshake {
        let length = host == connection.initiator.host ? Hello.byteCount : HelloReply.byteCount
        flow.hasSentHandshake = true
        var handshake = Array(bytes[start..<start + length])
        if plan.bug == .lifecycle(.identityIgnored) {
          handshake = RequestForgery.anonymousHandshake(handshake, in: clusterID)
        }
        flow.write(Flow.Chunk(bytes: handshake))
        bytesWritten += length
      } else {
        guard let header = try? FrameHeader.next(in: &input, bodyLimit: FrameHeader.bodyLimit)
        else {
          reportViolation(
            "malformed frame",
            "host \(flow.from) sent an incomplete or invalid frame to host \(flow.to)"
          )
          break
        }
        let end = start + FrameHeader.byteCount + header.bodyByteCount
        let body = bytes[end - header.bodyByteCount..<end]
        for chunk in makeChunks(header, body) { send(chunk, on: connection, flow) }
        bytesWritten += end - start
      }
      input = bytes.span.extracting((offset + bytesWritten)...)
    }
    transmit(flow, of: connection)
    return bytesWritten
  }

  /// Writes as many unframed bytes as fit in the send buffer, and returns their count.
  func write(
    text bytes: ArraySlice<UInt8>,
    on connection: SimulatedConnection,
    at host: Int
  ) -> Int {
    let flow = connection.outgoing(at: host)
    let capacity = flow.isUnbounded ? .max : max(0, plan.sendBufferSize - flow.pendingByteCount)
    let acceptedBytes = bytes.prefix(capacity)
    if acceptedBytes.count < bytes.count { flow.isFull = true }
    if !acceptedBytes.isEmpty { flow.write(Flow.Chunk(bytes: Array(acceptedBytes))) }
    transmit(flow, of: connection)
    return acceptedBytes.count
  }

  /// Sends a chunk over a connection.
  ///
  /// If the plan uses datagrams, Raft messages are sent as datagrams. All other chunks are sent in
  /// stream order.
  ///
  /// Datagrams expose Raft to loss, duplication, and reordering that TCP would hide.
  private func send(_ chunk: Flow.Chunk, on connection: SimulatedConnection, _ flow: Flow) {
    var chunk = chunk
    guard plan.usesDatagrams, case .message(let message) = chunk.annotation else {
      return flow.write(chunk)
    }
    let delivery = network.send(from: flow.from, to: flow.to, at: now)
    recordCoverage(message)
    if delivery.arrivalTimes.count > 1 { hit(.packetDuplicated) }
    if delivery.isCorrupted {
      network.flipBit(in: &chunk.bytes)
      chunk.annotation = nil
    }
    for time in delivery.arrivalTimes { queue.add(.packet(connection, flow, chunk), at: time) }
  }

  /// Delivers a datagram unless the link is blocked or the recipient is down.
  ///
  /// A delayed datagram may arrive on a connection that was opened after it was sent, unless that
  /// would bypass the handshake's comparison of identities.
  func deliverDatagram(_ chunk: Flow.Chunk, on connection: SimulatedConnection, _ flow: Flow) {
    guard !network.isBlocked(from: flow.from, to: flow.to), let process = nodes[flow.to].process
    else {
      return
    }
    var target = connection
    var targetFlow = flow
    if process.connections[connection.end(at: flow.to)?.token ?? .max] !== connection {
      let newestConnection = process.connections.values.filter {
        $0.upstream.from == flow.from && $0.upstream.to == flow.to && $0.upstream.hasSentHandshake
      }.max { $0.id < $1.id }
      let identities = [flow.senderIdentity, nodes[flow.from].identity, nodes[flow.to].identity]
      guard let newestConnection, Set(identities).subtracting([.zero]).count <= 1 else { return }
      hit(.packetFromBeforeRestart)
      target = newestConnection
      targetFlow = newestConnection.upstream
    }
    targetFlow.deliver(chunk)
    post(.readable(target), to: nodes[flow.to])
  }

  // MARK: Transmission

  /// Schedules delivery of a flow's buffered data, unless a transmission is already in flight.
  private func transmit(_ flow: Flow, of connection: SimulatedConnection) {
    guard !flow.isTransmitting,
      !flow.pendingChunks.isEmpty || flow.isWriteClosed && !flow.hasReceivedEOF
    else {
      return
    }
    flow.isTransmitting = true
    let byteCount = min(flow.pendingByteCount, network.maxDeliveryByteCount(of: flow))
    let delay = network.streamDelay(from: flow.from, to: flow.to, byteCount: byteCount)
    // A delivery ends before a later chunk that doesn't fit, so reserve only what it will carry.
    let carriedByteCount = min(flow.leadingChunks(upTo: byteCount).byteCount, byteCount)
    let wait = network.reserveUplink(of: flow.from, byteCount: carriedByteCount, at: now)
    flow.scheduledByteCount = wait == nil ? nil : carriedByteCount
    queue.add(.flow(connection, flow), at: now + (wait ?? 0) + delay)
  }

  /// Delivers a flow's next bytes if the receiver is reachable.
  ///
  /// If the sender gets no acknowledgment, this method schedules a retransmission.
  func finishTransmission(_ flow: Flow, of connection: SimulatedConnection) {
    flow.isTransmitting = false
    let isReachable = !network.isBlocked(from: flow.from, to: flow.to) && hasPower(flow.to)
    let isAcknowledged = isReachable && !network.isBlocked(from: flow.to, to: flow.from)
    if isReachable { deliver(flow, of: connection) }
    guard !isAcknowledged else {
      flow.timeout = Flow.initialTimeout
      return transmit(flow, of: connection)
    }
    guard !flow.pendingChunks.isEmpty || flow.isWriteClosed && !flow.hasReceivedEOF else { return }
    flow.isTransmitting = true
    queue.add(.flow(connection, flow), at: now + flow.timeout)
    flow.timeout = min(flow.timeout * 2, Flow.maxTimeout)
  }

  private func hasPower(_ host: Int) -> Bool {
    host >= plan.nodeCount || nodes[host].hasPower
  }

  private func deliver(_ flow: Flow, of connection: SimulatedConnection) {
    guard let end = connection.end(at: flow.to), isEndpointOpen(end) else {
      // The receiving socket no longer exists, so the sender gets a reset.
      flow.clear()
      return notifyClosed(connection, to: flow.from)
    }
    if network.isSaturated(from: flow.from, to: flow.to),
      case .message(let message)? = flow.pendingChunks.first?.annotation, message.carriesData
    {
      nodes[flow.to].lastSlowTransferTime = now
    }
    let byteLimit = flow.scheduledByteCount ?? network.maxDeliveryByteCount(of: flow)
    // A datagram must not arrive in the middle of a frame.
    if !plan.usesDatagrams { flow.splitFirstChunk(at: byteLimit) }
    for var chunk in flow.takeChunks(upTo: byteLimit) {
      // Don't corrupt HTTP, which has no checksum to detect errors that TCP misses.
      if !connection.usesTextProtocol, !chunk.isPartial, network.shouldCorruptChunk() {
        network.flipBit(in: &chunk.bytes)
        chunk.annotation = nil
        // A corrupted length can leave the receiver waiting for bytes that never arrive, so reset
        // the connection eventually.
        queue.add(.reset(connection), at: now + network.draw(10_000_000...2_000_000_000))
      }
      flow.deliver(chunk)
    }
    if flow.pendingChunks.isEmpty, flow.isWriteClosed { flow.hasReceivedEOF = true }
    notifyReader(connection, flow)
    if flow.isFull, flow.pendingByteCount < plan.sendBufferSize / 2 {
      flow.isFull = false
      notifyWriter(connection, flow)
    }
  }

  /// Returns whether the process that owns `end` is still running and hasn't closed it.
  private func isEndpointOpen(_ end: SimulatedConnection.End) -> Bool {
    guard end.isOpen else { return false }
    if end.host < plan.nodeCount { return nodes[end.host].process?.generation == end.generation }
    let client = end.host - plan.nodeCount
    return client >= clients.count || UInt64(clients[client].generation) == end.generation
  }

  private func notifyReader(_ connection: SimulatedConnection, _ flow: Flow) {
    if flow.to >= plan.nodeCount {
      return driver(for: connection).receive(on: connection)
    }
    post(.readable(connection), to: nodes[flow.to])
  }

  private func notifyWriter(_ connection: SimulatedConnection, _ flow: Flow) {
    guard flow.from < plan.nodeCount else { return }
    post(.writable(connection), to: nodes[flow.from])
  }
}

extension Message {
  /// Whether the message has entries or a part of a snapshot.
  fileprivate var carriesData: Bool {
    switch body {
    case .append(let request): !request.entries.isEmpty
    case .snapshotChunk: true
    default: false
    }
  }
}
