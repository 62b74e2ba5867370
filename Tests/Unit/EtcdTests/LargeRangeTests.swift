import RoostBase
import RoostCodec
import RoostEtcd
import RoostStore
import RoostWire
import TestSupport
import Testing

/// Tests responses that span many pages, as an ordinary user.
@Suite struct LargeRangeTests {
  private static let range = field(1, text: "k") + field(2, text: "l")
  private static let keysByDescendingValue =
    field(5, integer: 2) + field(6, integer: 4) + field(8, integer: 1)
  private var client = GRPCClient()

  init() { client.logInAsUser() }

  /// Writes keys in descending order and returns them in ascending order.
  private mutating func fill(_ count: Int, valueByteCount: Int) -> [String] {
    let keys = (0..<count).map { "k\(1000 + $0)" }
    for key in keys.reversed() {
      client.server.put(key, key + String(repeating: "v", count: valueByteCount - 5))
    }
    return keys
  }

  @Test mutating func streamsRangeAtPinnedRevisionInBoundedMemory() throws {
    let keys = fill(40, valueByteCount: 100_000)
    let id = client.start(.range, [Self.range], isReading: false)
    client.run()
    #expect(client[id].data.count == 65_535)
    client.server.put("k1039", "changed")
    client.server.put("k2000", "new")
    client.resumeReading(id)
    let response = try #require(client[id].messages.first)
    #expect(client[id].status == "0" && response.keys() == keys && response.integers[4] == 40)
    #expect(response[2].allSatisfy { $0.bytes[5]?.first?.count == 100_000 })
    #expect(client.maxHeldByteCount < 600_000 && client.server.maxWorkPerCall < 2 << 20)
  }

  /// Regression test: Kubernetes stops reading at its limit, and the header came after that.
  ///
  /// The options are `keys_only`, `count_only`, ascending order, a past revision, an empty range,
  /// and an inverted one.
  @Test(
    .slow,
    arguments: [[], [64, 1], [72, 1], [40, 1], [32, 8], [18, 2, 107, 48], [18, 1, 107]] as [[UInt8]]
  )
  mutating func rangeStreamEndsWithLastEntries(options: [UInt8]) throws {
    let keys = fill(8, valueByteCount: 100_000)
    // A page can end before a deleted key, and then the next one is empty.
    for key in keys.suffix(2) { _ = client.call(.deleteRange, field(1, text: key)) }
    for limit in 0...7 {
      let request = Self.range + options + field(3, integer: limit)
      let expected = try #require(client.call(.range, request).messages.first)
      let id = client.start(.rangeStream, [request], isReading: false)
      client.run()
      client.server.put(keys[5], String(repeating: "\(limit)", count: 100_000))
      client.resumeReading(id)
      let pages = client[id].messages.flatMap { $0[1] }
      #expect(client[id].status == "0" && client.maxHeldByteCount < 600_000)
      #expect(pages.count == 1 || pages.allSatisfy { (1...3).contains($0[2].count) })
      #expect(pages.flatMap { $0.bytes[2] ?? [] } == expected.bytes[2] ?? [])
      #expect(pages.dropLast().allSatisfy { $0.bytes[1] == nil && $0.integers.isEmpty })
      #expect(pages.last?.bytes[1] == expected.bytes[1])
      #expect(pages.last?.integers == expected.integers)
    }
    #expect(client.call(.rangeStream, field(1, text: "secret")).status == "7")
  }

  /// The options are `keys_only`, a limit, a sort by value, a past revision, and a future one.
  @Test(arguments: [[], [64, 1], [24, 1], [48, 4], [32, 2], [32, 9]] as [[UInt8]])
  mutating func getMatchesFilteredReadOfSameKey(options: [UInt8]) {
    _ = fill(2, valueByteCount: 200)
    for key in ["k1000", "k1001", "k1002", "secret"] {
      let get = client.call(.range, field(1, text: key) + options)
      // Every key passes this filter, but it takes the request through a range reader.
      let filtered = client.call(.range, field(1, text: key) + options + field(10, integer: 1))
      #expect(get.data == filtered.data && get.trailers == filtered.trailers)
    }
  }

