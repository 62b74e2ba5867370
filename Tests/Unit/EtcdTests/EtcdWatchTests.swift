import RoostBase
import RoostCodec
import RoostEtcd
import RoostStore
import RoostWire
import TestSupport
import Testing

/// Tests large revisions, progress requests, and per-watch errors, as an ordinary user.
@Suite struct EtcdWatchTests {
  private static let range = field(1, text: "k") + field(2, text: "l")
  private static let withPrevious = range + field(6, integer: 1)
  private static let progress = field(3, [])
  private var client = GRPCClient()

  init() { client.logInAsUser() }

  private mutating func fill(_ count: Int) {
    let value = String(repeating: "v", count: 100_000)
    for index in 0..<count { client.server.put("k\(100 + index)", value) }
  }

  private mutating func watch(_ requests: [UInt8]..., isReading: Bool = true) -> UInt32 {
    let messages = requests.map { field(1, $0) }
    let id = client.start(.watch, messages, endsStream: false, isReading: isReading)
    client.run()
    return id
  }

  private mutating func deleteAll() {
    client.server.run(.operation(.deleteRange(DeleteRange(.all))))
  }

  /// Runs enough turns to deliver a few megabytes of events.
  private mutating func settle() {
    for _ in 0..<20 {
      client.server.advanceTime(.milliseconds(10))
      client.run()
    }
  }

  // Invariants: G7.
  @Test(arguments: [10, 90]) mutating func sendsRevisionInOneMessage(keyCount: Int) {
    fill(keyCount)
    let id = watch(Self.withPrevious)
    deleteAll()
    client.server.put("k", "later")
    settle()
    let responses = client[id].messages.dropFirst()
    #expect(responses.map { $0[11].count } == [keyCount, 1])
    #expect(responses.allSatisfy { $0.integers[7] == nil })
    #expect(client.maxHeldByteCount < 5 << 20)
  }

  @Test mutating func sendsRevisionsThatCommitTogetherSeparately() {
    let id = watch(Self.range, Self.range)
    for key in repeatElement("k", count: 200) + ["other"] { client.server.put(key, "") }
    settle()
    let responses = client[id].messages.dropFirst(2)
    let revisions = (UInt64(2)...201).flatMap { [$0, $0] }
    #expect(responses.map { $0[1][0].integers[3] } == revisions)
    #expect(responses.flatMap { $0[11] }.map { $0[2][0].integers[3] } == revisions)
  }

  @Test(arguments: [(86, [Int](repeating: 1, count: 129)), (88, [88, 44])])
  mutating func combinesEventsOnlyForClientThatIsBehind(putCount: Int, eventCounts: [Int]) {
    let id = watch(Self.range, field(1, text: "kz"), isReading: false)
    fill(1)
    settle()
    for index in 0..<putCount {
      client.server.put(index % 2 == 0 ? "k" : "kz", "\(index)")
      client.server.advanceTime(.milliseconds(10))
      client.run()
    }
    client.resumeReading(id)
    settle()
    #expect(client[id].messages.map { $0[11].count } == [0, 0, 1] + eventCounts)
  }

