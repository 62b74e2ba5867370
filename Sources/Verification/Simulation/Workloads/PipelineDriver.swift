import RoostBase
import RoostWire

/// Drives a client that sends many requests without waiting for their replies.
///
/// All such clients send their bursts to the same node at the same time, which exercises its
/// backpressure. A burst uses either the native protocol or Redis's.
final class PipelineDriver: TextClientDriver {
  private enum Burst {
    /// The correlation IDs of the unanswered queries.
    case native(pendingIDs: Set<UInt64>, hasHandshake: Bool)
    /// The remaining replies, in order.
    case redis(pendingReplies: ArraySlice<[UInt8]>)
  }

  private static let burstInterval = 5 * SimulationPlan.second
  /// The pause after the first byte, during which the node can't identify the client.
  private static let greetingDelay = 50 * SimulationPlan.millisecond
  private static let responseTimeout = 3 * SimulationPlan.second
  private static let queryCount: UInt64 = 1500
  private static let commandCount = 400

  unowned let cluster: SimulatedCluster
  let client: SimulatedHTTPClient
  private var burst: Burst?
  private var unsentBytes: ArraySlice<UInt8> = []
  /// The longest pause between two pieces of the current burst, in nanoseconds.
  private var maxPause: UInt64 = 1

  init(_ client: SimulatedHTTPClient, cluster: SimulatedCluster) {
    self.client = client
    self.cluster = cluster
  }

  var isBusy: Bool { burst != nil }

  func begin() {
    if isBusy { return sendPiece() }
    guard cluster.isWorkloadRunning, !cluster.faults.isHealed else { return }
    let (round, offset) = cluster.now.quotientAndRemainder(dividingBy: Self.burstInterval)
    guard offset == 0 else { return schedule(.begin, after: Self.burstInterval - offset) }
    client.node = Int(round) % cluster.plan.nodeCount
    let bytes = client.random.chance(1, in: 2) ? beginNativeBurst() : beginRedisBurst()
    send([bytes[0]])
    unsentBytes = bytes.dropFirst()
    maxPause = 100_000 << client.random.below(8)
    schedule(.begin, after: Self.greetingDelay)
    schedule(.timeout, after: Self.responseTimeout)
  }

  private func sendPiece() {
    guard client.isConnected, let connection = client.connection else {
      return failConnection("not connected")
    }
    // Later pieces arrive while the node is already behind.
    let host = connection.initiator.host
    unsentBytes.removeFirst(cluster.write(text: unsentBytes.prefix(4096), on: connection, at: host))
    if !unsentBytes.isEmpty { schedule(.begin, after: client.random.below(maxPause)) }
  }

  /// Returns short queries with long replies, which fill the node's output buffer.
  private func beginNativeBurst() -> [UInt8] {
    var range = RangeQuery(KeyRange(prefix: []))
    range.byteLimit = 2000
    let body = [ReadLevel.serializable.rawValue] + Query.range(range).encoded()
    var bytes = Hello(role: .client, cluster: .zero).encoded()
    for id in 1...Self.queryCount { bytes.appendFrame(.query, correlationID: id) { $0 += body } }
    burst = .native(pendingIDs: Set(1...Self.queryCount), hasHandshake: false)
    return bytes
  }

  /// Returns commands among which some wait for a read, so that input arrives in the meantime.
  private func beginRedisBurst() -> [UInt8] {
    let exchanges = (1...Self.commandCount).map { index in
      guard !index.isMultiple(of: 20) else { return (["GET", "missing"], "$-1\r\n") }
      let text = "\(index)" + String(repeating: ".", count: 300)
      return (["ECHO", text], "$\(text.utf8.count)\r\n\(text)\r\n")
    }
    burst = .redis(pendingReplies: exchanges.map { Array($0.1.utf8) }[...])
    return exchanges.flatMap { RedisClientDriver.encode($0.0) }
  }

  func processInput() {
    var input = client.receiveBuffer[...]
    switch burst.take() {
    case .native(let ids, let hasHandshake)?:
      burst = consumeFrames(&input, answering: ids, hasHandshake: hasHandshake)
    case .redis(let replies)?: burst = consume(&input, expecting: replies)
    case nil: return
    }
    client.receiveBuffer = Array(input)
    guard burst == nil else { return }
    disconnect()
    scheduleNextOperation()
  }

  /// Checks that no query is answered twice, and returns what remains of the burst.
  private func consumeFrames(
    _ input: inout ArraySlice<UInt8>,
    answering ids: consuming Set<UInt64>,
    hasHandshake: Bool
  ) -> Burst? {
    if !hasHandshake {
      guard input.count >= HelloReply.byteCount else {
        return .native(pendingIDs: ids, hasHandshake: false)
      }
      input.removeFirst(HelloReply.byteCount)
    }
    while let count = FrameHeader.totalByteCount(of: input.span), count <= input.count {
      let frame = input.prefix(count)
      input.removeFirst(count)
      var span = frame.span
      guard let header = try? FrameHeader.next(in: &span, bodyLimit: FrameHeader.bodyLimit) else {
        return fail("an invalid frame")
      }
      if header.kind == .reply, ids.remove(header.correlationID) == nil {
        return fail("an unexpected reply to query \(header.correlationID)")
      }
    }
    guard ids.isEmpty else { return .native(pendingIDs: ids, hasHandshake: true) }
    cluster.hit(.pipelineCompleted)
    return nil
  }

  /// Checks the order of the replies, and returns what remains of the burst.
  private func consume(
    _ input: inout ArraySlice<UInt8>,
    expecting replies: consuming ArraySlice<[UInt8]>
  ) -> Burst? {
    while let reply = replies.first {
      // A read fails without a quorum.
      if input.first == UInt8(ascii: "-") { return nil }
      guard input.count >= reply.count else { return .redis(pendingReplies: replies) }
      guard input.starts(with: reply) else { return fail("Redis replies out of order") }
      input.removeFirst(replies.removeFirst().count)
    }
    cluster.hit(.pipelineCompleted)
    return nil
  }

  private func fail(_ problem: String) -> Burst? {
    report("pipeline", "received \(problem)")
    return nil
  }

  /// Returns `request` unchanged, because plans with users have no such clients.
  func authenticated(_ request: [UInt8]) -> [UInt8] { request }

  func didDisconnect() {
    if burst.take() != nil { scheduleNextOperation() }
  }
}
