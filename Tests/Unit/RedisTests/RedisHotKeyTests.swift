import RoostStore
import RoostWire
import TestSupport
import Testing

/// Clients that contend for one key share commits without affecting each other's results.
@Suite struct RedisHotKeyTests {
  private static let limiter = """
    EVAL "local n = redis.call('incr', KEYS[1]) \
    if n == 1 then redis.call('expire', KEYS[1], 60) end return n" 1 limit
    """

  private var cluster = RedisTestCluster()

  private mutating func connect(_ count: Int, token: String? = nil) -> [Int] {
    (0..<count).map { _ in cluster.connect(token: token) }
  }

  private mutating func runLimiter(on clients: [Int]) -> [Int] {
    for client in clients { cluster.send(Self.limiter, on: client) }
    return cluster.replies(of: clients).map { Int($0.dropFirst()) ?? -1 }
  }

  /// Returns clients whose next writes to `limit` are queued, and resets the key.
  private mutating func connectToHotKey(_ count: Int, token: String? = nil) -> [Int] {
    let clients = connect(count, token: token)
    #expect(runLimiter(on: clients).sorted() == Array(1...count))
    #expect(cluster.workerCount == 1)
    cluster.apply(.operation(.delete(Delete(key: Array("redis/0/limit".utf8)))))
    return clients
  }

  private mutating func enableAuth(_ users: [(name: String, rule: String)]) {
    for (name, rule) in users {
      let user = Array(name.utf8)
      cluster.apply(.user(.set(user, [UserRule(rule)].compactMap(\.self))))
      cluster.apply(.user(.addToken(user: user, label: user, ttl: 0, Credential(token: name))))
    }
    cluster.apply(.user(.setAuthEnabled(true, initialAdmin: Credential(token: "admin"))))
  }

  @Test mutating func queuedScriptsShareOneCommit() {
    let clients = connectToHotKey(30)
    let commitCount = cluster.commitCount
    #expect(runLimiter(on: clients) == Array(1...30))
    #expect(cluster.commitCount == commitCount + 1)
    cluster.send("TTL limit", on: clients[0])
    #expect(cluster.replies(of: [clients[0]]) == [":60"])
  }

  @Test mutating func failedIncrementRestoresValueOfSharedPut() {
    let clients = connectToHotKey(3)
    let failing = "EVAL \"redis.call('incrby', KEYS[1], 10) error('x')\" 1 limit"
    for (client, text) in zip(clients, [Self.limiter, Self.limiter, failing]) {
      cluster.send(text, on: client)
    }
    #expect(cluster.replies(of: clients).map { $0.prefix(4) } == [":1", ":2", "-ERR"])
    cluster.send("GET limit\nTTL limit", on: clients[0])
    #expect(cluster.replies(of: [clients[0]]) == ["$1 2 :60"])
  }

  @Test mutating func commandThatOnlyMentionsHotKeyRunsOnItsOwnKey() {
    let clients = connectToHotKey(8)
    #expect(runLimiter(on: clients) == Array(1...8))
    cluster.send("EVAL \"return redis.call('incr', 'other')\" 0 limit", on: clients[0])
    #expect(cluster.replies(of: [clients[0]]) == [":1"])
    #expect(cluster.value(of: "redis/0/limit") == "8")
  }

  @Test mutating func longQueueIsSplitIntoSeveralCommits() {
    let clients = connectToHotKey(300)
    let commitCount = cluster.commitCount
    #expect(runLimiter(on: clients) == Array(1...300))
    #expect((2...10).contains(cluster.commitCount - commitCount))
  }

  @Test mutating func noReplyPrecedesCommit() {
    let clients = connectToHotKey(8)
    for client in clients { cluster.send(Self.limiter, on: client) }
    for _ in 0..<100 where cluster.value(of: "redis/0/limit") == nil {
      #expect(clients.map { cluster.read($0) }.joined() == "")
      cluster.tick()
    }
    #expect(cluster.value(of: "redis/0/limit") == "8")
  }

