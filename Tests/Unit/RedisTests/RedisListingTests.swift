import RoostWire
import TestSupport
import Testing

/// Scripts and transactions that list or count keys are as atomic as those that name their keys.
@Suite struct RedisListingTests {
  private static let counts = [
    "#redis.call('keys', 'k*')", "#redis.call('keys', '*k*')", "redis.call('dbsize')",
    "#redis.call('scan', 0)[2]", "#redis.call('scan', 0, 'type', 'string')[2]",
  ]

  private var cluster = RedisTestCluster()

  private mutating func run(_ commands: String) -> String {
    let client = cluster.connect()
    cluster.send(commands, on: client)
    return cluster.replies(of: [client])[0]
  }

  /// Creates and deletes keys in one revision, as a client of another protocol.
  private mutating func write(_ names: [String], deleting others: [String] = []) {
    let puts = names.map { Operation.put(Put(key: Array("redis/0/\($0)".utf8), value: [49])) }
    let deletes = others.map { Operation.delete(Delete(key: Array("redis/0/\($0)".utf8))) }
    cluster.apply(.operation(.transaction(TransactionOperation(then: puts + deletes))))
  }

  /// Runs commands while `change` is called before every tick.
  private mutating func run(_ commands: String, during change: (inout Self, Int) -> Void) -> String
  {
    let client = cluster.connect(to: 1)
    cluster.send(commands, on: client)
    for tick in 0..<400 where cluster.isBusy(client) {
      change(&self, tick)
      cluster.tick()
    }
    return cluster.read(client)
  }

  @Test(arguments: counts) mutating func racingScriptsSeeEachOthersKeys(count: String) {
    let clients = (0..<9).map { cluster.connect(to: $0 % 3) }
    let script = "local n = \(count) redis.call('set', KEYS[1], 1) return n"
    for client in clients { cluster.send("EVAL \"\(script)\" 1 k\(client)", on: client) }
    #expect(cluster.replies(of: clients).sorted() == (0..<9).map { ":\($0)" })
  }

  /// Starts a second transaction at each point of the first, and compares with both serial orders.
  @Test(
    .slow,
    arguments: [
      ("KEYS k*\nSET x 1", "RENAME k1 k2"), ("KEYS k*\nSET x 1", "DEL k1"),
      ("KEYS *1\nSET x 1", "DEL k1"), ("KEYS *1\nSET x 1", "RENAME h h1"),
      ("SCAN 0 TYPE hash\nSET x 1", "SET h 1"), ("DBSIZE\nFLUSHDB", "SET k2 1"),
      ("KEYS k*\nGET k1\nDBSIZE", "DEL k1"), ("DBSIZE\nKEYS k*\nKEYS *", "DEL k1"),
      ("DBSIZE\nSCRIPT FLUSH", "DEL k1"), ("PERSIST k1\nTTL h\nSET x 1", "EXPIRE h 9000"),
      ("EVAL_RO \"return redis.call('get', redis.call('keys', 'k*')[1])\" 0", "RENAME k1 k2"),
      ("EVAL_RO \"return {redis.call('get', 'k1'), redis.call('dbsize')}\" 0", "DEL k1"),
    ]
  )
  mutating func racingTransactionsAreSerializable(first: String, second: String) {
    _ = run("SET k1 1\nHSET h f 1")
    let slow = cluster.connect(to: 2)
    let fast = cluster.connect()
    let first = "MULTI\n\(first)\nEXEC"
    let second = "MULTI\nGET x\n\(second)\nEXEC"
    var forward = self
    var backward = self
    let serial = [
      [forward.run(first), forward.run(second), forward.run("KEYS *")],
      [backward.run(second), backward.run(first)].reversed() + [backward.run("KEYS *")],
    ]
    #expect(!serial[0][0].contains(" -"))
    cluster.send(first, on: slow)
    for _ in 0..<20 {
      var race = self
      race.cluster.send(second, on: fast)
      let outcome = race.cluster.replies(of: [slow, fast]) + [race.run("KEYS *")]
      #expect(serial.contains(outcome))
      cluster.tick()
    }
  }

