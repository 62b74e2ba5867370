import RoostBase
import RoostCodec
import RoostReports
import RoostWire

/// `/v1/live`: how the cluster is, told again and again until the client leaves.
///
/// The first message, of the type `past`, has what each node did in the last minute, so that a page which is opened after a
/// fault still shows it.
///
/// A client that reads slowly misses some; none waits for it.
struct LiveStream: HTTPExchange {
  /// How many bytes may wait for a client before it is told less often.
  private static let backlogLimit = 64 << 10
  /// After which time an unanswered question is asked again.
  private static let replyTimeout = Duration.seconds(2)

  private var hasSentHistory = false
  /// When the question was asked that has no reply yet.
  private var requestedAt: Instant?

  mutating func begin(_ turn: inout HTTPTurn) { requestStatus(&turn) }

  private mutating func requestStatus(_ turn: inout HTTPTurn) {
    let now = turn.context.now
    // All pages ask at the same moments, so that they share one answer.
    let period = turn.settings.liveUpdateInterval.wholeNanoseconds
    turn.wakeAt = Instant(nanoseconds: (now.nanoseconds / period + 1) * period)
    if let requestedAt, now < requestedAt.advanced(by: Self.replyTimeout) { return }
    guard turn.outbox.pendingByteCount < Self.backlogLimit else { return }
    requestedAt = now
    turn.submit(.clusterStatus)
  }

  mutating func wake(_ turn: inout HTTPTurn) { requestStatus(&turn) }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ turn: inout HTTPTurn
  ) throws(HTTPError) {
    requestedAt = nil
    if turn.progress == .waiting {
      _ = try ClusterStatus(orErrorIn: reply)
      turn.beginEvents()
    }
    let line = try LiveUpdate(of: reply, in: &turn.context)
    if !hasSentHistory {
      hasSentHistory = true
      turn.send { output in
        output += "event: past\ndata: ".utf8
        Self.history(of: line.cluster).encode(into: &output)
        output += "\n\n".utf8
      }
    }
    turn.send { $0 += line.text }
  }

  /// For each node its samples: milliseconds ago, whether it led, term, last entry, writes, reads, and the median and 99th
  /// percentile of the time of a write in microseconds.
  private static func history(of cluster: ClusterStatus) -> JSON {
    .list(
      cluster.nodes.map { node in
        .members(
          ("id", .number(node.node.rawValue)),
          (
            "samples",
            .list(
              node.samples.map { sample in
                .list([
                  .number(sample.ageMilliseconds), .number(sample.isLeader ? 1 : 0),
                  .number(sample.term.rawValue), .number(sample.lastIndex.rawValue),
                  .number(sample.writes), .number(sample.reads),
                  .number(sample.medianMicroseconds), .number(sample.p99Microseconds),
                ])
              }
            )
          )
        )
      }
    )
  }
}

/// What pages are told of one look at the cluster: made for the first of them, and the same for all.
private struct LiveUpdate: Sendable {
  /// How long a line is told to further pages, nanoseconds: less than they wait for the next.
  private static let maxAge: UInt64 = 100_000_000
  /// Rates are told of shorter spans alone, nanoseconds.
  private static let maxRateInterval: UInt64 = 1_000_000_000

  let cluster: ClusterStatus
  let text: [UInt8]
  private let at: Instant
  /// The newest entry at which two nodes were seen to hold the same.
  private let agreedAt: LogIndex?
  private let checksum: CRC32C

  /// Finds the line in what the pages of this server share, or makes it.
  init(
    of reply: borrowing Span<UInt8>,
    in context: inout CodecContext
  ) throws(HTTPError) {
    let checksum = CRC32C(of: reply)
    let earlier = context.shared[Self.self]
    let age = earlier.map { context.now.nanoseconds(since: $0.at) } ?? .max
    if let earlier, earlier.checksum == checksum, age < Self.maxAge {
      self = earlier
      return
    }
    guard let cluster = try? ClusterStatus(decodingAll: reply) else { throw .unexpectedReply }
    self.init(cluster, checksum, after: earlier, now: context.now)
    context.shared[Self.self] = self
  }

  private init(
    _ cluster: ClusterStatus,
    _ checksum: CRC32C,
    after earlier: LiveUpdate?,
    now: Instant
  ) {
    var report = ClusterReport(cluster)
    if let earlier, case 1...Self.maxRateInterval = now.nanoseconds(since: earlier.at) {
      let span = now.nanoseconds(since: earlier.at)
      report.rates = ClusterRates(from: earlier.cluster, to: cluster, in: span)
    }
    report.agreedAt = cluster.agreedIndex ?? earlier?.agreedAt
    self.cluster = cluster
    self.checksum = checksum
    at = now
    agreedAt = report.agreedAt
    text = Array("data: ".utf8) + report.json.encoded() + Array("\n\n".utf8)
  }
}
