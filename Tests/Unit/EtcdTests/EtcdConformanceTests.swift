import RoostEtcd
import TestSupport
import Testing

/// Regression tests for differences that the comparison with a real etcd server found.
@Suite struct EtcdConformanceTests {
  private static let key = field(1, text: "key")

  @Test(arguments: [11, 13])
  func negativeMaximumRevisionMatchesNothing(fieldNumber: Int) throws {
    var client = GRPCClient()
    #expect(client.call(.put, Self.key).status == "0")
    var filter: [UInt8] = []
    filter.append(field: fieldNumber, UInt64.max)
    for end in [[], field(2, [0])] {
      let stream = client.call(.range, Self.key + end + filter)
      let response = try #require(stream.messages.first)
      #expect(response.keys() == [])
      #expect(response.integers[4] == 1)
    }
  }

  @Test(
    arguments: [
      (.rangeStream, [40, 2], ["12", "RangeStream does not support custom sort orders"]),
      (.rangeStream, [40, 1, 48, 3], ["12", "RangeStream does not support custom sort orders"]),
      (.rangeStream, [80, 5], ["12", "RangeStream does not support revision filters"]),
      (.rangeStream, [32, 9], ["11", "etcdserver: mvcc: required revision is a future revision"]),
      (.moveLeader, [], ["9", "etcdserver: bad leader transferee"]),
      (.health, [], ["5", "unknown service"]),
      (.resign, [10, 0], ["2", #""leader" field must be provided"#]),
    ] as [(EtcdMethod, [UInt8], [String])]
  )
  func failsWithStatusOfEtcd(method: EtcdMethod, fields: [UInt8], trailers: [String]) {
    var client = GRPCClient()
    #expect(client.call(method, Self.key + fields).trailers == trailers)
  }

  @Test func rejectsWatchFromNegativeRevision() throws {
    var client = GRPCClient()
    var request = Self.key
    request.append(field: 3, UInt64.max)
    let response = try #require(client.call(.watch, field(1, request)).messages.first)
    #expect(response.integers == [2: .max, 3: 1, 4: 1])
  }

  @Test func repeatedCampaignReplacesValue() throws {
    var client = GRPCClient()
    var lease: [UInt8] = []
    lease.append(field: 2, UInt64(bitPattern: -26))
    #expect(client.call(.grantLease, field(1, integer: 60) + lease).status == "0")
    for (value, revision) in [("old", 2 as UInt64), ("new", 2), ("new", 3)] {
      let stream = client.call(.campaign, Self.key + lease + field(3, text: value))
      #expect(stream.messages.first?[1].first?.integers[3] == revision)
    }
    #expect(client.call(.lock, Self.key + lease).status == "0")
    let leader = try #require(client.call(.leader, Self.key).messages.first?[2].first)
    #expect(leader.bytes == [1: [Array("key/-1a".utf8)], 5: [Array("new".utf8)]])
    #expect(leader.integers[2] == 2 && leader.integers[3] == 3)
  }

  /// The server delivers no watch events here, so the first call misses the unlock.
  @Test(arguments: [true, false], [true, false])
  func canceledLockLeavesQueueUnlessRetryHoldsLock(didJoin: Bool, isRetried: Bool) {
    var client = GRPCClient()
    let first = field(2, integer: 1)
    let second = field(2, integer: 2)
    for lease in [first, second] {
      #expect(client.call(.grantLease, field(1, integer: 60) + lease).status == "0")
    }
    #expect(client.call(.lock, Self.key + first).status == "0")
    client.server.dropsRequests = !didJoin
    let waiter = client.start(.lock, [Self.key + second])
    client.run()
    client.server.dropsRequests = false
    if isRetried {
      #expect(client.call(.unlock, field(1, text: "key/1")).status == "0")
      #expect(client.call(.lock, Self.key + second).status == "0")
    }
    #expect(client[waiter].status == nil)
    client.send(HTTP2Client.frame(3, stream: waiter, HTTP2Client.bigEndianBytes(8)))
    let keys = client.call(.range, Self.key + field(2, [0])).messages.first?.keys()
    #expect(keys == [isRetried ? "key/2" : "key/1"])
  }

  @Test func comparisonNeedsPermissionForItsKeyOnly() {
    var client = GRPCClient()
    client.logInAsUser()
    let emptyRange = field(3, text: "k2") + field(64, text: "k1")
    #expect(client.call(.transaction, field(1, emptyRange)).messages.first?.integers[2] == 1)
    // No key has a modification revision of 1 or -1, so these comparisons always hold.
    for revision in [1, UInt64.max] {
      var isNotEqual = field(1, integer: 3) + field(2, integer: 2)
      isNotEqual.append(field: 6, revision)
      let allowed = client.call(.transaction, field(1, isNotEqual + field(3, text: "k")))
      #expect(allowed.messages.first?.integers[2] == 1)
      #expect(client.call(.transaction, field(1, isNotEqual + field(3, text: "a"))).status == "7")
    }
  }

  @Test func rejectsTransactionWithEmptyOperation() {
    var client = GRPCClient()
    let nested = field(4, field(3, []))
    let stream = client.call(.transaction, field(2, field(2, Self.key)) + field(3, nested))
    #expect(stream.trailers == ["3", "etcdserver: key not found"])
    #expect(client.call(.range, Self.key).messages.first?.keys() == [])
  }
}
