import RoostBase
import RoostStore
import RoostWire
import TestSupport
import Testing

/// Edge cases of WATCH, TTLs, floats, large transactions, and single-database users.
@Suite struct RedisResultTests {
  private var client = RedisTestClient()
  private let job = Array("redis/0/job".utf8)

  private mutating func createAndDeleteJob() {
    client.server.put("redis/0/job", "pay")
    client.server.run(.operation(.delete(Delete(key: job))))
  }

  @Test(arguments: ["SET taken 1", "GET taken"], [false, true])
  mutating func execAbortsWhenWatchedKeyIsCreatedAndDeleted(command: String, compacts: Bool) {
    client.expectTranscript("WATCH job -> +OK")
    createAndDeleteJob()
    if compacts {
      client.server.put("other", "1")
      client.server.run(.compact(client.server.state.revision))
      _ = client.server.wait(.seconds(1))
    }
    #expect(client.send("MULTI\nSELECT 1\n\(command)\nEXEC").hasSuffix("+QUEUED *-1"))
    #expect(client.server.state.status.keys == (compacts ? 1 : 0))
    #expect(client.send("WATCH job\nMULTI\nSET job 1\nEXEC").hasSuffix("*1 +OK"))
    #expect(client.send("SELECT 0\nGET job") == "+OK $1 1")
  }

  @Test mutating func execSucceedsWhenOnlyOtherKeysChange() {
    createAndDeleteJob()
    client.expectTranscript("WATCH job never -> +OK")
    client.server.put("redis/0/other", "1")
    #expect(client.send("MULTI\nSET taken 1\nEXEC") == "+OK +QUEUED *1 +OK")
  }

  /// The key comes and goes at each point between the EXEC and its commit.
  @Test(arguments: 0..<5)
  func execAbortsWhenWatchedKeyIsCreatedAndDeletedBeforeCommit(afterTicks tickCount: Int) {
    var cluster = RedisTestCluster()
    let client = cluster.connect()
    cluster.send("WATCH job", on: client)
    #expect(cluster.replies(of: [client]) == ["+OK"])
    cluster.send("MULTI\nSET taken 1\nEXEC", on: client)
    for _ in 0..<tickCount { cluster.tick() }
    cluster.apply(.operation(.put(Put(key: job, value: []))))
    cluster.apply(.operation(.delete(Delete(key: job))))
    #expect(cluster.replies(of: [client]) == ["+OK +QUEUED *-1"])
  }

  @Test(arguments: ["EXPIRE job 500", "PERSIST job"])
  mutating func execAbortsWhenOnlyTTLChanges(command: String) {
    #expect(client.send("SET job 1 EX 100\nWATCH job\n\(command)") == "+OK +OK :1")
    #expect(client.send("MULTI\nSET taken 1\nEXEC") == "+OK +QUEUED *-1")
  }

  @Test mutating func acceptsMultiYearTTLs() {
    client.expectTranscript(
      """
      SET a 1 EX 63072000 -> +OK
      TTL a -> :63072000
      EXPIRE a 3155760000 -> :1
      RENAME a b -> +OK
      TTL b -> :3155760000
      EXPIRE b 9999999999 -> :1
      TTL b -> :3155760000
      PEXPIRE b \(Int64.max) -> -ERR invalid expire time in 'pexpire' command
      """
    )
  }

  @Test(arguments: [
    ("0", "0.024390243902439025", "0.02439024390243903"), ("1", "1e-30", "1"),
    ("0", "-1e-18", "0"), (".5", "+5.", "5.5"), ("1", "0x1p3", "9"), ("0e9999", "1E2", "100"),
    ("1e40", "1", "1" + String(repeating: "0", count: 40)),
    ("1", "0." + String(repeating: "3", count: 100), "1.33333333333333333"),
    ("1", "inf", "-ERR increment would produce NaN or Infinity"),
    ("9e4932", "9e4932", "-ERR increment would produce NaN or Infinity"),
    ("1", "1e5000", "-ERR value is not a valid float"),
    ("1", ".", "-ERR value is not a valid float"), ("1", "1e", "-ERR value is not a valid float"),
  ])
  mutating func incrementsFloats(value: String, delta: String, expected: String) {
    let reply = expected.hasPrefix("-ERR") ? expected : "$\(expected.count) \(expected)"
    #expect(client.send("SET f \(value)\nINCRBYFLOAT f \(delta)") == "+OK \(reply)")
  }

  @Test(.slow) mutating func handlesTenThousandKeys() {
    let keys = (0..<10_000).map { "key:\($0)" }
    let commands =
      [["MSET"] + keys.flatMap { [$0, "1"] }, ["DEL"] + keys, ["WATCH"] + keys, ["MULTI"]]
      + keys.map { ["SET", $0, "2"] } + [["EXEC"]]
    let reply = RedisTestClient.flatten(
      client.server.send(commands.flatMap(RedisTestClient.encode))
    )
    #expect(reply.hasPrefix("+OK :10000 +OK +OK +QUEUED"), "\(reply.prefix(200))")
    #expect(client.server.state.status.keys == 10_000, "\(reply.suffix(200))")
  }

  @Test mutating func userWithOneDatabaseCanScriptScanAndLock() {
    let user = Array("app".utf8)
    client.server.run(.user(.set(user, [UserRule("write redis/0/")].compactMap(\.self))))
    client.server.run(.user(.addToken(user: user, label: user, ttl: 0, Credential(token: "app"))))
    client.server.run(.user(.setAuthEnabled(true, initialAdmin: Credential(token: "admin"))))
    for index in 0..<513 { client.server.put("redis/0/\(index)", "value") }
    let script = "return redis.call('del', KEYS[1])"
    client.expectTranscript("AUTH app -> +OK")
    let digest = client.call("SCRIPT", "LOAD", script).suffix(40)
    let cursor = client.send("SCAN 0").split(separator: " ")[2]
    // Continue on a node that has neither the script nor the cursor in memory.
    let state = client.server.state
    client = RedisTestClient()
    client.server.state = state
    // Both test servers generate the same request IDs, so let the earlier ones expire.
    client.server.advanceTime(.seconds(2))
    client.expectTranscript(
      """
      AUTH app -> +OK
      SCAN \(cursor) -> *2 $1 0 *1 $2 99
      SET lock me NX PX 30000 -> +OK
      EVALSHA \(digest) 1 lock -> :1
      """
    )
  }
}
