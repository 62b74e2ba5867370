import RoostBase
import RoostRaft
import RoostWire

/// A simulated TCP connection, with bounded send buffers and retransmission backoff.
///
/// When a process is killed, its connections close and the peers are notified. When a host loses
/// power, a peer isn't notified until it sends data to the restarted host and gets a reset.
final class SimulatedConnection {
  /// One endpoint of a connection.
  struct End {
    /// The host index, where nodes come before clients.
    let host: Int
    /// The generation of the owning process, which increases on each restart.
    let generation: UInt64
    /// The owning process's identifier for the connection.
    var token: UInt64 = 0
    /// Whether the owning process still has the socket open.
    var isOpen = true
  }

  let id: UInt64
  var initiator: End
  var acceptor: End?
  /// The flow from the initiator to the acceptor.
  let upstream: Flow
  let downstream: Flow
  /// The number of failed connection attempts.
  var attempts: UInt64 = 0

  /// The client that opened the connection, if it runs outside the simulation.
  var externalClient: (any ExternalClient)?

  // Checker state for client connections.

  /// The correlation IDs of the requests that await a response.
  var pendingResponses: Set<UInt64> = []
  var reads = ReadChecker()
  var hasWatches = false
  /// Whether the connection carries HTTP, Redis, or etcd traffic instead of native frames.
  var usesTextProtocol = false

  init(_ id: UInt64, from initiator: End, to host: Int) {
    self.id = id
    self.initiator = initiator
    upstream = Flow(from: initiator.host, to: host)
    downstream = Flow(from: host, to: initiator.host)
  }

  /// Returns the flow that `host` writes to.
  func outgoing(at host: Int) -> Flow { host == initiator.host ? upstream : downstream }
  /// Returns the flow that `host` reads from.
  func incoming(at host: Int) -> Flow { host == initiator.host ? downstream : upstream }

  func end(at host: Int) -> End? { host == initiator.host ? initiator : acceptor }

  func close(at host: Int) {
    if host == initiator.host { initiator.isOpen = false } else { acceptor?.isOpen = false }
  }
}

/// One direction of a connection.
///
/// Native traffic is written one frame per chunk so that checkers can inspect it. The receiver
/// reads the bytes in order, but they may be coalesced or split at any offset.
final class Flow {
  /// The decoded contents of a chunk, for checkers and traces.
  enum Annotation {
    case message(Message)
    /// A client request, with the details needed to check its response for staleness.
    case request(correlationID: UInt64, kind: FrameKind, isConfirmedRead: Bool)
  }

  struct Chunk {
    var bytes: [UInt8]
    var annotation: Annotation?
    /// Whether the rest of the frame follows in another chunk.
    var isPartial = false
  }

  /// The initial retransmission timeout, in nanoseconds.
  ///
  /// The timeout doubles after each attempt.
  static let initialTimeout: UInt64 = 200_000_000
  static let maxTimeout: UInt64 = 120_000_000_000

  let from: Int
  let to: Int
  /// The chunks that have been written but not yet delivered.
  private(set) var pendingChunks: [Chunk] = []
  private(set) var pendingByteCount = 0
  var isTransmitting = false
  /// The size of the next delivery if it has waited for a limited uplink, or `nil` otherwise.
  var scheduledByteCount: Int?
  var timeout = Flow.initialTimeout
  /// The bytes that have been delivered but not yet read.
  private var receiveBuffer: [UInt8] = []
  /// The annotations of unread chunks, each with its end offset in `receiveBuffer`.
  private var annotations: [(end: Int, annotation: Annotation)] = []
  /// Whether the sender has closed its end, so that EOF follows the last chunk.
  var isWriteClosed = false
  var hasReceivedEOF = false
  /// Whether the sender has filled the buffer and is waiting for a writable event.
  var isFull = false
  /// Whether the flow has carried forwarded client requests.
  var hasForwardedRequests = false
  /// Whether the send buffer has unlimited capacity.
  var isUnbounded = false
  /// Whether the handshake, which precedes all frames, has been written.
  var hasSentHandshake = false
  /// The identity of the node that has sent Raft messages on the flow, or 0 if there is none.
  var senderIdentity = ClusterIdentity.zero

  init(from: Int, to: Int) {
    self.from = from
    self.to = to
  }

  /// Queues a chunk, unless the flow has been reset, which the sender may not have noticed yet.
  func write(_ chunk: Chunk) {
    guard !hasReceivedEOF else { return }
    pendingChunks.append(chunk)
    pendingByteCount += chunk.bytes.count
  }

  /// Splits the first pending chunk if it is larger than `byteLimit`.
  func splitFirstChunk(at byteLimit: Int) {
    guard let bytes = pendingChunks.first?.bytes, bytes.count > byteLimit else { return }
    pendingChunks[0].bytes = Array(bytes[byteLimit...])
    pendingChunks.insert(Chunk(bytes: Array(bytes[..<byteLimit]), isPartial: true), at: 0)
  }

  /// Returns the number and size of the chunks that fit in `byteLimit`, which include the first.
  func leadingChunks(upTo byteLimit: Int) -> (count: Int, byteCount: Int) {
    var count = 0
    var byteCount = 0
    while count < pendingChunks.count,
      count == 0 || byteCount + pendingChunks[count].bytes.count <= byteLimit
    {
      byteCount += pendingChunks[count].bytes.count
      count += 1
    }
    return (count, byteCount)
  }

  /// Removes and returns as many chunks as fit in `byteLimit`, but at least one if any are pending.
  func takeChunks(upTo byteLimit: Int) -> [Chunk] {
    let (count, byteCount) = leadingChunks(upTo: byteLimit)
    let chunks = Array(pendingChunks.prefix(count))
    pendingChunks.removeFirst(count)
    pendingByteCount -= byteCount
    return chunks
  }

  func deliver(_ chunk: Chunk) {
    receiveBuffer += chunk.bytes
    if let annotation = chunk.annotation { annotations.append((receiveBuffer.count, annotation)) }
  }

  var readableByteCount: Int { receiveBuffer.count }

  /// Reads up to `byteCount` bytes, and returns them with the annotations of fully read chunks.
  func read(_ byteCount: Int) -> (bytes: [UInt8], annotations: [Annotation]) {
    var bytes: [UInt8] = []
    if byteCount >= receiveBuffer.count {
      swap(&bytes, &receiveBuffer)
    } else {
      bytes = Array(receiveBuffer.prefix(byteCount))
      receiveBuffer.removeFirst(byteCount)
    }
    guard !annotations.isEmpty else { return (bytes, []) }
    let complete = annotations.prefix { $0.end <= bytes.count }
    annotations.removeFirst(complete.count)
    for index in annotations.indices { annotations[index].end -= bytes.count }
    return (bytes, complete.map(\.annotation))
  }

  /// Discards undelivered data and signals EOF to the receiver.
  func clear() {
    pendingChunks = []
    pendingByteCount = 0
    isWriteClosed = true
    hasReceivedEOF = true
  }
}
