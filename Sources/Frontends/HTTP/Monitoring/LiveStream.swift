import RoostBase
import RoostCodec
import RoostReports
import RoostWire

/// The handler for `/v1/live`, which streams cluster status until the client disconnects.
///
/// The first event has the type `history` and contains each node's samples from the last minute.
/// This lets a dashboard show a failure that happened just before it was opened.
///
/// Slow clients skip updates instead of accumulating a backlog.
struct LiveStream: HTTPExchange {
  /// The number of unsent bytes at which updates are skipped.
  private static let backlogLimit = 64 << 10
  /// The time to wait for a status reply before resending the request.
  private static let replyTimeout = Duration.seconds(2)

  private var hasSentHistory = false
  /// The time the pending status request was sent, or `nil` if none is pending.
  private var requestedAt: Instant?

  mutating func begin(_ scope: inout HTTPScope) { requestStatus(&scope) }

  private mutating func requestStatus(_ scope: inout HTTPScope) {
    let now = scope.context.now
    // Align to the update interval so that all dashboards share one status reply.
    let period = scope.configuration.liveUpdateInterval.wholeNanoseconds
    scope.timerDeadline = Instant(nanoseconds: (now.nanoseconds / period + 1) * period)
    if let requestedAt, now < requestedAt.advanced(by: Self.replyTimeout) { return }
    guard scope.outbox.pendingByteCount < Self.backlogLimit, scope.unsentBody.isEmpty else {
      return
    }
    requestedAt = now
    scope.submit(.clusterStatus)
  }

  mutating func handleTimer(_ scope: inout HTTPScope) { requestStatus(&scope) }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ scope: inout HTTPScope
  ) throws(HTTPError) {
    requestedAt = nil
    if scope.responseState == .waiting {
      _ = try ClusterStatus(statusReply: reply)
      scope.beginEventStream()
    }
    let update = try LiveUpdate(of: reply, in: &scope.context)
    if !hasSentHistory {
      hasSentHistory = true
      let history = Self.history(of: update.cluster)
      scope.send(HTTPBody(prefix: "event: history\ndata: ", history, suffix: "\n\n"))
    }
    scope.send(HTTPBody(update.encodedEvent))
  }

  /// Returns each node's recent samples.
  private static func history(of cluster: ClusterStatus) -> JSON {
    let nodes = cluster.nodes.map { node in
      JSON.members(("id", .number(node.node.rawValue)), ("samples", .array(node.samples.map(json))))
    }
    return .members(("nodes", .array(nodes)))
  }

  private static func json(_ sample: NodeSample) -> JSON {
    func latency(_ microseconds: UInt32) -> JSON? {
      sample.writes == 0 ? nil : .seconds(UInt64(microseconds) * 1000)
    }
    return .members(
      ("ageSeconds", .seconds(UInt64(sample.ageMilliseconds) * 1_000_000)),
      ("leader", .bool(sample.isLeader)),
      ("term", .number(sample.term.rawValue)),
      ("lastIndex", .number(sample.lastIndex.rawValue)),
      ("writeCount", .number(sample.writes)),
      ("readCount", .number(sample.reads)),
      ("errorCount", .number(sample.errors)),
      ("writeP50Seconds", latency(sample.medianMicroseconds)),
      ("writeP99Seconds", latency(sample.p99Microseconds))
    )
  }
}

/// A cluster status event that is encoded once and shared by all live streams.
private struct LiveUpdate: Sendable {
  /// The cache lifetime of an update in nanoseconds, which is shorter than the update interval.
  private static let maxAge: UInt64 = 100_000_000

  let cluster: ClusterStatus
  let encodedEvent: [UInt8]
  private let createdAt: Instant
  private let checksum: CRC32C

  /// Reuses the server's cached update if it matches `reply`, or creates and caches a new one.
  init(
    of reply: borrowing Span<UInt8>,
    in context: inout CodecContext
  ) throws(HTTPError) {
    let checksum = CRC32C(of: reply)
    let previous = context.shared[Self.self]
    let age = previous.map { context.now.nanoseconds(since: $0.createdAt) } ?? .max
    if let previous, previous.checksum == checksum, age < Self.maxAge {
      self = previous
      return
    }
    guard let cluster = try? ClusterStatus(decodingAll: reply) else { throw .unexpectedReply }
    self.cluster = cluster
    self.checksum = checksum
    createdAt = context.now
    encodedEvent = Array("data: ".utf8) + Diagnosis(cluster).json.encoded() + Array("\n\n".utf8)
    context.shared[Self.self] = self
  }
}
