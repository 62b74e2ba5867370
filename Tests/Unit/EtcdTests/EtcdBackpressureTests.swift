import RoostBase
import RoostCodec
import RoostEtcd
import RoostStore
import RoostWire
import TestSupport
import Testing

/// Tests that large or numerous requests wait for room and that their work is bounded.
@Suite struct EtcdBackpressureTests {
  private var client = GRPCClient()

  init() { client.logInAsUser() }

  private static func put(_ key: String, byteCount: Int = 0) -> [UInt8] {
    field(1, text: key) + field(2, [UInt8](repeating: 1, count: byteCount))
  }

  @Test mutating func concurrentLargePutsSucceedInBoundedMemory() {
    let puts = (0..<30).map { client.start(.put, [Self.put("k\($0)", byteCount: 1_000_000)]) }
    client.run()
    #expect(puts.allSatisfy { client[$0].status == "0" })
    #expect(client.maxHeldByteCount < 6 << 20 && client.server.codec.heldByteCount == 0)
  }

  @Test mutating func unansweredWritesCloseWindowsButAdmitRenewals() {
    client.server.dropsRequests = true
    let puts = (0..<16).map { client.start(.put, [Self.put("k\($0)", byteCount: 1_000_000)]) }
    client.run()
    #expect(puts.count { client[$0].unsent.isEmpty } == 10)
    #expect(puts.allSatisfy { client[$0].status == nil })
    client.server.dropsRequests = false
    #expect(client.call(.keepLeaseAlive, field(1, integer: 7)).messages.count == 1)
  }

  @Test mutating func onlyRenewalOnQuietStreamMayWait() {
    client = GRPCClient()
    client.server.run(.grantNamedLease(id: 7, ttl: 600_000))
    let renewal = field(1, integer: 7)
    let id = client.start(.keepLeaseAlive, [renewal], endsStream: false)
    client.run()
    for (milliseconds, count) in [(0, 0), (3000, 1), (1, 1), (100, 1), (500, 2)] {
      client.server.advanceTime(.milliseconds(milliseconds))
      client.send(renewal, on: id)
      #expect(client.server.backgroundRenewalCount == count)
    }
    client.server.advanceTime(.seconds(3))
    #expect(client.call(.keepLeaseAlive, renewal).messages.count == 1)
    #expect(client.server.backgroundRenewalCount == 2 && client[id].messages.count == 6)
  }

  @Test(.slow) mutating func unreadKeepAliveStreamStopsAcceptingRequests() {
    let requests = [[UInt8]](repeating: field(1, integer: 7), count: 14_000)
    let id = client.start(.keepLeaseAlive, requests, isReading: false)
    client.run()
    #expect(!client[id].unsent.isEmpty && client.maxHeldByteCount < 64 << 10)
    client.resumeReading(id)
    #expect(client[id].status == "0" && client[id].messages.count == 14_000)
  }

  @Test mutating func expandsEventForManyWatchesAsClientReads() {
    let create = field(1, field(1, text: "k"))
    let requests = [[UInt8]](repeating: create, count: 200)
    let id = client.start(.watch, requests, endsStream: false, isReading: false)
    client.run()
    client.server.put("k", String(repeating: "v", count: 20_000))
    client.server.advanceTime(.milliseconds(1))
    #expect(client.call(.range, field(1, text: "k")).status == "0")
    #expect(client.maxHeldByteCount < 128 << 10)
    client.resumeReading(id)
    let events = client[id].messages.filter { $0.bytes[11] != nil }
    #expect(events.map { $0.integers[2] ?? 0 }.sorted() == Array(0..<200))
    client.send(HTTP2Client.frame(3, stream: id, [0, 0, 0, 8]))
    #expect(client.server.codec.heldByteCount == 0 && !client.server.codec.hasPendingWork)
  }

  @Test mutating func rejectsTransactionWithTooManyNestedSteps() {
    let puts = (0..<128).flatMap { field(2, field(2, Self.put("k\($0)"))) }
    let request = (0..<79).flatMap { _ in field(2, field(4, puts)) }
    let trailers = client.call(.transaction, request).trailers
    #expect(trailers == ["3", "etcdserver: too many operations in txn request"])
    #expect(client.server.requestCount == 0)
  }

  @Test(.slow) mutating func acceptsTransactionAtSizeLimit() {
    // Each key must have version 0, which is the default comparison.
    func request(count: Int) -> [UInt8] {
      (0..<count).flatMap { index in
        field(1, field(3, text: "k\(index)")) + field(2, field(2, Self.put("k\(index)")))
      }
    }
    let trailers = client.call(.transaction, request(count: 10_001)).trailers
    #expect(trailers == ["3", "etcdserver: too many operations in txn request"])
    #expect(client.call(.transaction, request(count: 10_000)).status == "0")
    #expect(client.server.state.status.keys == 10_000)
  }

  @Test mutating func detectsDuplicateKeysAcrossNestedTransactions() {
    func put(_ key: String, in branch: Int = 2) -> [UInt8] {
      field(branch, field(2, Self.put(key)))
    }
    func delete(_ start: String, _ end: String, in branch: Int = 2) -> [UInt8] {
      field(branch, field(3, field(1, text: start) + field(2, text: end)))
    }
    func nested(_ operations: [UInt8]) -> [UInt8] { field(2, field(4, operations)) }
    let many = nested((100..<200).flatMap { put("k\($0)") })
    let cases: [(request: [UInt8], isValid: Bool)] = [
      (nested(put("k1") + put("k1", in: 3)), true),
      (nested(put("k1") + delete("k", "k2", in: 3)), true),
      (delete("k1", "k3") + delete("k2", "k4") + put("k4"), true),
      (many + delete("k1700", "k171"), true),
      (many + delete("k170", "k171"), false),
      (delete("k199", "") + many, false),
      (put("k1") + nested(put("k1", in: 3)), false),
      (nested(delete("k", "k9") + put("k5", in: 3)) + delete("k4", "k6"), false),
      (delete("k", "k6") + nested(delete("k1", "k9") + put("k5", in: 3) + put("k7", in: 3)), false),
    ]
    for (index, (request, isValid)) in cases.enumerated() {
      let message = isValid ? "" : "etcdserver: duplicate key given in txn request"
      #expect(client.call(.transaction, request).trailers.last == message, "case \(index)")
    }
  }

  @Test(arguments: [(20, "0"), (21, "13")])
  mutating func limitsRepeatedFields(count: Int, status: String) {
    let request = (0..<count).flatMap { _ in field(1, text: "k") }
    #expect(client.call(.put, request).status == status)
  }
}