  @Test mutating func sharedCommitIsConditionalOnItsReads() {
    let clients = connectToHotKey(8)
    for client in clients { cluster.send(Self.limiter, on: client) }
    for _ in 0..<3 { cluster.tick() }
    let put = Put(key: Array("redis/0/limit".utf8), value: Array("100".utf8))
    cluster.apply(.operation(.put(put)))
    #expect(cluster.replies(of: clients) == (101...108).map { ":\($0)" })
  }

  @Test mutating func eachClientKeepsItsSessionAndFailsAlone() {
    let clients = connectToHotKey(5)
    let commands = [
      "INCR limit\nSELECT 1\nINCR limit",
      "EVAL \"redis.call('incr', KEYS[1]) error('x')\" 1 limit",
      "MULTI\nINCR limit\nINCR other\nEXEC",
      "EVAL \"redis.call('incr', KEYS[1]) \(RedisSuspensionTests.endlessLoop)\" 1 limit",
      "INCR limit\nMULTI",
    ]
    for (client, text) in zip(clients, commands) { cluster.send(text, on: client) }
    let replies = cluster.replies(of: clients)
    #expect(replies[0] == ":1 +OK :1")
    #expect(replies[1].hasPrefix("-ERR") && replies[3].hasPrefix("-ERR"))
    #expect(replies[2] == "+OK +QUEUED +QUEUED *2 :2 :1")
    #expect(replies[4] == ":3 +OK")
    for client in clients { cluster.send("GET limit", on: client) }
    #expect(cluster.replies(of: clients) == ["$1 1", "$1 3", "$1 3", "$1 3", "+QUEUED"])
  }

  @Test mutating func onlyOneQueuedTransactionPassesItsWatch() {
    let clients = connectToHotKey(6)
    for client in clients { cluster.send("WATCH limit", on: client) }
    #expect(cluster.replies(of: clients).allSatisfy { $0 == "+OK" })
    for client in clients { cluster.send("MULTI\nINCR limit\nEXEC", on: client) }
    let replies = cluster.replies(of: clients)
    #expect(replies.count { $0.hasSuffix("*-1") } == 5)
    #expect(cluster.value(of: "redis/0/limit") == "1")
  }

  @Test(arguments: 0..<8)
  mutating func disconnectDoesNotAffectOtherClients(afterTicks tickCount: Int) {
    let clients = connectToHotKey(6)
    for client in clients { cluster.send(Self.limiter, on: client) }
    for _ in 0..<tickCount { cluster.tick() }
    cluster.disconnect(clients[0])
    let first = tickCount == 0 ? 1 : 2
    #expect(cluster.replies(of: Array(clients[1...])) == (first..<first + 5).map { ":\($0)" })
  }

  @Test(.slow) mutating func unknownOutcomeIsReportedOnlyForCommittedCommands() {
    let clients = connectToHotKey(300)
    cluster.nextCommitFailure = .leadershipLost
    for client in clients { cluster.send(Self.limiter, on: client) }
    let replies = cluster.replies(of: clients)
    let unknownCount = replies.count { $0.hasPrefix("-ERR outcome unknown") }
    #expect((2..<300).contains(unknownCount))
    #expect(Array(replies[unknownCount...]) == (unknownCount..<300).map { ":\($0 + 1)" })
  }

  @Test mutating func deniedWriteFailsOnlyItsClient() {
    enableAuth([("app", "write redis/0/limit"), ("reader", "read redis/0/")])
    let clients = connectToHotKey(6, token: "app") + connect(1, token: "reader")
    for (index, client) in clients.enumerated() {
      cluster.send(index == 2 ? "MSET limit 100 secret 1" : Self.limiter, on: client)
    }
    let replies = cluster.replies(of: clients).map { String($0.prefix(7)) }
    #expect(replies == [":1", ":2", "-NOPERM", ":3", ":4", ":5", "-NOPERM"])
  }

  @Test mutating func everyQueuedBatchCountsTowardRateLimit() {
    let clients = connectToHotKey(30)
    let chargedCount = cluster.chargedCount
    for _ in 0..<3 { _ = runLimiter(on: clients) }
    #expect(cluster.chargedCount - chargedCount >= 90 - clients.count)
  }

