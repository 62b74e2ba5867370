import RoostBase
import RoostClientCore
import RoostWire

/// Measures the CPU time that the client state machine spends per call.
///
/// The client talks to a mock server, and the measurement is repeated at several concurrency
/// levels.
struct ClientBenchmark {
  private let calls: Int
  private var machine: ClientMachine
  private var effects = ClientEffects()
  private var link = LinkID(0)
  private var time: UInt64 = 1_000_000_000
  private var completedCalls = 0
  private var elapsed: UInt64 = 0
  private let value = [UInt8](repeating: 7, count: 256)

  private init(calls: Int, identity: ClientSettings.Identity) {
    self.calls = calls
    var settings = ClientSettings()
    settings.identity = identity
    machine = ClientMachine(endpoints: ["peer"], settings: settings, random: SplitMix64(seed: 1))
  }

  /// Measures one-shot puts, session puts, and queries.
  static func run() {
    let table = Table(["in flight", "one-shot ns", "session ns", "query ns"])
    for inFlight in [1, 64, 512, 4096] {
      let count = inFlight == 1 ? 100_000 : 400_000
      let cells = [
        cost(inFlight, count, .oneShot, isQuery: false),
        cost(inFlight, count, .session(ttl: .seconds(3600)), isQuery: false),
        cost(inFlight, count, .oneShot, isQuery: true),
      ]
      table.row(["\(inFlight)"] + cells.map { "\($0)" })
    }
  }

  private static func cost(
    _ inFlight: Int,
    _ count: Int,
    _ identity: ClientSettings.Identity,
    isQuery: Bool
  ) -> UInt64 {
    var benchmark = ClientBenchmark(calls: count, identity: identity)
    benchmark.drive(inFlight, isQuery: isQuery)
    return benchmark.elapsed / UInt64(max(benchmark.completedCalls, 1))
  }

  /// Keeps `inFlight` calls outstanding, excluding the mock server's time from the measurement.
  private mutating func drive(_ inFlight: Int, isQuery: Bool) {
    var callsToIssue = inFlight
    // Stop after five seconds of CPU time on slow machines. The cost per call is still valid.
    while completedCalls < calls, elapsed < 5_000_000_000 {
      time += 1_000_000
      let previouslyCompleted = completedCalls
      var stopwatch = Stopwatch()
      for index in 0..<callsToIssue { call(index, isQuery: isQuery) }
      elapsed += stopwatch.nanoseconds
      let (link, replies) = mockResponses()
      stopwatch = Stopwatch()
      if !replies.isEmpty {
        machine.didReceive(replies.span, on: link, now: Instant(nanoseconds: time), into: &effects)
      }
      if machine.nextDeadline <= Instant(nanoseconds: time) {
        machine.tick(now: Instant(nanoseconds: time), into: &effects)
      }
      elapsed += stopwatch.nanoseconds
      completedCalls += effects.results.count
      effects.results.removeAll(keepingCapacity: true)
      callsToIssue = completedCalls - previouslyCompleted
    }
  }

  private mutating func call(_ index: Int, isQuery: Bool) {
    var key = [UInt8](repeating: 107, count: 16)
    key[0] = UInt8(truncatingIfNeeded: index)
    key[1] = UInt8(truncatingIfNeeded: index >> 8)
    let kind: CallKind =
      isQuery
      ? .query(.linearizable, .get(Get(key: key)))
      : .command(.operation(.put(Put(key: key, value: value))))
    let now = Instant(nanoseconds: time)
    _ = machine.call(kind, deadline: now.advanced(by: .seconds(5)), now: now, into: &effects)
  }

  /// Returns the mock server's responses to everything that the client has sent.
  private mutating func mockResponses() -> (LinkID, [UInt8]) {
    let now = Instant(nanoseconds: time)
    var replies: [UInt8] = []
    if let connect = effects.connects.last {
      link = connect.link
      machine.didConnect(link, now: now, into: &effects)
      HelloReply(
        result: .accepted,
        cluster: ClusterID(1),
        node: NodeID(1),
        leader: NodeID(1),
        clusterTime: .zero
      ).encode(into: &replies)
    }
    effects.connects.removeAll()
    for send in effects.sends where send.bytes.count != Hello.byteCount {
      var input = send.bytes.span
      while let header = try? FrameHeader.next(in: &input, bodyLimit: FrameHeader.bodyLimit) {
        let body = input.extracting(first: header.bodyByteCount)
        input = input.extracting(droppingFirst: header.bodyByteCount)
        let reply = Self.reply(header.kind, body)
        replies.appendFrame(.reply, correlationID: header.correlationID) { reply.encode(into: &$0) }
      }
    }
    effects.sends.removeAll(keepingCapacity: true)
    return (link, replies)
  }

  private static func reply(_ kind: FrameKind, _ body: borrowing Span<UInt8>) -> Reply {
    guard kind == .request else { return .value(revision: Revision(1), nil) }
    // The command kind follows the request ID. The ID takes 24 bytes in a session request and 32
    // bytes in a one-shot request.
    let isOneShot = (0..<8).allSatisfy { body[$0] == 0 }
    switch body[isOneShot ? 32 : 24] {
    case 16:
      return .sessionOpened(OpenSessionReply(session: SessionID(9), ttl: 3_600_000, time: .zero))
    case 17: return .done
    default: return .written(WriteReply(revision: Revision(1), version: 1))
    }
  }
}