  @Test mutating func otherResponsesWaitForLargeMessage() {
    fill(45)
    let id = watch(Self.withPrevious, field(1, text: "k"), isReading: false)
    deleteAll()
    settle()
    client.server.put("k", "later")
    // The second request is invalid, so its response needs no native reply.
    for request in [Self.progress, field(1, field(1, text: "l") + field(2, text: "k"))] {
      client.send(request, on: id)
    }
    settle()
    #expect(client[id].data.count == 65_535 && client.server.codec.heldByteCount < 1 << 20)
    client.resumeReading(id)
    settle()
    let eventCounts = client[id].messages.map { $0[11].count }
    #expect(
      eventCounts.prefix(3) == [0, 0, 45] && eventCounts.dropFirst(3).sorted() == [0, 0, 1, 1]
    )
  }

  @Test mutating func compactionDuringLargeMessageFailsStreamWithRetryableStatus() {
    fill(45)
    let id = watch(Self.withPrevious, isReading: false)
    deleteAll()
    settle()
    client.server.run(.compact(client.server.state.revision))
    client.resumeReading(id)
    #expect(client[id].status == "14" && client[id].messages.count == 1)
  }

  @Test mutating func lastFragmentIsSentEvenIfEmpty() {
    fill(3)
    // The fragment ends after the third key, and the revision's last change doesn't match.
    client.server.put("z", "")
    let id = watch(Self.withPrevious + field(8, integer: 1))
    deleteAll()
    settle()
    let responses = client[id].messages.dropFirst()
    #expect(responses.map { $0[11].count } == [3, 0])
    #expect(responses.map { $0.integers[7] } == [1, nil])
  }

  @Test mutating func filteredRevisionSendsNoFragments() {
    fill(7)
    let noDeletions = field(5, integer: 1)
    let id = watch(Self.withPrevious + noDeletions + field(8, integer: 1))
    deleteAll()
    settle()
    #expect(client[id].messages.count == 1)
  }

  @Test mutating func progressRequestWaitsForWatchThatIsBehind() throws {
    fill(20)
    let id = watch(Self.range + field(3, integer: 1))
    client.send(Self.progress, on: id)
    settle()
    settle()
    let responses = client[id].messages
    #expect(client[id].status == nil && responses.flatMap { $0[11] }.count == 20)
    let last = try #require(responses.last)
    #expect(last.integers[2] == .max && last[1].first?.integers[3] == 21)
  }

  @Test mutating func progressRequestWaitsForWatchFromFutureRevision() {
    let id = watch(Self.range + field(3, integer: 3))
    client.send(Self.progress, on: id)
    settle()
    #expect(client[id].messages.count == 1)
    client.server.put("other", "value")
    settle()
    #expect(client[id].messages.dropFirst().map { $0[1].first?.integers[3] } == [2])
  }

  @Test mutating func chargesConnectionForWatchesUntilTheyEnd() {
    let key = field(1, [UInt8](repeating: 107, count: 8000))
    let id = watch(key, key, key)
    let byteCount = client.server.codec.retainedByteCount
    for watch in 0..<3 { client.send(field(2, field(1, integer: watch)), on: id) }
    settle()
    #expect(byteCount - client.server.codec.retainedByteCount > 45_000)
  }

  @Test mutating func rejectsWatchInsteadOfGrowingTableBeyondShare() {
    client.server.freeStateByteCount = 8000
    let id = watch(Self.range)
    for _ in 0..<99 { client.send(field(1, Self.range), on: id) }
    settle()
    let acceptedCount = client[id].messages.count { $0.bytes[6] == nil }
    #expect(client[id].messages.count == 100 && (20..<60).contains(acceptedCount))
  }

  @Test mutating func rejectedWatchLeavesStreamOpen() {
    client.server.maxWatches = 20
    let id = watch(
      Self.range,
      field(1, text: "secret"),
      field(1, [UInt8](repeating: 107, count: 9000))
    )
    for _ in 0..<20 { client.send(field(1, field(1, text: "k1")), on: id) }
    client.server.put("k", "v")
    settle()
    let responses = client[id].messages
    let reasons = Set(
      responses.flatMap { $0.bytes[6] ?? [] }.map { String(decoding: $0, as: UTF8.self) }
    )
    #expect(
      reasons == [
        "rpc error: code = PermissionDenied desc = etcdserver: permission denied",
        "etcdserver: request is too large",
        "roost: too many watches for this connection, user, or node",
      ]
    )
    #expect(client[id].status == nil && responses.last?[11].count == 1)
  }

  @Test mutating func deniedWatchDoesNotUseUpID() {
    let id = watch(Self.range, field(1, text: "secret"))
    settle()
    client.send(field(1, Self.range), on: id)
    settle()
    #expect(client[id].messages.map { $0.integers[2] ?? 0 } == [0, .max, 1])
  }

  @Test mutating func restrictedUserWatchesHistoryOnLaggingNode() {
    _ = client.call(.put, field(1, text: "k"))
    client.server.isLagging = true
    let id = watch(Self.range + field(3, integer: 2))
    settle()
    #expect(client[id].messages.map { $0[11].count } == [0, 1])
  }
}