  @Test mutating func countsPastRevisionAfterManyCreations() {
    _ = fill(3, valueByteCount: 5)
    let puts = (0..<9000).map { Operation.put(Put(key: Array("kk\($0)".utf8), value: [])) }
    client.server.run(.operation(.transaction(TransactionOperation(then: puts))))
    let request = Self.range + field(4, integer: 4) + field(9, integer: 1)
    #expect(client.call(.range, request).messages.first?.integers[4] == 3)
    let stream = client.call(.rangeStream, Self.range + field(4, integer: 4))
    #expect(stream.messages.map { $0[1].first?.integers } == [[4: 3]])
  }

  @Test mutating func concurrentListsSucceedWhileOneIsBlocked() {
    let keys = fill(8, valueByteCount: 100_000)
    let blocked = client.start(.range, [Self.range], isReading: false)
    let lists = (0..<16).map { _ in client.start(.range, [Self.range]) }
    client.run()
    #expect(lists.allSatisfy { client[$0].messages.first?.keys() == keys })
    #expect(client[blocked].status == nil)
  }

  @Test mutating func unreadValuesWaitInsteadOfAccumulating() {
    client.server.put("k", String(repeating: "v", count: 1 << 20))
    let gets = (0..<24).map { _ in client.start(.range, [field(1, text: "k")], isReading: false) }
    client.run()
    #expect(client.maxHeldByteCount < 10 << 20)
    for id in gets { client.resumeReading(id) }
    #expect(gets.allSatisfy { client[$0].status == "0" })
    #expect(client.server.codec.heldByteCount == 0)
  }

  @Test(.slow, arguments: [0, 3]) mutating func sortsRangeWithLargeValues(limit: Int) throws {
    let keys = fill(60, valueByteCount: 100_000)
    let request = Self.range + field(3, integer: limit) + field(6, integer: 3)
    let response = try #require(client.call(.range, request).messages.first)
    #expect(response.keys() == Array(keys.reversed().prefix(limit == 0 ? 60 : limit)))
    #expect(response[2].allSatisfy { $0.bytes[5]?.first?.prefix(5) == $0.bytes[1]?.first?[...] })
    #expect(response.integers[4] == 60 && response.integers[3] == (limit == 0 ? nil : 1))
    #expect(client.maxHeldByteCount < (limit == 0 ? 3 << 20 : 400_000))
  }

  @Test(.slow, arguments: [0, 2, 23]) mutating func sortsRangeLargerThanSortWindow(limit: Int) {
    let keys = fill(25, valueByteCount: CommandLimits.valueByteCount)
    let request = Self.range + Self.keysByDescendingValue + field(3, integer: limit)
    let expected = Array(keys.reversed().prefix(limit == 0 ? 25 : limit))
    let response = client.call(.range, request).messages.first
    #expect(response?.keys() == expected && response?.integers[4] == 25)
    #expect(response?.integers[3] == (limit == 0 ? nil : 1))
    #expect(client.maxHeldByteCount < 34 << 20)
  }

  /// Regression test: the sort windows of a few slow readers used up the memory for all clients.
  @Test(.slow, arguments: [0, 35]) mutating func sortsInSmallWindowsWithoutSpareMemory(limit: Int) {
    let keys = fill(40, valueByteCount: 100_000)
    client.server.spareByteCount = -1 << 20
    let request = Self.range + Self.keysByDescendingValue + field(3, integer: limit)
    let response = client.call(.range, request).messages.first
    #expect(response?.keys() == Array(keys.reversed().prefix(limit == 0 ? 40 : limit)))
    #expect(client.maxHeldByteCount < 600_000)
  }