  @Test mutating func pagesOfListingShareOneRevision() {
    write((1000..<1600).map { "k\($0)" } + ["z0"])
    let reply = run("KEYS *") { $0.write(["a\($1)"], deleting: ["k\(1599 - $1)"]) }
    #expect(reply.hasPrefix("*601 "))
  }

  @Test(arguments: [
    ("KEYS z*\nSET x 1", "z"), ("DBSIZE\nSET x 1", "z"),
    ("EVAL \"return #redis.call('keys', 'z*')\" 0\nSET x 1", "z"),
    ("MULTI\nDBSIZE\nEXEC\nSET x 1", "z"),
    ("MULTI\nKEYS k100*\nSET x 1\nEXEC", "k2"), ("MULTI\nSCAN 0\nSET x 1\nEXEC", "z"),
  ])
  mutating func unrelatedWritesCauseNoConflict(commands: String, prefix: String) {
    write((1000..<1600).map { "k\($0)" })
    let reply = run(commands) { $0.write(["k1000", "\(prefix)\($1)"]) }
    #expect(reply.hasSuffix("+OK") && cluster.workerCount == 0)
  }

  @Test mutating func deletingKeysThatDoNotMatchCausesNoConflict() {
    write((0..<400).map { "k\($0)" } + ["z"])
    let reply = run("MULTI\nKEYS *z\nSET x 1\nEXEC") { $0.write([], deleting: ["k\($1)"]) }
    #expect(reply.hasSuffix("*1 $1 z +OK") && cluster.commitCount == 1)
  }

  /// Another protocol keeps changing the range, so a listing that writes never commits.
  @Test(
    .slow,
    arguments: [
      ("return {redis.call('hget', KEYS[1], 'f'), redis.call('dbsize')}", "HINCRBY h f 1"),
      ("return redis.call('hset', KEYS[1], 'n', #redis.call('keys', 'k*'))", "HINCRBY h f 1"),
      ("return redis.call('set', KEYS[1], redis.call('dbsize'))", "SET x 1"),
    ]
  )
  mutating func losingListingDoesNotHoldUpOthers(script: String, command: String) {
    let lister = cluster.connect()
    let writers = (0..<4).map { _ in cluster.connect() }
    var lateCount = 0
    for tick in 0..<200 {
      if tick == 30 { cluster.send("EVAL \"\(script)\" 1 h\nSET y 1", on: lister) }
      for writer in writers where !cluster.isBusy(writer) {
        cluster.send(command, on: writer)
        if tick >= 120 { lateCount += 1 }
      }
      write(["k\(tick)"], deleting: ["k\(tick - 1)"])
      cluster.tick()
    }
    #expect(lateCount >= 48)
    #expect(!cluster.replies(of: writers + [lister]).joined().contains("-"))
    #expect(cluster.value(of: "redis/0/y") == "1")
  }

  @Test mutating func timeoutOfListingSparesLaterCommands() {
    let reply = run("MULTI\nDBSIZE\nSET x 1\nEXEC\nSET y 1") { test, tick in
      test.write(["a\(tick)"])
      test.cluster.tick(after: 5000)
      test.write(["b\(tick)"])
    }
    #expect(reply.contains(" -") && reply.hasSuffix("+OK"))
  }

  @Test(.slow) mutating func patternsShareOneScanOfTheirRange() {
    write((0..<4000).map { "k\($0)" })
    let listings = (0..<110).map { "KEYS *:\($0)\n" }.joined()
    #expect(run("MULTI\n\(listings)SET x 1\nEXEC").hasSuffix("*0 +OK"))
  }

  @Test(.slow, arguments: counts) mutating func newKeysDoNotStarveListing(count: String) {
    let writers = (0..<4).map { cluster.connect(to: $0 % 3) }
    let reply = run("EVAL \"return redis.call('set', 'x', \(count))\" 0") { test, tick in
      for writer in writers where !test.cluster.isBusy(writer) {
        test.cluster.send("SET k\(writer)-\(tick) 1", on: writer)
      }
    }
    #expect(reply == "+OK")
    #expect(!cluster.replies(of: writers).joined().contains("-"))
    #expect(!writers.contains(where: cluster.isBusy))
  }
}
