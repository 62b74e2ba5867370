import RoostBase
import RoostCodec
import RoostEtcd
import RoostStore
import RoostWire
import TestSupport
import Testing

/// Tests that transactions and deletions are atomic at any size, as an ordinary user.
@Suite struct EtcdTransactionTests {
  private static let all = field(1, text: "k") + field(2, text: "l")
  private var client = GRPCClient()

  init() {
    var limits = StateLimits()
    limits.pageKeys = 8
    limits.scanKeys = 8
    limits.replyBytes = 30_000
    client.server.state = ReplicatedState(limits: limits)
    client.logInAsUser()
  }

  private func get(_ request: [UInt8]) -> [UInt8] { field(2, field(1, request)) }
  private func delete(_ request: [UInt8]) -> [UInt8] { field(2, field(3, request)) }
  private func nested(_ request: [UInt8]) -> [UInt8] { field(2, field(4, request)) }
  private func put(_ key: String, _ options: [UInt8] = []) -> [UInt8] {
    field(2, field(2, field(1, text: key) + options))
  }

  /// Writes keys in descending order and returns them in ascending order.
  @discardableResult
  private mutating func fill(_ count: Int, valueByteCount: Int = 1) -> [String] {
    let keys = (0..<count).map { "k\(1000 + $0)" }
    for key in keys.reversed() {
      client.server.put(key, String(repeating: "v", count: valueByteCount))
    }
    return keys
  }

  /// Runs a transaction and returns the response of each operation.
  private mutating func transact(_ parts: [UInt8]...) throws -> [ProtobufMessage] {
    let stream = client.call(.transaction, parts.flatMap(\.self))
    let response = try #require(stream.messages.first, "\(stream.trailers)")
    return response[3].flatMap { operation in (1...4).flatMap { operation[$0] } }
  }

  private func revision(_ response: ProtobufMessage?) -> UInt64? { response?[1].first?.integers[3] }

  @Test(arguments: [7, 8, 9, 100]) mutating func rangesSeeStateAtTheirStep(count: Int) throws {
    let keys = fill(count)
    let newest = field(5, integer: 2) + field(6, integer: 3)
    let first = field(3, integer: 1)
    let results = try transact(
      get(Self.all + first),
      put("k0"),
      get(Self.all),
      get(Self.all + field(9, integer: 1)),
      get(Self.all + newest + field(3, integer: 2)),
      get(Self.all + field(10, integer: count + 1)),
      delete(field(1, text: "k1") + field(2, text: "l") + field(3, integer: 1)),
      get(Self.all)
    )
    let total = UInt64(count)
    #expect(results[0].keys() == ["k1000"] && results[0].integers == [3: 1, 4: total])
    #expect(results[2].keys() == ["k0"] + keys && results[2].integers == [4: total + 1])
    #expect(results[3].keys().isEmpty && results[3].integers == [4: total + 1])
    #expect(results[4].keys() == ["k0", "k1000"] && results[4].integers == [3: 1, 4: total + 1])
    #expect(results[5].keys() == ["k0", "k1000"] && results[5].integers == [4: total + 1])
    #expect(results[6].keys(in: 3) == keys && results[6].integers == [2: total])
    #expect(results[7].keys() == ["k0"] && results[7].integers == [4: 1])
    #expect(results.map(revision) == [total + 1] + Array(repeating: total + 2, count: 7))
  }

  @Test mutating func returnsValuesThatExceedReplyLimit() throws {
    let keys = fill(12, valueByteCount: 6000)
    let results = try transact(
      keys.flatMap { get(field(1, text: $0)) },
      keys[..<6].flatMap { put($0, field(4, integer: 1)) },
      keys[6...].flatMap { delete(field(1, text: $0) + field(3, integer: 1)) }
    )
    let entries = results[..<18].flatMap { $0[2] } + results[18...].flatMap { $0[3] }
    #expect(entries.map { $0.bytes[1]?.first } == (keys + keys).map { Array($0.utf8) })
    #expect(entries.allSatisfy { $0.bytes[5]?.first?.count == 6000 })
  }