  /// Regression test: the write was applied, but the response failed for lack of memory to sort.
  @Test(.slow) mutating func writingTransactionReturnsSortedRangesOfAnySize() throws {
    let keys = fill(13, valueByteCount: CommandLimits.valueByteCount)
    let range = field(2, field(1, Self.range + Self.keysByDescendingValue))
    let put = field(2, field(2, field(1, text: "k")))
    let request = range + range + put + range
    let results = try #require(client.call(.transaction, request).messages.first)[3]
    let sorted = Array(keys.reversed())
    #expect(results.compactMap { $0[1].first?.keys() } == [sorted, sorted, sorted + ["k"]])
    #expect(client.maxHeldByteCount < 34 << 20)
  }

  @Test mutating func streamsRangesInNestedTransaction() throws {
    let keys = fill(4, valueByteCount: 600_000)
    let range = field(2, field(1, Self.range))
    let put = field(2, field(2, field(1, text: "k")))
    let request = field(2, field(4, range)) + range + put
    let results = try #require(client.call(.transaction, request).messages.first)[3]
    #expect(results.count == 3 && results[2][2].count == 1)
    #expect(results[0][4].first?[3].first?[1].first?.keys() == keys)
    #expect(results[1][1].first?.keys() == keys)
    #expect(client.maxHeldByteCount < 2 << 20)
  }

  @Test mutating func streamsPreviousValuesOfRangeDeletion() throws {
    let keys = fill(10, valueByteCount: 100_000)
    let stream = client.call(.deleteRange, Self.range + field(3, integer: 1))
    let response = try #require(stream.messages.first)
    #expect(response.integers == [2: 10] && response.keys(in: 3) == keys)
  }

  @Test(arguments: [EtcdMethod.range, .rangeStream])
  mutating func compactionFailsUnreadResponse(method: EtcdMethod) {
    _ = fill(10, valueByteCount: 100_000)
    let id = client.start(method, [Self.range], isReading: false)
    client.run()
    client.server.put("k", "v")
    client.server.run(.compactOnce(client.server.state.revision))
    client.resumeReading(id)
    #expect(client[id].status == "11" && client[id].messages.isEmpty == (method == .range))
  }

  @Test mutating func laterPagesReuseCountOfEarlierPage() throws {
    _ = fill(10, valueByteCount: 5)
    func page(from start: String, at revision: Int) -> [UInt8] {
      field(1, text: start) + field(2, text: "l") + field(3, integer: 2)
        + field(4, integer: revision)
    }
    #expect(client.call(.range, page(from: "k", at: 0)).messages.first?.integers[4] == 10)
    client.server.put("k2000", "new")
    let readCount = client.server.readLevels.count
    #expect(client.call(.range, page(from: "k1001\0", at: 11)).messages.first?.integers[4] == 8)
    #expect(client.server.readLevels.count == readCount + 1)
    // Another node may have served the page in between, and a client may repeat a page.
    #expect(client.call(.range, page(from: "k1005\0", at: 11)).messages.first?.integers[4] == 4)
    #expect(client.call(.range, page(from: "k1001\0", at: 11)).messages.first?.integers[4] == 8)
    #expect(client.call(.range, page(from: "k1005\0", at: 0)).messages.first?.integers[4] == 5)
  }

  @Test mutating func gatewayStreamsLargeRangeAsChunkedJSON() throws {
    let keys = fill(5, valueByteCount: 70_001)
    var server = client.server
    server.reconnect(routes: [.etcdGateway])
    let request = #"{"key":"aw==","range_end":"bA=="}"#
    let body = server.sendRequest("POST /v3/kv/range", "Authorization: app", body: request).body
    let lines = Array(body.utf8).split(separator: 13).map { $0.drop { $0 == 10 } }
    let chunks = lines.indices.filter { $0 % 2 == 1 }.flatMap { lines[$0] }
    guard case .array(let entries)? = try JSON(decoding: chunks)["kvs"] else {
      return #expect(Bool(false), "expected an array of entries")
    }
    let value = keys[4] + String(repeating: "v", count: 69_996)
    #expect(entries.count == 5 && entries[4]["value"] == .string(Base64.encode(Array(value.utf8))))
  }
}