  @Test mutating func lateClientDoesNotSeeEarlierRead() {
    let clients = connectToHotKey(5)
    let script = "EVAL \"return redis.call('get', KEYS[1])\" 1 limit"
    cluster.send(script, on: clients[0])
    for _ in 0..<2 { cluster.tick() }
    cluster.apply(.operation(.put(Put(key: Array("redis/0/limit".utf8), value: [55]))))
    cluster.send(script, on: clients[1])
    #expect(cluster.replies(of: Array(clients[...1])) == ["$-1", "$1 7"])
  }

  @Test mutating func batchThatKeepsLosingDoesNotBlockKeysThatItReads() {
    let loser = cluster.connect(to: 1)
    let writer = cluster.connect()
    let script = "return redis.call('set', KEYS[1], redis.call('exists', KEYS[1], KEYS[2]))"
    cluster.send("EVAL \"\(script)\" 2 busy limit", on: loser)
    for tick in 0..<500 {
      if tick == 100 { cluster.send(Self.limiter, on: writer) }
      cluster.apply(.operation(.put(Put(key: Array("redis/0/busy".utf8), value: []))))
      cluster.tick()
    }
    #expect(cluster.isBusy(loser))
    #expect(cluster.read(writer) == ":1")
  }

  @Test mutating func slowScriptLetsItsReservationExpire() {
    let slow = cluster.connect(to: 2)
    let writer = cluster.connect()
    // The script loses conflicts until its worker has a reservation, and then never ends.
    let script = """
      redis.call('incr', KEYS[2]) if redis.call('get', KEYS[1]) ~= 'stop' then return end \
      for i = 1, 1e9 do redis.call('get', i) end
      """
    cluster.send("EVAL \"\(script)\" 2 busy limit", on: slow)
    for tick in 0..<2000 {
      let value = Array((tick < 60 ? "go" : "stop").utf8)
      cluster.apply(.operation(.put(Put(key: Array("redis/0/busy".utf8), value: value))))
      if tick == 100 { cluster.send(Self.limiter, on: writer) }
      if tick == 500 { #expect(cluster.isBusy(writer)) }
      cluster.tick()
    }
    #expect(cluster.isBusy(slow) && cluster.read(writer) == ":1")
  }

  @Test(arguments: 0..<12)
  mutating func clientThatDisconnectsDuringAnotherScriptPopsNothing(afterTicks tickCount: Int) {
    let clients = connectToHotKey(4)
    cluster.send("RPUSH list a", on: clients[0])
    #expect(cluster.replies(of: [clients[0]]) == [":1"])
    cluster.send("INCR limit\nBLPOP list 0", on: clients[0])
    let script = "for i = 1, 10 do redis.call('get', i) end return redis.call('llen', 'list')"
    cluster.send("EVAL \"\(script)\" 1 limit", on: clients[1])
    for _ in 0..<tickCount { cluster.tick() }
    cluster.disconnect(clients[0])
    #expect(cluster.replies(of: [clients[1]]) == [":1"])
  }

  @Test(.slow, arguments: [1, 8])
  mutating func slowerNodesDoNotStarve(clientsPerNode: Int) {
    let clients = (0..<3 * clientsPerNode).map { cluster.connect(to: $0 % 3) }
    var counts = clients.map { _ in 0 }
    var values: [Int] = []
    for client in clients { cluster.send(Self.limiter, on: client) }
    for _ in 0..<1000 {
      cluster.tick()
      for client in clients where !cluster.isBusy(client) {
        values.append(Int(cluster.read(client).dropFirst()) ?? -1)
        counts[client] += 1
        cluster.send(Self.limiter, on: client)
      }
    }
    #expect(counts.allSatisfy { $0 >= 5 }, "\(counts)")
    values += cluster.replies(of: clients).map { Int($0.dropFirst()) ?? -1 }
    #expect(values.sorted() == Array(1...values.count))
    for _ in 0..<100 { cluster.tick() }
    #expect(cluster.workerCount == 0 && cluster.state.status.keys == 1)
  }
}