  @Test mutating func manySortedRangesFetchValuesAtTheirStep() throws {
    let keys = fill(10, valueByteCount: 60_000)
    let sorted = get(Self.all + field(6, integer: 3))
    let results = try transact(put("k1000"), sorted, sorted, put("k1001"))
    for result in results[1...2] {
      #expect(result.keys() == Array(keys.reversed()))
      #expect(
        result[2].map { $0.bytes[5]?.first?.count } == Array(repeating: 60_000, count: 9) + [nil]
      )
    }
  }

  @Test(.largeStack) mutating func nestedComparisonsSeeStateBeforeTransaction() throws {
    let isAbsent = field(1, field(3, text: "k"))
    var request = isAbsent + get(field(1, text: "k"))
    for _ in 2..<CommandLimits.nestingDepth { request = isAbsent + nested(request) }
    var response = try transact(put("k"), nested(request))[1]
    for _ in 2..<CommandLimits.nestingDepth {
      #expect(response.integers[2] == 1 && revision(response) == nil)
      response = try #require(response[3].first?[4].first)
    }
    #expect(response[3].first?[1].first?.keys() == ["k"])
    #expect(client.call(.transaction, nested(nested(request))).status == "3")
  }

  @Test mutating func compactedReadRejectsTransactionUnlessWriteFails() {
    fill(2)
    let atFirstRevision = get(Self.all + field(4, integer: 1))
    client.token = "root"
    #expect(client.call(.compact, field(1, integer: 1)).status == "0")
    #expect(client.call(.transaction, atFirstRevision).status == "0")
    #expect(client.call(.compact, field(1, integer: 2)).status == "0")
    #expect(client.call(.compact, field(1, integer: 1)).status == "11")
    #expect(client.call(.range, Self.all + field(4, integer: 1)).status == "11")
    #expect(client.call(.transaction, put("k") + atFirstRevision).status == "11")
    #expect(
      client.call(.transaction, atFirstRevision + put("k", field(3, integer: 9))).status == "5"
    )
    #expect(client.server.state.revision == Revision(3))
  }

  @Test mutating func readOnlyTransactionSkipsLogUnlessComparisonIsTooLarge() throws {
    let keys = fill(192)
    let hasVersion = field(1, field(1, integer: 1) + field(3, text: "k") + field(64, text: "l"))
    let serializable = get(field(1, text: "k") + field(7, integer: 1))
    _ = try transact(serializable)
    _ = try transact(serializable, get(field(1, text: "k")))
    _ = try transact(hasVersion)
    #expect(client.server.readLevels == [.serializable, .linearizable, .linearizable])
    let listed = try transact(nested(get(Self.all)))
    #expect(listed[0][3].first?[1].first?.keys() == keys && client.server.requestCount == 0)
    fill(193)
    let results = try transact(hasVersion, serializable)
    #expect(results.count == 1 && client.server.requestCount == 1)
  }

  @Test mutating func laggingFollowerReadsLinearizablyAndNeverReportsOlderRevision() throws {
    let keys = fill(9)
    client.server.isLagging = true
    let listed = try transact(put("k0"), get(Self.all))[1]
    #expect(listed.keys() == ["k0"] + keys && !client.server.readLevels.contains(.serializable))
    let empty = field(1, text: "k") + field(2, text: "k")
    let calls: [(EtcdMethod, [UInt8])] = [
      (.deleteRange, empty), (.range, empty), (.range, Self.all + field(4, integer: 2)),
      (.grantLease, field(1, integer: 60)),
    ]
    for (method, request) in calls {
      let response = client.call(method, request).messages.first
      #expect(revision(response) == 11, "\(method)")
    }
  }

  @Test(arguments: [0, 62]) mutating func slowDeletionResponseOutlastsCompaction(seconds: Int) {
    let keys = fill(10, valueByteCount: 100_000)
    let id = client.start(.deleteRange, [Self.all + field(3, integer: 1)], isReading: false)
    client.run()
    client.server.put("k", "v")
    client.server.run(.compactOnce(client.server.state.revision))
    client.server.now = client.server.now.advanced(by: .seconds(seconds))
    client.server.put("k", "v")
    client.resumeReading(id)
    if seconds == 0 {
      #expect(client[id].status == "0" && client[id].messages.first?.keys(in: 3) == keys)
    } else {
      #expect(client[id].status == "2")
      #expect(client[id].trailers.last?.contains("the write was applied at revision 12") == true)
    }
  }

  @Test(arguments: [EtcdMethod.lock, .campaign])
  mutating func uncontendedLockTakesOneTransaction(method: EtcdMethod) {
    let response = client.call(method, field(1, text: "k"))
    // The other request grants the lease.
    #expect(response.status == "0" && client.server.requestCount == 2)
    #expect(client.server.readLevels.isEmpty)
    let contended = client.call(method, field(1, text: "k"))
    #expect(contended.status == nil)
  }
}
